//! Compares the readers of the sections with the list of keys.

use std::collections::BTreeSet;

use super::*;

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

#[test]
fn readers_use_exactly_the_listed_keys_and_each_has_a_value() {
    let path = std::sync::Arc::from(Path::new("t.yml"));
    let root = value::parse(&path, ALL_SECTIONS).unwrap();
    let report = reader::Report::new("t.yml".into(), BTreeMap::new());
    let config = sections::read(Path::new("t.yml"), &root, &report);
    assert!(report.errors.borrow().is_empty(), "{:?}", report.errors);
    let asked = report.asked.borrow();
    // `asked` also contains sections. A key has nothing below it.
    let leaf = |path: &&String| !asked.iter().any(|other| other.starts_with(&format!("{path}.")));
    let mut read: BTreeSet<&str> = asked.iter().filter(leaf).map(String::as_str).collect();
    assert!(read.remove("bootstrap.dcs.master_start_timeout"), "the deprecated name");
    let listed: BTreeSet<&str> = keys::KEYS.iter().map(|key| key.path).collect();
    assert_eq!(read, listed);
    let unset = |path: &str| {
        path.ends_with(".NAME") || path.ends_with("password") || path.ends_with("password_file")
    };
    for key in keys::KEYS.iter().filter(|key| !unset(key.path) && !key.is_used_as_written()) {
        assert!(effective::value(&config, key, key.path).is_some(), "{}", key.path);
    }
}
