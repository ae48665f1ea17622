//! Compares the readers of the sections with the schema.

use super::*;
use crate::schema::keys::{KEYS, Unset};
use crate::schema::{keys, reader};

/// A document with every section, so that all readers run.
const ALL_SECTIONS: &str = "
scope: a
name: b
raft: {data_dir: /r, self_addr: '127.0.0.1:1', bind_addr: '127.0.0.1:1'}
restapi: {listen: '127.0.0.1:2', authentication: {username: u, password: p}}
log: {level: info, dir: /l}
proxy: {read_write: '127.0.0.1:3'}
pgbouncer: {addresses: ['127.0.0.1:4']}
vip: {address: '10.0.0.9/24', interface: eth0}
tls: {ca: /t/ca.crt, cert: /t/tls.crt, key: /t/tls.key, ca_key: /t/ca.key}
backup: {bootstrap: {}, second: {destination_path: /second}}
drills: {switchover: '0 10 * * 2'}
postgresql:
  data_dir: /d
  bin_dir: /b
  authentication: {superuser: {}, replication: {}, rewind: {}, monitoring: {}}
  parameters: {}
  callbacks: {}
bootstrap:
  dcs: {slots: {}, postgresql: {parameters: {}}}
tags: {}
";

fn read_all_sections(variables: &[(String, &str)]) -> Result<Config, ConfigError> {
    let variables = variables.iter().map(|(name, value)| (name.clone(), (*value).to_owned()));
    Ok(Config::from_text(Path::new("t.yml"), ALL_SECTIONS, 0o600, &variables.collect())?.0)
}

#[test]
fn each_key_of_the_schema_is_read() {
    for key in KEYS {
        let path = key.path.replace("NAME", "some.name");
        // The value is either rejected, or recorded.
        let source = [
            ("bootstrap.dcs.standby_cluster.host", "a"),
            ("postgresql.authentication.replication.password", "b"),
        ];
        let needed = source.into_iter().filter(|_| path.contains("standby_cluster"));
        let variables: Vec<_> = needed
            .chain([(&*path, "unusual")])
            .map(|(key, value)| (keys::variable(key), value))
            .collect();
        let is_read = match read_all_sections(&variables) {
            Ok(config) => config.values.0.get(&path).is_some_and(|value| value.contains("unusual")),
            Err(error) => error.to_string().contains(&path),
        };
        let is_of_other_store =
            path.contains("_credentials.") || path.contains(".s3_") || path.ends_with(".region");
        let is_only_checked = ["log.mode", "bootstrap.dcs.slots.NAME", "postgresql.basebackup"];
        assert!(is_read || is_of_other_store || is_only_checked.contains(&key.path), "{path}");
    }
}

#[test]
fn a_written_default_changes_nothing() {
    let plain = read_all_sections(&[]).unwrap();
    for key in KEYS.iter().filter(|key| !key.path.starts_with("tags.")) {
        let Unset::Fixed(value) = key.unset else { continue };
        let mut config = read_all_sections(&[(keys::variable(key.path), value)]).unwrap();
        config.bootstrap.dcs_keys.clear();
        config.backup.iter_mut().for_each(|backup| backup.calendar_keys.clear());
        assert_eq!(format!("{config:?}"), format!("{plain:?}"), "{}", key.path);
        assert_eq!(config.values.0, plain.values.0, "{}", key.path);
    }
    let of_today = howdah_core::Settings {
        synchronous_mode: howdah_core::cluster::sync::Mode::Quorum,
        not_strict: howdah_core::cluster::settings::NotStrict::Unset,
        asynchronous_subscriptions: Some([].into()),
        ..howdah_core::Settings::default()
    };
    assert_eq!(plain.bootstrap.settings, of_today);
}

#[test]
fn changed_keys_that_need_a_restart_are_named() {
    let old = read_all_sections(&[]).unwrap();
    for (path, value, expected) in [
        ("restapi.authentication.password", "other", &["restapi"][..]),
        ("postgresql.listen", "*:5433", &["postgresql.listen", "postgresql.connect_address"]),
        ("stop_timeout", "1min", &[]),
        ("tags.nosync", "true", &[]),
    ] {
        let new = read_all_sections(&[(keys::variable(path), value)]).unwrap();
        assert_eq!(old.values.changes_that_need_a_restart(&new.values), expected, "{path}");
    }
}

#[test]
fn a_reload_puts_each_key_in_force_that_the_table_promises() {
    let old = read_all_sections(&[]).unwrap();
    let of_method = |key: &keys::Key| key.path.ends_with("create_replica_methods");
    let reloadable = KEYS.iter().filter(|key| key.change_requires == keys::ChangeRequires::Reload);
    for key in reloadable.filter(|key| !key.path.ends_with("_file") && !of_method(key)) {
        let path = key.path.replace("NAME", "some.name");
        let with_value = |value| read_all_sections(&[(keys::variable(&path), value)]).ok();
        let examples =
            ["/bin/true", "true", "7", "east", "10.0.0.0/8", "local all all peer", "a b c"];
        let new = examples.into_iter().find_map(with_value).unwrap_or_else(|| panic!("{path}"));
        assert_ne!(format!("{old:?}"), format!("{new:?}"), "{path}");
        assert_eq!(format!("{:?}", old.reloaded(new.clone())), format!("{new:?}"), "{path}");
        let changes = old.changes_by_reload(&new);
        assert!(changes.iter().any(|name| path.starts_with(name)), "{path}: {changes:?}");
    }
}

#[test]
fn the_password_of_a_renamed_role_is_reported_when_it_takes_effect() {
    let key = |name: &str| format!("postgresql.authentication.rewind.{name}");
    let password = (keys::variable(&key("password")), "new");
    let old = read_all_sections(&[]).unwrap();
    let renamed =
        read_all_sections(&[password.clone(), (keys::variable(&key("username")), "other")])
            .unwrap();
    assert_eq!(old.changes_by_reload(&renamed), [""; 0]);
    let with_old_name = read_all_sections(&[password]).unwrap();
    assert_eq!(old.reloaded(renamed).changes_by_reload(&with_old_name), [key("password")]);
}

#[test]
fn only_similar_names_are_suggested() {
    let known = ["listen", "connect_address", "data_dir", "bin_dir"];
    let found = ["lsiten", "datadir", "watchdog", "x"].map(|name| reader::nearest(name, &known));
    assert_eq!(found, [Some("listen"), Some("data_dir"), None, None]);
}
