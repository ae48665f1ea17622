//! Environment variables, which take precedence over the configuration files.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use howdah_config::schema::keys::KEYS;
use howdah_config::{Config, ConfigError, Layer, Place, SourceFile, Sources};

use crate::config::check_error;

/// A valid configuration, to which the variables are added.
const BASE: &str = include_str!("../../corpus/config/good-every-section.yml");
/// If the name of a variable contains one of these, the variable belongs to another program or is
/// not a configuration key.
const FOREIGN: [&str; 15] = [
    "HOWDAH_CONFIG",
    "HOWDAH_CONTAINER",
    "HOWDAH_ENDPOINT",
    "HOWDAH_IMAGE",
    "HOWDAH_KEYS",
    "HOWDAH_LOG",
    "HOWDAH_GUARD_FD",
    "HOWDAH_TEST_",
    "HOWDAH_SIM_",
    "HOWDAH_DSN_",
    "_SERVICE_HOST",
    "_SERVICE_PORT",
    "_PORT",
    "_TCP",
    "_UDP",
];

/// Maximum number of variables in an input. For each, the whole configuration is read again.
const MAX_VARIABLES: usize = 6;

/// Input: variables like in `/proc/PID/environ`, that is `NAME=VALUE`, separated by zero bytes or
/// line breaks.
///
/// If the configuration is valid, each variable that begins with `HOWDAH_` sets a key or belongs to
/// another program. Otherwise, the error has a remedy.
pub fn environment(bytes: &[u8]) -> bool {
    let pairs: Vec<(&[u8], &[u8])> = bytes
        .split(|byte| matches!(byte, 0 | b'\n'))
        .filter_map(|pair| {
            let at = pair.iter().position(|byte| *byte == b'=')?;
            Some((&pair[..at], &pair[at + 1..]))
        })
        .filter(|(name, _)| !name.is_empty() && !ends_with(name, b"_FILE"))
        .take(MAX_VARIABLES)
        .collect();
    let file = SourceFile { path: "base.yml".into(), text: BASE.to_owned(), mode: 0o600 };
    let mut sources = Sources { named: "base.yml".into(), files: vec![file], ..Sources::default() };
    let owned = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
    sources.take_variables(pairs.iter().map(|(name, value)| (owned(name), owned(value))));
    assert!(sources.variables.keys().chain(&sources.unreadable).all(|name| has_prefix(name)));
    check_in_image(&sources);
    match Config::from_sources(&sources) {
        Err(error) => {
            check_error(&error, BASE.lines().count() as u64);
            check_error_names_variable(&sources, &error);
            false
        }
        Ok(_) => {
            assert!(sources.unreadable.iter().all(|name| is_foreign(name)), "{sources:?}");
            sources.variables.keys().for_each(|name| check_variable_sets_key(&sources, name));
            !sources.variables.is_empty()
        }
    }
}

/// In the image, the variables alone are a configuration, with `raft.members`, `${VARIABLE}` and `POSTGRES_*`.
fn check_in_image(sources: &Sources) {
    let (container, host_name) = (howdah_pki::Container::Image, Some("n1".to_owned()));
    match Config::from_sources(&Sources {
        container,
        host_name,
        files: Vec::new(),
        ..sources.clone()
    }) {
        Ok((config, _)) => assert!(!config.raft.partner_addrs.contains(&config.raft.self_addr)),
        Err(error) => check_error(&error, 0),
    }
}

fn ends_with(name: &[u8], end: &[u8]) -> bool {
    name.to_ascii_uppercase().ends_with(end)
}

fn has_prefix(name: &str) -> bool {
    name.starts_with("HOWDAH_")
}

fn is_foreign(name: &str) -> bool {
    FOREIGN.iter().any(|other| name.contains(other))
}

/// If no variable is readable, the error must name one, because the file is valid.
fn check_error_names_variable(sources: &Sources, error: &ConfigError) {
    let ConfigError::Invalid { findings, .. } = error else { panic!("{error}") };
    let is_set =
        |name: &String| sources.variables.contains_key(name) || sources.unreadable.contains(name);
    let named =
        findings.iter().any(|finding| matches!(&finding.place, Place::Env(name) if is_set(name)));
    // Two valid values can contradict each other. Then the error can name the place in the file.
    assert!(named || !sources.variables.is_empty(), "{error}");
}

/// The variable must belong to a key whose value comes from a variable, or to a group of keys with
/// free names.
fn check_variable_sets_key(sources: &Sources, name: &str) {
    if is_foreign(name) {
        return;
    }
    let key = KEYS.iter().find(|key| {
        let long = format!("HOWDAH_{}", key.path.replace('.', "_").to_ascii_uppercase());
        let short = howdah_config::schema::keys::variable(key.path);
        name == long || name == short
    });
    let Some(key) = key else {
        let groups = KEYS.iter().filter_map(|key| key.path.strip_suffix(".NAME"));
        let mut groups =
            groups.map(|path| format!("HOWDAH_{}_", path.replace('.', "_").to_ascii_uppercase()));
        assert!(groups.any(|group| name.starts_with(&group)), "{name} has no effect");
        return;
    };
    let shown = Config::explain(sources, key.path).ok().flatten().expect(key.path);
    // The value can come from another variable for the same key.
    assert!(matches!(shown.layer, Layer::Written(Place::Env(_))), "{name}: {:?}", shown.layer);
}
