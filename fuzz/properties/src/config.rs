//! Configuration files in YAML format. Later files take precedence.

use std::collections::BTreeMap;
use std::path::Path;

use howdah_config::desired::Desired;
use howdah_config::schema::keys::{KEYS, is_secret};
use howdah_config::{Config, ConfigError, Explanation, Finding, Layer, Place, SourceFile, Sources};

use crate::parts;

/// Maximum number of files in an input.
const MAX_FILES: usize = 3;
/// How many keys are explained for each input. The length of the input determines which ones.
const EXPLAINED_KEYS: usize = 10;

/// An error has a remedy and contains no password, and its line exists. If the environment variable
/// of a key is set to the value that `config explain` shows, the key keeps its value.
pub fn config(bytes: &[u8]) -> bool {
    let texts: Result<Vec<&str>, _> =
        parts(bytes, MAX_FILES).into_iter().map(std::str::from_utf8).collect();
    let Ok(texts) = texts else { return false };
    // The key `password_file` names another file, which would be read.
    if texts.iter().any(|text| text.contains("password_file")) {
        return false;
    }
    texts.iter().for_each(|text| check_desired(text));
    let sources = sources(&texts);
    match Config::from_sources(&sources) {
        Ok((config, warnings)) => {
            let lines = lines(&texts);
            warnings.iter().for_each(|warning| check_finding(warning, lines));
            let messages: Vec<String> = warnings.iter().map(Finding::to_string).collect();
            check_messages(&texts, &messages.join("\n"));
            check_debug_output(&config, &texts);
            check_explanations(&sources, &config, bytes.len());
            check_time_limits(&config);
            true
        }
        Err(error) => {
            check_error(&error, lines(&texts));
            check_messages(&texts, &error.to_string());
            let again = Config::from_sources(&sources).err().map(|error| error.to_string());
            assert_eq!(again, Some(error.to_string()));
            false
        }
    }
}

/// Reads the text as a file for `howdah apply`. PostgreSQL can take each name, and a repetition changes nothing.
fn check_desired(text: &str) {
    let path = Path::new("cluster.yml");
    let Ok(document) = howdah_config::cluster::from_yaml(path, text) else { return };
    // An escape sequence can spell the key that names a file.
    if document.to_string().contains("password_file") {
        return;
    }
    let Ok(desired) = Desired::read(&document, path) else { return };
    let objects = &desired.objects;
    assert_eq!(objects.changes_from(objects), []);
    assert!(objects.roles.keys().all(|name| (1..64).contains(&name.len()) && !name.contains('\0')));
}

fn sources(texts: &[&str]) -> Sources {
    let files = texts.iter().enumerate().map(|(number, text)| SourceFile {
        path: format!("{number}.yml").into(),
        text: (*text).to_owned(),
        mode: 0o600,
    });
    Sources { named: "conf.d".into(), files: files.collect(), ..Sources::default() }
}

fn lines(texts: &[&str]) -> u64 {
    // YAML has more characters that end a line than Rust.
    let breaks = ['\n', '\r', '\u{85}', '\u{2028}', '\u{2029}'];
    texts.iter().map(|text| 1 + text.matches(breaks).count()).max().unwrap_or(0) as u64
}

/// Each error must have a remedy, and its line must exist. `lines` is the length of the longest
/// file.
pub(crate) fn check_error(error: &ConfigError, lines: u64) {
    match error {
        ConfigError::Syntax { line, column, message, .. } => {
            assert!(!message.is_empty() && *column >= 1, "{error}");
            assert!((1..=lines + 1).contains(line), "the line does not exist: {error}");
        }
        ConfigError::Invalid { findings, warnings, .. } => {
            assert!(!findings.is_empty(), "an error without a finding");
            findings.iter().chain(warnings).for_each(|finding| check_finding(finding, lines));
        }
        ConfigError::Missing { .. }
        | ConfigError::Read { .. }
        | ConfigError::Empty { .. }
        | ConfigError::Large { .. } => {}
    }
    let messages = error.to_string();
    assert!(messages.contains("; "), "no remedy: {messages}");
}

/// A finding has a place, a description and a remedy, and is displayed on one line.
fn check_finding(finding: &Finding, lines: u64) {
    let placed = match &finding.place {
        // A missing key has no line.
        Place::Whole => finding.what == "is missing" || finding.key.is_empty(),
        Place::Line { line, column, .. } => (1..=lines + 1).contains(line) && *column >= 1,
        Place::Env(name) => {
            ["HOWDAH_", "POSTGRES_", "PGDATA"].iter().any(|it| name.starts_with(it))
        }
    };
    let message = finding.to_string();
    assert!(placed && !finding.what.is_empty() && !finding.remedy.is_empty(), "{finding:?}");
    assert!(!message.contains(['\n', '\r', '\u{1b}']), "more than one line: {message:?}");
}

/// No message contains the value of a `password:` key.
fn check_messages(texts: &[&str], messages: &str) {
    let all = texts.concat();
    // With these characters, a line that begins with `password:` can be part of a longer string.
    if all.contains(['"', '\'', '|', '>']) {
        return;
    }
    for line in all.lines() {
        let line = line.trim_start_matches([' ', '-', '{']);
        let Some(value) = line.strip_prefix("password:") else { continue };
        let words = value.split(|c: char| !c.is_ascii_alphanumeric());
        let secret = words.max_by_key(|word| word.len()).unwrap_or_default();
        let is_password = secret.len() >= 8
            && secret.contains(|c: char| c.is_ascii_digit())
            && secret.contains(|c: char| c.is_ascii_alphabetic());
        if is_password && all.matches(secret).count() == 1 {
            assert!(!messages.contains(secret), "a message contains {secret}: {messages}");
        }
    }
}

/// Adds each time limit to the current time. The program would panic if that were not possible.
fn check_time_limits(config: &Config) {
    let proxy = &config.proxy.limits;
    let timings = config.timings();
    let limits = [
        config.stop_timeout,
        config.handover_timeout,
        proxy.hold_timeout,
        proxy.idle_timeout.unwrap_or_default(),
        timings.ttl * 12 + timings.switchover,
        config.bootstrap.settings.ttl(),
    ];
    for limit in limits {
        assert!(std::time::Instant::now().checked_add(limit).is_some(), "{limit:?}");
    }
}

/// The `Debug` output contains no password.
fn check_debug_output(config: &Config, texts: &[&str]) {
    let shown = format!("{config:?}");
    let auth = &config.postgresql.authentication;
    let roles = [&auth.superuser, &auth.replication, &auth.rewind, &config.pgbouncer.role];
    for password in roles.into_iter().filter_map(|role| role.password.as_ref()) {
        let secret = password.reveal();
        assert!(!secret.is_empty() && !secret.contains(['\n', '\0']));
        if secret.len() >= 8 && texts.concat().matches(secret).count() == 1 {
            assert!(!shown.contains(secret), "the output contains {secret}: {shown}");
        }
    }
}

fn check_explanations(sources: &Sources, config: &Config, seed: usize) {
    let parameters =
        config.postgresql.parameters.keys().map(|name| format!("postgresql.parameters.{name}"));
    let initial = config.bootstrap.settings.parameters.keys();
    let initial = initial.map(|name| format!("bootstrap.dcs.postgresql.parameters.{name}"));
    let plain = KEYS.iter().filter(|key| !key.path.ends_with(".NAME") && !is_secret(key.path));
    let paths: Vec<String> =
        plain.map(|key| key.path.to_owned()).chain(parameters).chain(initial).collect();
    let begin = seed.wrapping_mul(EXPLAINED_KEYS) % paths.len();
    for path in paths.iter().cycle().skip(begin).take(EXPLAINED_KEYS) {
        check_explanation(sources, path);
    }
}

/// Whether the displayed value cannot be used in a variable: a setting is off, the value combines
/// two keys, it contains a zero byte, the separator of lists or empty lines, or the key has no
/// variable.
fn is_only_for_display(path: &str, value: &str) -> bool {
    let has_separator =
        matches!(path, "pgbouncer.addresses" | "bootstrap.initdb") && value.contains(',');
    let is_combined = path.starts_with("bootstrap.") && path.ends_with("pg_hba");
    let has_empty_line = value.starts_with('\n') || value.ends_with('\n') || value.contains("\n\n");
    // Two adjacent underscores, or an underscore beside a dot, cannot be represented in a
    // variable's name.
    let has_no_variable = path.contains("__") || path.contains("_.") || path.contains("._");
    // A webhook's URL is shown without its path, which can be a secret.
    matches!(value, "off" | "0s")
        || path == "notifications.url"
        || value.contains('\0')
        || value.contains("(not shown)")
        || has_separator
        || is_combined
        || has_empty_line
        || has_no_variable
}

fn check_explanation(sources: &Sources, path: &str) {
    let shown = |sources: &Sources| -> Explanation {
        let answer = Config::explain(sources, path);
        answer.unwrap_or_else(|error| panic!("{path} cannot be explained: {error}")).expect(path)
    };
    let first = shown(sources);
    let (Layer::Written(_), Some(value)) = (&first.layer, &first.value) else { return };
    if is_only_for_display(path, value) {
        return;
    }
    let variables = BTreeMap::from([(first.variable.clone(), value.clone())]);
    let again = shown(&Sources { variables, ..sources.clone() });
    assert_eq!(again.value.as_ref(), Some(value), "{path} as a variable");
    assert_eq!(again.layer, Layer::Written(Place::Env(first.variable)), "{path}");
}
