//! Asks a server who it is, over a replication connection. That is all that a replication role may open. psql speaks this
//! protocol, and connects exactly as the WAL receiver does.

use std::path::Path;

use howdah_core::member::source::{SourceServer, WalLine};
use howdah_core::{Position, Timeline};
use nix::unistd::User;

use crate::conf::settings::SettingsError;
use crate::create::clone::Source;
use crate::tool::Tool;

pub const IDENTIFY: [&str; 3] =
    ["IDENTIFY_SYSTEM", "SHOW server_version_num", "SHOW in_hot_standby"];
/// The exit codes of pg_isready. Unlike psql, it evaluates the SQLSTATE of a failed login.
const ACCEPTS_CONNECTIONS: i32 = 0;
pub const STARTS_OR_STOPS: i32 = 1;

pub fn connection_option(server: &Source) -> Result<String, SettingsError> {
    Ok(format!("--dbname={} replication=true", server.conninfo(None)?))
}

pub fn psql_args(server: &Source, commands: &[&str]) -> Result<Vec<String>, SettingsError> {
    let connection = connection_option(server)?;
    let options = [
        "--no-psqlrc",
        "--no-password",
        "--no-align",
        "--tuples-only",
        "--set=ON_ERROR_STOP=1",
        &connection,
    ];
    let commands = commands.iter().map(|command| format!("--command={command}"));
    Ok(options.map(str::to_owned).into_iter().chain(commands).collect())
}

/// The cause in the error output of psql. libpq reports each attempt, with and without TLS.
pub fn cause(errors: &str) -> String {
    if errors.contains("in_hot_standby") {
        return "it runs a version before PostgreSQL 14".to_owned();
    }
    let cause = errors
        .split_once("FATAL:")
        .or(errors.split_once("ERROR:"))
        .or(errors.split_once("failed:"));
    let cause = cause.map_or(errors, |(_, cause)| cause).trim();
    cause.split(['\n', ';']).next().unwrap_or_default().to_owned()
}

/// Parses the output of [`IDENTIFY`]. The history stays empty.
pub fn parse_identity(output: &str) -> Option<SourceServer> {
    let mut lines = output.lines();
    let mut system = lines.next()?.split('|');
    let system_identifier = system.next()?.parse().ok()?;
    let end = Position {
        timeline: Timeline(system.next()?.parse().ok()?),
        lsn: system.next()?.parse().ok()?,
    };
    let major = lines.next()?.parse::<u32>().ok()? / 10_000;
    let is_primary = lines.next()? == "off";
    Some(SourceServer {
        is_primary,
        major,
        system_identifier,
        wal: WalLine { end, history: Vec::new() },
    })
}

/// Like [`parse_identity`], with an error for the operator.
pub fn identity(output: &str) -> Result<SourceServer, String> {
    parse_identity(output).ok_or_else(|| format!("unexpected answer {output:?}"))
}

/// Asks as this user, and blocks. The outer error means that the host cannot be asked.
pub fn ask_as(
    bin_dir: &Path,
    user: &User,
    server: &Source,
    password: &str,
) -> Result<Result<SourceServer, String>, String> {
    let tool = |name| {
        let tool = Tool::at(bin_dir.join(name)).as_user(user).with_environment();
        tool.env("LC_ALL", "C").env("HOME", &user.dir)
    };
    let args = psql_args(server, &IDENTIFY).map_err(|why| why.to_string())?;
    let output = tool("psql").args(args).env("PGPASSWORD", password).output();
    let output = output.map_err(|why| format!("cannot run psql: {why}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        return Ok(identity(&String::from_utf8_lossy(&output.stdout)));
    }
    let is_ready =
        tool("pg_isready").arg(connection_option(server).map_err(|why| why.to_string())?);
    let is_refusal =
        is_ready.output().is_ok_and(|output| output.status.code() == Some(ACCEPTS_CONNECTIONS));
    let cause = cause(&errors);
    if is_refusal { Ok(Err(cause)) } else { Err(cause) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_answers_and_the_errors_of_psql() {
        let found = parse_identity("7512000001|3|1/5000028|\n150018\noff\n").unwrap();
        assert_eq!((found.is_primary, found.major, found.wal.end.lsn.0), (true, 15, 0x1_0500_0028));
        assert_eq!(parse_identity("7512000001|3|1/5000028|\n150018\n"), None);
        let errors = "psql: error: connection to server at \"a\", port 1 failed: FATAL:  password authentication failed for user \"r\"\n\
                      connection to server at \"a\", port 1 failed: FATAL:  no pg_hba.conf entry";
        assert_eq!(cause(errors), "password authentication failed for user \"r\"");
    }
}
