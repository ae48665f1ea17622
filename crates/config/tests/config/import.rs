//! Files for Patroni, before and after `howdah import`.

use std::path::Path;

use howdah_config::import::import;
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
