//! Files for Patroni, before and after `howdah import`.

use std::path::Path;

use howdah_config::patroni::import;
use howdah_config::{Config, Sources};

use super::add_file;

fn sources(text: &str) -> Sources {
    let mut sources = Sources { ask_postgres: true, ..Sources::default() };
    add_file(&mut sources, "patroni.yml", text);
    sources
}

fn file_for_patroni(data_dir: &Path) -> String {
    format!(
        "scope: main
name: n1
etcd3: {{host: 'etcd:2379'}}
restapi: {{connect_address: '10.0.0.1:8008'}}
raft: {{data_dir: /raft, self_addr: '10.0.0.1:7432', password: 'a password with \"quotes\" and: more'}}
bootstrap: {{dcs: {{ttl: 30, loop_wait: 10, postgresql: {{parameters: {{work_mem: 1MB}}}}}}}}
postgresql: {{data_dir: {}, listen: '*:5432', connect_address: '10.0.0.1:5432', no_such_key: 1}}
",
        data_dir.display()
    )
}

#[test]
fn the_settings_that_patroni_has_stored_replace_those_of_its_file() {
    let data = tempfile::tempdir().unwrap();
    let stored = r#"{"ttl": 30, "pause": true, "postgresql": {"parameters": {"work_mem": "7MB"}}}"#;
    std::fs::write(data.path().join("patroni.dynamic.json"), stored).unwrap();
    let original = sources(&file_for_patroni(data.path()));
    let (before, _) = Config::from_sources(&original).unwrap();

    let imported =
        import(&original, &["10.0.0.1".into(), "10.0.0.2".into(), "10.0.0.3:7000".into()]).unwrap();
    let (after, warnings) = Config::from_sources(&sources(&imported.text)).unwrap();
    assert_eq!((imported.errors, warnings), (0, Vec::new()), "{}", imported.text);
    assert_eq!(after.raft.partner_addrs, ["10.0.0.2:7432", "10.0.0.3:7000"]);
    assert_eq!(after.raft.password, before.raft.password);
    let settings = [before, after].map(|config| config.bootstrap.settings);
    assert_eq!(settings.each_ref().map(|it| it.parameters["work_mem"].as_str()), ["7MB", "7MB"]);
    assert_eq!(settings.map(|it| it.ttl_ms), [30_000, 5000]);
}

#[test]
fn the_result_has_the_effect_that_the_file_had_in_patroni() {
    let data = tempfile::tempdir().unwrap();
    let stored = r#"{"ttl": 30, "slots": {"barman": {"type": "physical"}, "far": {"type": "physical", "cluster_type": "standby"}},
        "postgresql": {"parameters": {"wal_level": "logical", "synchronized_standby_slots": "barman, n2"}}}"#;
    std::fs::write(data.path().join("patroni.dynamic.json"), stored).unwrap();
    let mut original = sources(&format!(
        "scope: main
name: n1
restapi: {{listen: '0.0.0:8008', connect_address: 'localhost:8008', password: x}}
raft: {{password: this password is for tests only}}
bootstrap: {{users: {{admin: {{password: x}}}}}}
postgresql:
  data_dir: {}
  bin_dir: bin
  authentication: {{replication: {{sslmode: verify-full, sslrootcert: /ca.crt}}}}
  parameters: {{wal_level: replica, Max_Connections: 200, shared_buffers: 2G, checkpoint_timeout: 15,
                ssl_cert_file: /own.crt, archive_command: true}}
",
        data.path().display()
    ));
    original.variables.insert("PATRONI_VERSION".into(), "4".into());
    let imported =
        import(&original, &["127.0.0.1", "127.0.0.2", "127.0.0.3"].map(String::from)).unwrap();
    let (after, warnings) = Config::from_sources(&sources(&imported.text)).unwrap();
    assert_eq!((imported.errors, warnings), (0, Vec::new()), "{}", imported.text);
    assert!(imported.text.contains("PATRONI_VERSION: has no effect"), "{}", imported.text);
    assert_eq!(after.raft.partner_addrs, ["127.0.0.2:7432", "127.0.0.3:7432"]);
    let own: Vec<_> =
        after.postgresql.parameters.iter().map(|(name, it)| format!("{name}={it}")).collect();
    assert_eq!(own, ["archive_command=true", "checkpoint_timeout=30", "ssl_cert_file=/own.crt"]);
    let settings = &after.bootstrap.settings;
    assert_eq!((settings.ttl_ms, settings.parameters["wal_level"].as_str()), (5000, "logical"));
    assert!(settings.slots.keys().eq(["barman"]) && settings.parameters.len() == 1, "{settings:?}");
    assert_eq!(after.postgresql.authentication.connection_options.len(), 2);
    assert!(after.postgresql.has_system_socket && after.restapi.anonymous.questions);
    assert_eq!(after.restapi.listen.to_string(), "0.0.0.0:8008");
}

#[test]
fn values_that_are_read_differently_than_they_look_are_reported() {
    let text = "scope: main
name: true
insecure: true
raft: {data_dir: /raft, self_addr: 'localhost:1', partner_addrs: ['127.0.0.1:1', '127.0.0.2:1']}
postgresql: {data_dir: '/data/${HOSTNAME}', bin_dir: /bin}
";
    // On the member's own machine, a new member with this name is refused.
    let elsewhere = Sources { ask_postgres: false, ..sources(text) };
    let (config, warnings) = Config::from_sources(&elsewhere).unwrap();
    let all = format!("{warnings:?} {:?}", config.check_network(true).0);
    for expected in
        ["is a boolean", "variables are not expanded", "`127.0.0.1:1` is the same member"]
    {
        assert!(all.contains(expected), "{expected}: {all}");
    }
}
