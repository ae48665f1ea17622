//! Reduces a log to what is known to contain no data of the users, for the archive of a bug report.
//!
//! An application can put any text into a message of PostgreSQL, and a command can print anything. So only the server's own
//! messages about its operation stay, and those without the values that they quote.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use super::{OWN_LOG, REMOVED};

/// The beginnings of PostgreSQL's messages about its operation.
const OF_OPERATION: &str = "^(?:\
    (?:the )?database system|starting (?:PostgreSQL|archive recovery|backup recovery|point-in-time|logical decoding)|listening on|\
    received (?:SIGHUP|promote request|[[:word:]]+ shutdown request)|shutting down|aborting (?:any active|startup)|abnormal database|\
    (?:checkpoint|restartpoint)s? (?:starting|complete|are occurring)|recovery (?:restart point|stopping|is paused|has paused|ended)|\
    redo (?:starts|done|in progress|is not required)|last completed transaction|consistent recovery state|entering standby mode|\
    (?:started|restarted) (?:WAL )?streaming|replication terminated|fetching timeline history|new (?:target )?timeline|selected new timeline|\
    archive (?:recovery complete|command (?:failed|was terminated))|archiving write-ahead log|restored log file|waiting for WAL|\
    invalid (?:record length|magic number|resource manager|page in block|(?:primary )?checkpoint record)|unexpected (?:pageaddr|timeline|EOF)|\
    record with incorrect|incorrect resource manager|requested (?:WAL segment|timeline|starting point)|page verification failed|\
    terminating (?:any other active|connection|walsender|walreceiver|logical replication|background worker|autovacuum|process)|\
    all server processes terminated|issuing SIGKILL|[a-z ]+ (?:process |worker \"[^\"]*\" )?\\(PID [0-9]+\\) (?:was terminated|exited)|\
    canceling (?:statement due|the wait|wait for|autovacuum)|standby \"|replication slot \"|invalidating (?:obsolete replication )?slot|\
    could not (?:access|bind|close|connect|create|extend|fork|fsync|load|locate|open|read|receive|remove|rename|send|start|write) \
    (?:to |from )?(?:(?:lock |log )?file \"|directory \"|log (?:file|segment) [0-9A-F]|blocks? [0-9]|the primary server|WAL streaming|data (?:to|from) (?:client|WAL)|\
    IPv[46] |library \"|status of transaction|new process|shared memory)|\
    (?:no pg_hba.conf entry|pg_hba.conf rejects)|password authentication failed|sorry, too many|remaining connection slots|\
    out of (?:shared )?memory|deadlock detected|connection to client lost|parameter \"|configuration file \"|\
    logical replication (?:apply|launcher|table synchronization)|hot standby is not possible|recovery aborted|\
    automatic (?:vacuum|analyze|aggressive)|redirecting log output|ending log output|syncing data directory)";
/// A quoted word of this form names a file, a parameter, a member or an address.
const HARMLESS_VALUE: &str = r"^(?:[0-9A-F]{8,24}(?:\.[[:word:]]+)?|(?:base|global|pg_[[:word:]]+)/[[:word:]./]+|[0-9.:]{3,}|howdah_[[:word:]]+)$";

struct Patterns {
    of_operation: Regex,
    /// The severity and the message in the format `stderr`, and in `csvlog`.
    message: Regex,
    /// The context of a message from a function of the user.
    raised: Regex,
    time: Regex,
    quoted: Regex,
    harmless_value: Regex,
    /// In Howdah's log: a copied line of PostgreSQL, and the output of a program.
    copied: Regex,
    output: Regex,
}

static PATTERNS: LazyLock<Patterns> = LazyLock::new(|| {
    let compile = |pattern| Regex::new(pattern).expect("the patterns are tested");
    Patterns {
        of_operation: compile(OF_OPERATION),
        message: compile(
            r#"(?:^|[[:^alpha:]])([A-Z[:^ascii:]]{3,}[0-9]?)(?::  (?:[0-9A-Z]{5}: )?(.*)|,[0-9A-Z]{5},"((?:[^"]|"")*))"#,
        ),
        raised: compile(" at (?:RAISE|ASSERT)|PL/(?:Python|Perl|Tcl)"),
        time: compile(
            r#"^[0-9]{4}-[0-9][0-9]-[0-9][0-9][ T][0-9:.]+(?: [A-Z]{3}T?| ?[+-][0-9:]+)?(?: \[[0-9]+\])?"#,
        ),
        quoted: compile(r#""([^"]*)"?"#),
        harmless_value: compile(HARMLESS_VALUE),
        copied: compile(r#" postgresql: |"target":"postgresql""#),
        output: compile(r#"( line=|"line":).*"#),
    }
});

/// `name` is that of the log.
pub fn public_log(name: &str, text: &str) -> String {
    if name == OWN_LOG {
        return text.lines().filter_map(of_howdah).map(|line| line + "\n").collect();
    }
    // An application's message can begin like one of the server. Only the context, which follows it, shows its origin.
    let mut is_raised = false;
    let mut shown = Vec::new();
    for line in text.lines().rev() {
        is_raised |= PATTERNS.raised.is_match(line);
        if let Some(message) = of_postgres(line, is_raised) {
            shown.push(message + "\n");
            is_raised = false;
        }
    }
    shown.into_iter().rev().collect()
}

fn of_howdah(line: &str) -> Option<String> {
    // The archive has PostgreSQL's own files, too.
    if PATTERNS.copied.is_match(line) {
        return None;
    }
    Some(PATTERNS.output.replace(line, format!("${{1}}{REMOVED}")).into_owned())
}

/// `None` for the further lines of a message, and for the output of a command.
fn of_postgres(line: &str, is_raised: bool) -> Option<String> {
    let json = serde_json::from_str::<serde_json::Value>(line).unwrap_or_default();
    let (time, severity, message) = if let Some(severity) = json["error_severity"].as_str() {
        (json["timestamp"].as_str()?, severity, json["message"].as_str()?.to_owned())
    } else if line.starts_with('\t') {
        return None;
    } else {
        let found = PATTERNS.message.captures(line)?;
        let in_csv = || Some(found.get(3)?.as_str().replace("\"\"", "\""));
        let message = found.get(2).map(|text| text.as_str().to_owned()).or_else(in_csv)?;
        (line, found.get(1)?.as_str(), message)
    };
    if !["LOG", "WARNING", "ERROR", "FATAL", "PANIC"].contains(&severity) {
        return None;
    }
    let time = PATTERNS.time.find(time).map_or("", |time| time.as_str());
    let value = |quoted: &Captures<'_>| {
        let is_name = ["parameter \"", "standby \""].iter().any(|kind| message.starts_with(kind))
            && quoted.get_match().start() == message.find('"').unwrap_or_default();
        match is_name || PATTERNS.harmless_value.is_match(&quoted[1]) {
            true => quoted[0].to_owned(),
            false => format!("\"{REMOVED}\""),
        }
    };
    let own_words = message.split_inclusive(" changed to ").next().unwrap_or_default();
    // A value with a quote in it would seem to end there, so all between the first and the last one goes.
    let own_words = match own_words.find('"').zip(own_words.rfind('"')) {
        Some((first, last)) if own_words.matches('"').count() > 2 => {
            &format!("{}\"{REMOVED}\"{}", &own_words[..first], &own_words[last + 1..])
        }
        _ => own_words,
    };
    let message = match !is_raised && PATTERNS.of_operation.is_match(&message) {
        true => PATTERNS.quoted.replace_all(own_words, value),
        false => REMOVED.into(),
    };
    Some(format!("{time} {severity}:  {message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_data_remains_in_any_format() {
        let text = r#"2030-05-01 14:30:00.120 UTC [7] alice@shop ERROR:  duplicate key value violates unique constraint "alice"
2030-05-01 14:30:00.120 UTC [7] DETAIL:  Key (mail)=(alice@example.org) already exists.
2030-05-01 14:30:00.120 UTC [7] CONTEXT:  COPY t, line 1: "LOG:  checkpoint starting alice"
	LOG:  checkpoint starting alice
2030-05-01 14:30:00.120 UTC [7] ERROR:  22P02: customer alice has no account
2030-05-01 14:30:00.120 UTC [7] FEHLER:  ungültige Eingabe: »alice«
2030-05-01 14:30:00.120 UTC [7] LOG:  parameter "archive_command" changed to "a "alice" b"
2030-05-01 14:30:00.120 UTC [7] FATAL:  password authentication failed for user "alice"
2030-05-01 14:30:00.120 UTC [7] ERROR:  could not send mail to alice
2030-05-01 14:30:00.120 UTC [7] ERROR:  could not open file "a"alice"b": No such file
2030-05-01 14:30:00.120 UTC [7] ERROR:  shutting down the account of alice
2030-05-01 14:30:00.120 UTC [7] CONTEXT:  PL/pgSQL function close() line 3 at RAISE
curl: cannot log in as alice
2030-05-01 14:30:00.120 UTC,"alice","shop",7,,,1,,,,0,ERROR,23505,"could not open file ""alice""","Key alice"
{"timestamp":"2030-05-01 14:30:00.120 UTC","user":"alice","error_severity":"ERROR","message":"alice"}"#;
        let shown = public_log("postgresql.log", text);
        assert!(!shown.contains("alice"), "{shown}");
        assert_eq!(shown.lines().count(), 9, "{shown}");
        let own =
            "INFO post_bootstrap line=\"alice\"\nINFO postgresql: DETAIL:  alice\nINFO n1 leads\n";
        assert_eq!(public_log(OWN_LOG, own), "INFO post_bootstrap line=[removed]\nINFO n1 leads\n");
    }

    #[test]
    fn the_messages_about_the_operation_stay() {
        let text = r#"2030-05-01 14:30:00.120 UTC [7] LOG:  database system is ready to accept connections
2030-05-01 14:30:00.120 UTC [7] LOG:  server process (PID 9) was terminated by signal 11: Segmentation fault
2030-05-01 14:30:00.120 UTC [7] PANIC:  could not write to file "pg_wal/xlogtemp.9": No space left on device
2030-05-01 14:30:00.120 UTC [7] LOG:  standby "n2" is now a candidate for quorum synchronous standby
"#;
        assert_eq!(public_log("postgresql.log", text), text);
    }
}
