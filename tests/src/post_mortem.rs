//! What a failed test prints of each member.

use std::fs::{self, File};
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::Member;

/// Of each log. The error of the test follows, and must not be cut off.
const LINES: usize = 15;
/// The test may have suspended the server, or its disk.
const QUERY_LIMIT: Duration = Duration::from_secs(3);
const SESSIONS: &str = "SELECT pid, backend_type, application_name, datname, now() - backend_start, state, wait_event, \
    left(regexp_replace(query, '\\s+', ' ', 'g'), 80) FROM pg_stat_activity \
    WHERE pid <> pg_backend_pid() AND backend_type ~ 'client|walsender|walreceiver|startup|worker' ORDER BY pid LIMIT 20";

pub(crate) fn print_sessions(member: &Member) {
    let sessions = sessions(member).unwrap_or_else(|why| why.to_string());
    eprintln!("---- sessions of {} ----\n{}", member.name, sessions.trim_end());
}

fn sessions(member: &Member) -> Result<String> {
    let path = member.logs.join("sessions.log");
    let file = File::create(&path)?;
    let mut psql = member.psql_command(SESSIONS).stderr(file.try_clone()?).stdout(file).spawn()?;
    let deadline = Instant::now() + QUERY_LIMIT;
    while psql.try_wait()?.is_none() {
        if Instant::now() > deadline {
            psql.kill()?;
            psql.wait()?;
            return Ok(format!("no answer within {QUERY_LIMIT:?}"));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Ok(fs::read_to_string(path)?)
}

/// Prints the end of the log, and the last warnings and errors before it.
pub(crate) fn print_log(member: &Member) {
    let log = member.whole_log();
    let lines: Vec<&str> = log.lines().filter(|line| !line.contains(" DEBUG ")).collect();
    let (earlier, end) = lines.split_at(lines.len().saturating_sub(LINES));
    let is_warning =
        |line: &&str| ["WARN", "ERROR", "panicked"].iter().any(|word| line.contains(word));
    let warnings: Vec<&str> = earlier.iter().copied().filter(is_warning).collect();
    let warnings = &warnings[warnings.len().saturating_sub(LINES / 2)..];
    eprintln!(
        "---- log of {} ----\n{}",
        member.name,
        [warnings, &["..."], end].concat().join("\n")
    );
}
