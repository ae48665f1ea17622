//! Reads PostgreSQL's log, to learn why a server has ended or cannot stream.
//!
//! Data counts as unusable only if a known message says so. If the log is missing or in another language, the cause stays
//! unknown, and the data is kept.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

/// At most this much is read from the end of each file.
const TAIL_BYTES: u64 = 256 << 10;
const SEVERITIES: [&str; 9] =
    ["PANIC", "FATAL", "LOG", "DETAIL", "CONTEXT", "ERROR", "WARNING", "HINT", "STATEMENT"];

/// Fatal errors that end only a session, the archiver, or a connection to another server.
const OF_SESSIONS: [&str; 14] = [
    "archive command ",
    "the database system is",
    "terminating ",
    "pg_hba.conf rejects",
    "no pg_hba.conf entry",
    "password authentication failed",
    "Peer authentication failed",
    "connection to client lost",
    "sorry, too many clients",
    "remaining connection slots",
    "role \"",
    "database \"",
    "could not connect to",
    "streaming replication receiver",
];
/// Errors that show that the data is damaged.
const DAMAGE: [&str; 30] = [
    "could not locate a valid checkpoint record",
    "could not locate required checkpoint record",
    "could not find redo location",
    "requested timeline",
    "unexpected timeline ID",
    "unexpected previous timeline ID",
    "syntax error in history file",
    "WAL contains references to invalid pages",
    "WAL ends before",
    "WAL was generated with",
    "invalid page in block",
    "invalid redo",
    "invalid next transaction ID",
    "invalid data in file",
    "backup_label contains data inconsistent",
    "could not access status of transaction",
    "corrupted two-phase state",
    "replication slot file",
    "checksum mismatch for replication slot",
    "replication checkpoint has wrong",
    "required WAL directory",
    "could not open directory \"pg_",
    "could not open file \"global/",
    "could not open file \"base/",
    // Since version 19, these replace "could not access status of transaction".
    "could not open file \"pg_xact/",
    "could not read from file \"pg_xact/",
    "could not open file \"pg_multixact/",
    "could not read from file \"pg_multixact/",
    "could not open file \"pg_commit_ts/",
    "could not read from file \"pg_commit_ts/",
];
/// If an error contains one of these, its cause is outside the data.
const OUTSIDE: [&str; 9] = [
    "No space left",
    "Disk quota",
    "Permission denied",
    "Operation not permitted",
    "Read-only file system",
    "Input/output error",
    "Too many open files",
    "memory",
    "pg_tblspc",
];
/// Errors of the WAL receiver.
const OF_RECEIVER: [&str; 7] = [
    "could not connect to the primary server",
    "streaming replication receiver",
    "could not start WAL streaming",
    "could not receive ",
    "could not write to file \"pg_wal/",
    "terminating walreceiver due to timeout",
    "database system identifier differs",
];
/// The source refuses to send the WAL that the standby needs.
const WAL_UNAVAILABLE: [&str; 3] =
    ["requested WAL segment", "requested starting point", "requested timeline"];
/// The standby refuses the source's timeline.
const OTHER_HISTORY: [&str; 2] = ["new timeline ", "highest timeline "];
/// A record is invalid. This is normal at the end of the WAL on disk, but not for WAL that was just received.
const INVALID_RECORD: [&str; 7] = [
    "record with incorrect prev-link",
    "incorrect resource manager data checksum",
    "invalid resource manager ID",
    "invalid record length",
    "invalid contrecord length",
    "there is no contrecord flag",
    "contrecord is requested",
];

#[derive(Clone, Debug, PartialEq, Eq)]
struct Message {
    severity: &'static str,
    text: String,
    /// The texts of the DETAIL and CONTEXT lines that follow.
    details: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cause {
    pub text: String,
    /// Only other data can remove the cause.
    pub is_in_data: bool,
}

/// The sizes of the log files at some moment.
#[derive(Clone, Debug, Default)]
pub struct LogEnd(BTreeMap<PathBuf, u64>);

/// The messages after a [`LogEnd`].
pub struct Messages(Vec<Message>);

/// Receives the server's output until the logging collector has started, and all of it if there is none.
pub fn postmaster_log(data_dir: &Path) -> PathBuf {
    data_dir.join("log/postmaster.log")
}

pub fn log_files(data_dir: &Path) -> Vec<PathBuf> {
    let current = fs::read_to_string(data_dir.join("current_logfiles")).unwrap_or_default();
    // Each line has a format and a path. The files have the same messages.
    let collector = current.lines().next().and_then(|line| line.split_once(' '));
    [Some(postmaster_log(data_dir)), collector.map(|(_, path)| data_dir.join(path))]
        .into_iter()
        .flatten()
        .collect()
}

/// The name of each current log file, and the complete lines at its end.
pub fn log_tails(data_dir: &Path) -> Vec<(String, String)> {
    let tail = |path: PathBuf| {
        let (text, is_cut) = read_end(&path, 0)?;
        let lines = if is_cut { text.split_once('\n')?.1 } else { &text };
        Some((path.file_name()?.to_string_lossy().into_owned(), lines.to_owned()))
    };
    log_files(data_dir).into_iter().filter_map(tail).collect()
}

/// What follows the first `known` bytes, and whether its beginning was left out.
fn read_end(path: &Path, known: u64) -> Option<(String, bool)> {
    let mut file = File::open(path).ok()?;
    let size = file.metadata().ok()?.len();
    // A rotation can truncate the file.
    let known = if known <= size { known } else { 0 };
    let start = known.max(size.saturating_sub(TAIL_BYTES));
    file.seek(SeekFrom::Start(start)).ok()?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes).ok()?;
    Some((String::from_utf8_lossy(&bytes).into_owned(), start > known))
}

impl LogEnd {
    pub fn now(data_dir: &Path) -> Self {
        let size = |path: PathBuf| Some((path.clone(), fs::metadata(path).ok()?.len()));
        Self(log_files(data_dir).into_iter().filter_map(size).collect())
    }

    pub fn later_messages(&self, data_dir: &Path) -> Messages {
        let read =
            |path: PathBuf| Some(read_end(&path, self.0.get(&path).copied().unwrap_or(0))?.0);
        Messages::parse(&log_files(data_dir).into_iter().filter_map(read).collect::<String>())
    }
}

/// The severity and the text of a line in the format `stderr`, `csvlog` or `jsonlog`.
fn parse_line(line: &str) -> Option<(&'static str, String)> {
    if let Ok(json) = serde_json::from_str::<serde_json::Value>(line) {
        let severity = SEVERITIES.into_iter().find(|name| json["error_severity"] == *name)?;
        return Some((severity, json["message"].as_str()?.to_owned()));
    }
    // Only the first severity counts, because a message can contain a client's text.
    let found = SEVERITIES.into_iter().flat_map(|name| [(name, false), (name, true)]).filter_map(
        |(name, is_csv)| {
            let tag = if is_csv { format!(",{name},") } else { format!("{name}:  ") };
            Some((line.find(&tag)? + tag.len(), name, is_csv))
        },
    );
    let (at, severity, is_csv) = found.min()?;
    let text = &line[at..];
    if is_csv {
        let quoted = text.split_once(",\"")?.1.replace("\"\"", "\0");
        return Some((severity, quoted.split('"').next()?.replace('\0', "\"")));
    }
    // With `log_error_verbosity = verbose`, the SQLSTATE comes first.
    let is_code = |code: &str| code.len() == 5 && code.bytes().any(|byte| byte.is_ascii_digit());
    let verbose = text.split_once(": ").filter(|(code, _)| is_code(code));
    Some((severity, verbose.map_or(text, |(_, text)| text).to_owned()))
}

impl Message {
    fn begins_with(&self, beginnings: &[&str]) -> bool {
        beginnings.iter().any(|beginning| self.text.starts_with(beginning))
    }

    fn contains(&self, parts: &[&str]) -> bool {
        let mut texts = std::iter::once(&self.text).chain(&self.details);
        texts.any(|text| parts.iter().any(|part| text.contains(part)))
    }

    fn cause(&self, is_in_data: bool) -> Cause {
        let texts: Vec<&str> =
            std::iter::once(&self.text).chain(&self.details).map(String::as_str).collect();
        Cause { text: texts.join("; "), is_in_data }
    }
}

impl Messages {
    fn parse(text: &str) -> Self {
        let mut messages: Vec<Message> = Vec::new();
        // A tab continues a message.
        for (severity, text) in
            text.lines().filter(|line| !line.starts_with('\t')).filter_map(parse_line)
        {
            match (severity, messages.last_mut()) {
                ("DETAIL" | "CONTEXT", Some(last)) => last.details.push(text),
                ("DETAIL" | "CONTEXT" | "HINT" | "STATEMENT", _) => {}
                _ => messages.push(Message { severity, text, details: Vec::new() }),
            }
        }
        Self(messages)
    }

    /// The last error with which a worker of a subscription has ended, and its details, which can contain the values of a row.
    pub fn failure_of_subscription(&self) -> Option<(&str, &[String])> {
        let end = self
            .last(|message| message.text.starts_with("background worker \"logical replication"))?;
        let error = self.0[..end]
            .iter()
            .rev()
            .find(|message| matches!(message.severity, "ERROR" | "FATAL"))?;
        Some((&error.text, &error.details))
    }

    fn last(&self, wanted: impl Fn(&Message) -> bool) -> Option<usize> {
        self.0.iter().rposition(wanted)
    }

    /// Why the server has ended. If it `was_ready`, fatal errors were those of sessions, unless the replay has failed.
    pub fn cause_of_end(&self, was_ready: bool) -> Option<Cause> {
        let is_log = |message: &Message| message.severity == "LOG";
        let replay_failed =
            self.last(|one| is_log(one) && one.text.starts_with("startup process (PID")).is_some();
        let is_fatal = |one: &Message| {
            one.severity == "FATAL"
                && !one.begins_with(&OF_SESSIONS)
                && !one.begins_with(&OF_RECEIVER)
        };
        let error = self.last(|one| one.severity == "PANIC");
        let Some(at) = error.or(self.last(is_fatal).filter(|_| !was_ready || replay_failed)) else {
            let killed =
                |one: &Message| is_log(one) && one.text.contains(") was terminated by signal");
            // The details contain a client's statement.
            let text = self.0.get(self.last(killed)?)?.text.clone();
            return Some(Cause { text, is_in_data: false });
        };
        let message = self.0.get(at)?;
        if message.text.ends_with("contains errors") {
            // The previous message says which.
            return Some(self.0.get(at.saturating_sub(1))?.cause(false));
        }
        let is_of_replay = message.severity == "PANIC" && message.contains(&["WAL redo at"]);
        Some(
            message.cause(
                (message.begins_with(&DAMAGE) || is_of_replay) && !message.contains(&OUTSIDE),
            ),
        )
    }

    /// Why the standby's last attempt to stream has failed.
    pub fn cause_of_no_stream(&self) -> Option<Cause> {
        // The startup process ends the WAL receiver if it has received an invalid record.
        let ended = |one: &Message| one.text.starts_with("terminating walreceiver process");
        let at = self.last(|one| {
            one.severity == "FATAL" && (one.begins_with(&OF_RECEIVER) || ended(one))
                || one.severity != "ERROR" && one.begins_with(&OTHER_HISTORY)
        })?;
        // The standby is not at fault if the leader is starting or stopping.
        let message = self.0.get(at).filter(|one| !one.contains(&["the database system is "]))?;
        if ended(message) {
            let before = self.0.get(at.checked_sub(1)?)?;
            return before.begins_with(&INVALID_RECORD).then(|| before.cause(true));
        }
        Some(
            message
                .cause(message.begins_with(&OTHER_HISTORY) || message.contains(&WAL_UNAVAILABLE)),
        )
    }
}

#[cfg(test)]
mod tests;
