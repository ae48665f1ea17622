use super::*;

fn found(cause: Option<Cause>, expected: Option<(&str, bool)>) -> bool {
    match (cause, expected) {
        (Some(cause), Some((text, is_in_data))) => {
            cause.text.contains(text) && cause.is_in_data == is_in_data
        }
        (cause, expected) => cause.is_none() && expected.is_none(),
    }
}

#[test]
fn only_damage_to_the_data_is_blamed_on_the_data() {
    let checkpoint = Some(("could not locate a valid checkpoint", true));
    for (log, was_ready, expected) in [
        ("12:00 [7] PANIC:  could not locate a valid checkpoint record", false, checkpoint),
        ("PANIC:  XX000: could not locate a valid checkpoint record", false, checkpoint),
        (
            r#"12:00,,,7,,PANIC,XX000,"could not locate a valid checkpoint record",,"#,
            false,
            checkpoint,
        ),
        (
            r#"{"error_severity":"PANIC","message":"could not locate a valid checkpoint record"}"#,
            false,
            checkpoint,
        ),
        (
            "PANIC:  invalid lp\nCONTEXT:  WAL redo at 0/1 for Heap",
            true,
            Some(("invalid lp", true)),
        ),
        (
            "FATAL:  invalid page in block 1\nFATAL:  the database system is in recovery mode\n\
             LOG:  startup process (PID 7) exited with exit code 1",
            true,
            Some(("invalid page", true)),
        ),
        (
            "FATAL:  could not access file \"timescaledb\": No such file",
            false,
            Some(("timescaledb", false)),
        ),
        ("FATAL:  lock file \"postmaster.pid\" already exists", false, Some(("lock file", false))),
        (
            "FATAL:  recovery aborted because of insufficient parameter settings\nDETAIL:  max_connections = 50",
            false,
            Some(("max_connections = 50", false)),
        ),
        (
            "LOG:  invalid value for parameter \"TimeZone\"\nFATAL:  configuration file \"x\" contains errors",
            false,
            Some(("TimeZone", false)),
        ),
        (
            "FATAL:  could not write to file: No space left\nFATAL:  archive command was terminated by signal 3: Quit",
            false,
            Some(("No space left", false)),
        ),
        (
            "FATAL:  could not access status of transaction 7\nDETAIL:  Could not write: No space left on device.",
            false,
            Some(("No space left", false)),
        ),
        (
            "LOG:  checkpointer process (PID 7) was terminated by signal 9",
            true,
            Some(("signal 9", false)),
        ),
        // Errors of sessions, and text that clients have chosen.
        ("FATAL:  invalid page in block 1", true, None),
        (
            "FATAL:  pg_hba.conf rejects connection for user \"PANIC:  WAL ends before\"",
            false,
            None,
        ),
        ("ERROR:  syntax error\nSTATEMENT:  x\n\tPANIC:  WAL ends before", false, None),
    ] {
        let cause = Messages::parse(log).cause_of_end(was_ready);
        assert!(found(cause.clone(), expected), "{log}: {cause:?}");
    }
}

#[test]
fn only_wal_that_does_not_fit_is_blamed_on_the_data() {
    let (invalid, ended) = (
        "LOG:  record with incorrect prev-link 0/1 at 0/2",
        "FATAL:  terminating walreceiver process due to administrator command",
    );
    let password =
        "FATAL:  could not connect to the primary server: FATAL:  password authentication failed";
    for (log, expected) in [
        (format!("{password}\n{invalid}"), Some(("password", false))),
        (format!("{invalid}\n{ended}"), Some(("prev-link", true))),
        (format!("{invalid}\n{ended}\n{password}"), Some(("password", false))),
        (ended.to_owned(), None),
        (
            "FATAL:  could not write to file \"pg_wal/xlogtemp.1320\": No space left on device".into(),
            Some(("No space left", false)),
        ),
        (
            "FATAL:  could not start WAL streaming: ERROR:  replication slot \"howdah_n2\" does not exist".into(),
            Some(("howdah_n2", false)),
        ),
        (
            "FATAL:  could not receive data from WAL stream: ERROR:  requested WAL segment 1 has already been removed"
                .into(),
            Some(("already been removed", true)),
        ),
        ("LOG:  new timeline 2 forked off current database system timeline 1".into(), Some(("forked off", true))),
    ] {
        let cause = Messages::parse(&log).cause_of_no_stream();
        assert!(found(cause.clone(), expected), "{log}: {cause:?}");
    }
}

#[test]
fn messages_of_earlier_servers_are_not_read() {
    let dir = tempfile::tempdir().unwrap();
    let (data, old) = (dir.path(), "PANIC:  WAL ends before consistent recovery point\n");
    fs::write(data.join("current_logfiles"), "stderr elsewhere.log\n").unwrap();
    fs::write(data.join("elsewhere.log"), old).unwrap();
    let end = LogEnd::now(data);
    fs::write(data.join("elsewhere.log"), format!("{old}FATAL:  out of memory\n")).unwrap();
    assert!(found(end.later_messages(data).cause_of_end(false), Some(("out of memory", false))));
}

#[test]
fn version_19_names_the_file_with_the_status_of_transactions() {
    for (error, is_in_data) in [
        ("could not open file \"pg_xact/0000\": No such file or directory", true),
        ("could not open file \"pg_xact/0000\": Permission denied", false),
        ("could not read from file \"pg_xact/0000\" at offset 0: read too few bytes", true),
    ] {
        let cause = Messages::parse(&format!("FATAL:  {error}")).cause_of_end(false);
        assert!(found(cause, Some(("pg_xact", is_in_data))), "{error}");
    }
}
