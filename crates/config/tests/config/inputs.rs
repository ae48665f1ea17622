//! Files and values as people write and save them. Each gives the same result as a clean one, or a message with the
//! cause.

use std::os::unix::fs::PermissionsExt;

use howdah_config::{Config, Sources};
use howdah_core::cluster::settings_history::SettingsHistory;

use super::{add_file, fixtures, messages, with_password_file};

fn base() -> String {
    std::fs::read_to_string(fixtures().join("invalid/base.yml")).unwrap()
}

fn sources(yaml: &str) -> Sources {
    let mut sources = Sources::default();
    add_file(&mut sources, "base.yml", &base());
    add_file(&mut sources, "t.yml", yaml);
    sources
}

#[derive(Clone, Copy, Debug)]
enum Outcome {
    Fine,
    Warning(&'static str),
    /// An error for `config check`, but the member starts.
    FailsCheck(&'static str),
    Error(&'static str),
}

use Outcome::{Error, FailsCheck, Fine, Warning};

/// Reads the base configuration with this addition, and checks the messages.
#[track_caller]
fn expect(yaml: &str, expected: Outcome) -> Option<Config> {
    expect_of(&sources(yaml), expected)
}

#[track_caller]
fn expect_of(sources: &Sources, expected: Outcome) -> Option<Config> {
    let result = Config::from_sources(sources);
    let shown = messages(&result);
    let fails_check = result.as_ref().ok().map(|(_, all)| all.iter().any(|one| one.fails_check));
    let as_expected = match expected {
        Fine => shown.is_empty(),
        Warning(part) => fails_check == Some(false) && shown.contains(part),
        FailsCheck(part) => fails_check == Some(true) && shown.contains(part),
        Error(part) => fails_check.is_none() && shown.contains(part),
    };
    let input = (&sources.files[1].text, &sources.variables);
    assert!(as_expected && !shown.contains("hunter"), "{input:?}: expected {expected:?}: {shown}");
    result.ok().map(|(config, _)| config)
}

#[test]
fn the_end_of_an_ipv6_address_is_not_a_port() {
    for (listen, hosts, port, outcome) in [
        ("::1", "::1", 5432, Fine),
        ("::", "::", 5432, Fine),
        ("fd00::5432", "fd00::5432", 5432, Fine),
        ("2001:db8::5:10", "2001:db8::5:10", 5432, Fine),
        ("[::1]", "::1", 5432, Fine),
        ("[::1]:6000", "::1", 6000, Fine),
        (":::6000", "::", 6000, Fine),
        ("127.0.0.1, ::1", "127.0.0.1,::1", 5432, Fine),
        ("::1,127.0.0.1", "::1,127.0.0.1", 5432, Fine),
        ("::1,127.0.0.1:6000", "::1,127.0.0.1", 6000, Fine),
        ("[::1]:6000,127.0.0.1:6000", "::1,127.0.0.1", 6000, Fine),
        ("fd00::1:6000", "fd00::1", 6000, Warning("is read as port 6000")),
        ("a:1,b:6000", "a:1,b", 6000, FailsCheck("`a:1` is neither")),
        ("6000", "6000", 5432, FailsCheck("`6000` is neither")),
    ] {
        let pg =
            expect(&format!("postgresql: {{listen: '{listen}'}}"), outcome).unwrap().postgresql;
        assert_eq!((pg.listen_hosts.join(",").as_str(), pg.port), (hosts, port), "{listen}");
    }
    for address in ["::1", "[::1]", "[::1]:5432"] {
        let config =
            expect(&format!("postgresql: {{connect_address: '{address}'}}"), Fine).unwrap();
        assert_eq!(config.postgresql.connect_address.to_string(), "[::1]:5432");
    }
    for yaml in [
        "postgresql: {connect_address: 'fd00::1:5432'}",
        "raft: {self_addr: 'fd00::1:7432'}",
        "raft: {partner_addrs: ['fd00::2:7432']}",
        "proxy: {read_write: ':::5000'}",
    ] {
        expect(yaml, Error("in brackets"));
    }
}

#[test]
fn hosts_are_checked_and_compared_without_case() {
    let config = expect("raft: {self_addr: 'LOCALHOST:7432'}", Fine).unwrap();
    assert_eq!(config.raft.bind_addr.to_string(), "127.0.0.1:7432");
    for (yaml, outcome) in [
        ("raft: {partner_addrs: ['DB2:1', 'db2:1', 'db3:1']}", Warning("listed twice")),
        ("raft: {partner_addrs: ['[fd00::2]:1', '[FD00:0::2]:1', 'c:1']}", Warning("listed twice")),
        ("raft: {self_addr: 'A:7432', partner_addrs: ['a:7432', 'b:1', 'c:1']}", Warning("itself")),
        ("raft: {self_addr: '10.0.0.256:7432'}", FailsCheck("`10.0.0.256` is neither")),
        ("raft: {partner_addrs: ['10.0.2:1', 'b:1']}", FailsCheck("`10.0.2` is neither")),
        ("postgresql: {connect_address: '[fd00:::1]:5432'}", FailsCheck("is neither")),
        ("pgbouncer: {addresses: ['10.0.0.256:6432']}", FailsCheck("is neither")),
        ("postgresql: {connect_address: db1.example.org.}", Fine),
    ] {
        expect(yaml, outcome);
    }
}

#[test]
fn remains_of_environment_files_are_reported() {
    for (name, value, outcome) in [
        ("HOWDAH_POSTGRESQL_DATA_DIR", "/srv/data\r", FailsCheck("`/srv/data\\r` contains")),
        ("HOWDAH_RAFT_DATA_DIR", "/srv/raft ", FailsCheck("ends with white space")),
        ("HOWDAH_POSTGRESQL_BIN_DIR", "/pg/bin\r", FailsCheck("control character")),
        ("HOWDAH_TLS_KEY", "/t/tls.key\r", FailsCheck("control character")),
        ("HOWDAH_TLS_KEY", "-----BEGIN PRIVATE KEY----- hunter2", Error("not its path")),
        ("HOWDAH_TAGS_ZONE", "a\r", Warning("carriage return")),
        ("HOWDAH_TAGS_ZONE", "'a'", Warning("the quotes are part of the value")),
        ("HOWDAH_REWIND_PASSWORD", "\"hunter2\"", Warning("the quotes are part of the value")),
        ("HOWDAH_POSTGRESQL_PARAMETERS_SEARCH_PATH", "\"$user\", \"a b\"", Fine),
        ("HOWDAH_INSECURE", "false\r", Fine),
    ] {
        let mut sources = sources("");
        sources.variables.insert(name.to_owned(), value.to_owned());
        expect_of(&sources, outcome);
    }
}

#[test]
fn directories_are_compared_without_dots() {
    for (data, outcome) in [
        ("/a/raft/../data", Fine),
        ("/a/x/../raft/data", FailsCheck("must not contain each other")),
        ("/a/./raft/data", Error("must not contain each other")),
    ] {
        expect(&format!("raft: {{data_dir: /a/raft}}\npostgresql: {{data_dir: {data}}}"), outcome);
    }
}

#[test]
fn names_of_the_superuser_that_initdb_rejects_fail_the_check() {
    for name in ["o''x", "a$b", "a\\b"] {
        let yaml = format!("postgresql: {{authentication: {{superuser: {{username: '{name}'}}}}}}");
        expect(&yaml, FailsCheck("initdb does not accept"));
    }
}

#[test]
fn no_break_spaces_are_reported_where_they_are() {
    for (yaml, expected) in [
        ("log:\n  level:\u{a0}info\n  type: json\n", "t.yml:2:9: YAML needs an ordinary space"),
        ("# a:\u{a0}b\nlog: [\n", "unclosed bracket"),
        ("log:\n\u{a0}\u{a0}level: info\n", "\\u{a0}\\u{a0}level: unknown key"),
    ] {
        expect(yaml, Error(expected));
    }
}

fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn configurations_in_other_encodings_are_read_or_reported_with_the_line() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let load = |bytes: &[u8]| {
        std::fs::write(file.path(), bytes).unwrap();
        Config::load(file.path()).map(|(config, _)| config.tags.all).map_err(|why| why.to_string())
    };
    let text = base() + "tags: {shop: Bäckerei, floor: 1e1}\n";
    let clean = load(text.as_bytes()).unwrap();
    assert_eq!(load(&utf16(&text)).unwrap(), clean);
    assert_eq!(load(format!("\u{feff}{text}").as_bytes()).unwrap(), clean);
    let why = load(b"scope: demo\n# B\xe4ckerei\n").unwrap_err();
    assert!(why.contains(":2:4: this character is not valid UTF-8; save the file as"), "{why}");
}

#[test]
fn password_files_are_decoded_and_errors_name_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::set_permissions(file.path(), PermissionsExt::from_mode(0o600)).unwrap();
    let read = |bytes: &[u8]| {
        std::fs::write(file.path(), bytes).unwrap();
        let config = with_password_file(file.path()).map_err(|why| why.to_string())?;
        Ok::<_, String>(config.postgresql.authentication.replication.password.unwrap())
    };
    for bytes in [&utf16("hunter2\r\n")[..], b"\xef\xbb\xbfhunter2\r\n"] {
        assert_eq!(read(bytes).unwrap().reveal(), "hunter2");
    }
    for (bytes, cause) in [
        (&b"\n"[..], "is empty"),
        (b"hunter2\nhunter3\n", "contains more than one line"),
        (b"hunter\xe4", "is not valid UTF-8"),
    ] {
        let why = read(bytes).unwrap_err();
        let expected = format!("password_file: {} {cause}", file.path().display());
        assert!(why.contains(&expected) && !why.contains("hunter"), "{why}");
    }
}

#[test]
fn numbers_are_read_as_postgresql_reads_them() {
    for (name, value, used, outcome) in [
        ("log_file_mode", "0640", "0640", Fine),
        ("unix_socket_permissions", "'0770'", "0770", Fine),
        ("log_file_mode", "511", "511", Warning("means mode 0777")),
        ("log_file_mode", "640", "", Error("with a leading zero, such as 0640")),
        ("log_file_mode", "01777", "", Error("is not a file mode")),
        ("max_connections", "0100", "64", Warning("is an octal number, and means 64")),
        ("work_mem", "010000", "010000", Warning("means 4096 kB")),
        ("work_mem", "0100.5", "0100.5", Fine),
        ("work_mem", "01MB", "01MB", Fine),
        ("work_mem", "064", "064", FailsCheck("means 52 kB")),
        ("max_connections", "090", "090", FailsCheck("a leading zero means octal")),
        ("lock_timeout", "0", "0", Fine),
        ("lock_timeout", "0s", "0s", Fine),
        ("random_page_cost", "010", "010", Fine),
        ("max_wal_senders", "1e2", "100", Fine),
        ("max_replication_slots", "0x20", "32", Fine),
        ("extra_float_digits", "'-0x2'", "-2", Fine),
    ] {
        let section = format!("postgresql: {{parameters: {{{name}: {value}}}}}");
        let config = expect(&format!("bootstrap: {{dcs: {{{section}}}}}"), outcome);
        let found = config.map(|config| config.bootstrap.settings.parameters[name].clone());
        assert_eq!(found.unwrap_or_default(), used, "{name}: {value}");
    }
}

#[test]
fn a_refused_hba_line_is_reported_with_its_position() {
    let yaml = "postgresql:\n  pg_hba:\n    - local all all peer\n    - host all all all cert\n";
    let config =
        expect(yaml, FailsCheck("t.yml:4:7: postgresql.pg_hba: the method `cert`")).unwrap();
    assert_eq!(config.postgresql.pg_hba.len(), 2);
}

#[test]
fn nofailover_and_nosync_take_precedence_over_priorities() {
    // Whether the member may lead, and whether it may be a synchronous standby.
    for (tags, expected, outcome) in [
        ("failover_priority: 0, sync_priority: 0", (false, false), Fine),
        ("nofailover: true, failover_priority: 0, nosync: false", (false, true), Fine),
        ("nofailover: false, failover_priority: 0", (true, true), Warning("contradicts")),
        ("nofailover: true, failover_priority: 2", (false, true), Warning("contradicts")),
        ("nosync: false, sync_priority: 0", (true, true), Warning("contradicts")),
        ("nosync: true, sync_priority: 2", (true, false), Warning("contradicts")),
    ] {
        let found = expect(&format!("tags: {{{tags}}}"), outcome).unwrap().tags;
        assert_eq!(
            (!found.nofailover, !found.nosync && found.sync_priority > 0),
            expected,
            "{tags}"
        );
    }
}

#[test]
fn bootstrap_settings_that_differ_from_the_cluster_are_reported() {
    let cluster = serde_json::json!({
        "ttl": 5, "maximum_lag_on_failover": 1_048_576, "primary_start_timeout": 300,
        "synchronous_mode": "on", "synchronous_mode_strict": false, "synchronous_node_count": 1,
        "postgresql": { "use_pg_rewind": true, "use_slots": true, "parameters": { "c.d": "e" } },
        "pause": true,
    });
    let cases: [(&str, &[&str]); 6] = [
        ("", &[]),
        ("bootstrap: {dcs: {synchronous_mode: true, ttl: 5000ms}}", &[]),
        ("bootstrap: {dcs: {synchronous_mode: off}}", &["bootstrap.dcs.synchronous_mode"]),
        ("bootstrap: {dcs: {ttl: 6}}", &["bootstrap.dcs.ttl"]),
        (
            "bootstrap: {dcs: {synchronous_mode: on, postgresql: {parameters: {a.b: c}}}}",
            &["bootstrap.dcs.postgresql.parameters.a.b"],
        ),
        ("bootstrap: {pg_hba: [local all all peer]}", &["bootstrap.pg_hba"]),
    ];
    for (yaml, keys) in cases {
        let warnings = expect(yaml, Fine).unwrap().check_cluster(Ok(&cluster));
        assert_eq!(warnings.iter().map(|warning| &warning.key).collect::<Vec<_>>(), keys, "{yaml}");
    }
}

#[test]
fn a_reload_names_edited_values_but_not_those_that_the_cluster_has_replaced() {
    let file =
        |ttl: u8| expect(&format!("bootstrap: {{dcs: {{ttl: {ttl}}}}}"), Fine).unwrap().bootstrap;
    let mut state = howdah_core::ClusterState::default();
    for ttl in [6, 7] {
        state.settings = file(ttl).settings;
        state.settings_history.versions.extend(SettingsHistory::default().all(&state.settings));
    }
    for (at_start, now, is_named) in
        [(6, 6, false), (6, 7, false), (6, 8, true), (8, 8, true), (7, 6, true)]
    {
        let keys = file(now).ignored_edits(&file(at_start), &state);
        assert_eq!(
            keys,
            Vec::from_iter(is_named.then_some("bootstrap.dcs.ttl")),
            "{at_start} to {now}"
        );
    }
}

#[test]
fn a_schedule_is_read_as_cron_does_or_is_refused() {
    for (key, outcome) in [
        ("schedule: '0 2 1,15, * *'", Fine),
        ("schedule: '0 0 * mon *'", Error("invalid schedule")),
        ("drill: '0 0 * * 5#2L'", Error("invalid schedule")),
        ("schedule: '0 0 * monday *'", Error("invalid schedule")),
        ("options: { repo-target-time: '2030-05-01 02:00:00+00' }", Warning("--store-as-of")),
    ] {
        let config = expect(&format!("backup: {{ destination_path: /backups, {key} }}"), outcome);
        assert!(config.is_none_or(|config| config.backup.is_some()), "{key}");
    }
}
