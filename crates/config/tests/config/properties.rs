//! Random configurations, edits and environment variables: the parser never panics, and every error has a position and
//! a remedy.

use std::collections::BTreeMap;
use std::path::Path;

use howdah_config::schema::keys::{KEYS, variable};
use howdah_config::{Config, ConfigError, Finding, Place};
use proptest::prelude::*;
use proptest::test_runner::TestCaseError;

/// Checks that an error contains a remedy, and a position in the file, which has this number of lines.
pub(super) fn has_position_and_remedy(error: &ConfigError, lines: u64) -> Result<(), String> {
    let bad = |why: &str| Err(format!("{why}: {error}"));
    match error {
        ConfigError::Syntax { line, message, .. } => {
            if message.is_empty() || !(1..=lines + 1).contains(line) {
                return bad("the message or the line is invalid");
            }
        }
        ConfigError::Invalid { findings, warnings, .. } => {
            if findings.is_empty() {
                return bad("no finding");
            }
            for finding in findings.iter().chain(warnings) {
                check_finding(finding, lines).or_else(|why| bad(&why))?;
            }
        }
        ConfigError::Missing { .. }
        | ConfigError::Read { .. }
        | ConfigError::Empty { .. }
        | ConfigError::Large { .. } => {}
    }
    if !error.to_string().contains("; ") { bad("no remedy") } else { Ok(()) }
}

fn check_finding(finding: &Finding, lines: u64) -> Result<(), String> {
    let has_position = match &finding.place {
        // If the configuration is empty, missing keys have no position.
        Place::Whole => finding.what == "is missing" || finding.key.is_empty(),
        Place::Line { line, column, .. } => (1..=lines + 1).contains(line) && *column >= 1,
        Place::Env(name) => name.starts_with("HOWDAH_"),
    };
    match (has_position, finding.what.is_empty(), finding.remedy.is_empty()) {
        (true, false, false) => Ok(()),
        _ => Err(format!("{finding:?} has no position, no message or no remedy")),
    }
}

/// Returns whether the configuration is accepted. Fails if an error has no position or no remedy.
fn check(text: &str, variables: &BTreeMap<String, String>) -> Result<bool, TestCaseError> {
    let lines = text.lines().count() as u64;
    match Config::from_text(Path::new("t.yml"), text, 0o600, variables) {
        Ok(_) => Ok(true),
        Err(error) => {
            has_position_and_remedy(&error, lines).map_err(TestCaseError::fail)?;
            Ok(false)
        }
    }
}

/// A valid configuration with all important sections, and one key or item per line.
const VALID: &str = "\
scope: demo
name: n1
profile: default
user: postgres
insecure: true
stop_timeout: 60
log:
  level: info
raft:
  data_dir: /var/lib/howdah/raft
  self_addr: 10.0.0.1:7432
  bind_addr: 0.0.0.0:7432
  partner_addrs: [10.0.0.2:7432, 10.0.0.3:7432]
restapi:
  listen: 0.0.0.0:8008
  connect_address: 10.0.0.1:8008
postgresql:
  listen: 0.0.0.0:5432
  connect_address: 10.0.0.1:5432
  data_dir: /var/lib/postgresql/15/main
  bin_dir: /usr/lib/postgresql/15/bin
  authentication:
    replication:
      username: replicator
      password: hunter2
  parameters:
    work_mem: 64MB
    shared_preload_libraries: pg_stat_statements
  pg_hba:
    - host all all 10.0.0.0/8 scram-sha-256
  pg_ident:
    - ops root postgres
bootstrap:
  dcs:
    ttl: 5
    maximum_lag_on_failover: 1MB
    primary_start_timeout: 300
    synchronous_mode: off
    postgresql:
      use_pg_rewind: true
      use_slots: true
      parameters:
        max_connections: 200
  initdb:
    - encoding: UTF8
    - data-checksums
";

#[test]
fn valid_configuration_is_accepted() {
    let none = BTreeMap::new();
    let (_, warnings) = Config::from_text(Path::new("t.yml"), VALID, 0o600, &none).unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
}

/// Random values. Most are invalid for most keys.
fn value() -> impl Strategy<Value = String> {
    prop_oneof![
        Just("true".to_owned()),
        Just("~".to_owned()),
        Just("[]".to_owned()),
        Just("{}".to_owned()),
        Just("[a, {b: [c]}]".to_owned()),
        Just("{a: {b: c}}".to_owned()),
        Just(".nan".to_owned()),
        Just("99999999999999999999999999".to_owned()),
        Just("&a [*a]".to_owned()),
        Just("'é\u{1F418}'".to_owned()),
        Just("|".to_owned()),
        any::<i64>().prop_map(|number| number.to_string()),
        any::<f64>().prop_map(|number| number.to_string()),
        "[0-9]{1,4}(ms|s|min|kB|MB|GB|XB)",
        "[a-z]{0,8}:[0-9]{0,6}",
        "/?[a-z/.]{0,12}",
        "[ -~]{0,20}",
    ]
}

/// An edit of the configuration. Except for `Truncate`, the first number is the index of a line.
#[derive(Clone, Debug)]
enum Edit {
    RemoveLine(usize),
    RepeatLine(usize),
    /// Replaces the value of the key.
    ReplaceValue(usize, String),
    /// Exchanges this letter of the key and the next one.
    Misspell(usize, usize),
    /// Indents the line by this number of spaces.
    Indent(usize, usize),
    /// Keeps only this number of characters of the whole text.
    Truncate(usize),
}

fn edit() -> impl Strategy<Value = Edit> {
    let line = 0..VALID.lines().count();
    prop_oneof![
        line.clone().prop_map(Edit::RemoveLine),
        line.clone().prop_map(Edit::RepeatLine),
        (line.clone(), value()).prop_map(|(line, value)| Edit::ReplaceValue(line, value)),
        (line.clone(), 0..30_usize).prop_map(|(line, at)| Edit::Misspell(line, at)),
        (line, 0..9_usize).prop_map(|(line, by)| Edit::Indent(line, by)),
        (0..VALID.len()).prop_map(Edit::Truncate),
    ]
}

/// Exchanges two neighboring letters of the key. Returns `None` if the result is the same, or if the line is an item of
/// a list.
fn misspelled(line: &str, at: usize) -> Option<String> {
    let (key, rest) = line.split_once(':')?;
    let start = key.len() - key.trim_start().len();
    let mut letters: Vec<char> = key.chars().collect();
    let at = start + at % (letters.len() - start).saturating_sub(1).max(1);
    if letters.len() < at + 2 || letters[at] == letters[at + 1] || key.contains('-') {
        return None;
    }
    letters.swap(at, at + 1);
    Some(format!("{}:{rest}", letters.into_iter().collect::<String>()))
}

fn edited(text: &str, edit: &Edit) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let count = lines.len().max(1);
    match edit {
        _ if lines.is_empty() => {}
        Edit::RemoveLine(at) => {
            lines.remove(at % count);
        }
        Edit::RepeatLine(at) => lines.insert(at % count, lines[at % count].clone()),
        Edit::ReplaceValue(at, value) => {
            let line = &mut lines[at % count];
            let key = line.split_once(':').map_or(line.as_str(), |(key, _)| key).to_owned();
            *line = format!("{key}: {value}");
        }
        Edit::Misspell(at, letter) => {
            if let Some(line) = misspelled(&lines[at % count], *letter) {
                lines[at % count] = line;
            }
        }
        Edit::Indent(at, by) => {
            let line = &mut lines[at % count];
            *line = format!("{}{}", " ".repeat(*by), line.trim_start());
        }
        Edit::Truncate(at) => {
            let whole = lines.join("\n");
            return whole.chars().take(*at).collect();
        }
    }
    lines.join("\n") + "\n"
}

/// A random tree of known and unknown keys.
fn tree() -> impl Strategy<Value = String> {
    let keys: Vec<String> = KEYS
        .iter()
        .flat_map(|key| key.path.split('.').map(str::to_owned).collect::<Vec<_>>())
        .collect();
    let key = prop_oneof![proptest::sample::select(keys), "[a-z_]{1,10}"];
    let leaf = value().prop_map(|value| value.replace(['\n', '|'], " "));
    let node = leaf.prop_recursive(5, 60, 6, move |inner| {
        prop_oneof![
            proptest::collection::vec((key.clone(), inner.clone()), 1..6).prop_map(|entries| {
                let all = entries.into_iter().map(|(key, value)| format!("{key}: {value}"));
                format!("{{{}}}", all.collect::<Vec<_>>().join(", "))
            }),
            proptest::collection::vec(inner, 0..5)
                .prop_map(|items| format!("[{}]", items.join(", "))),
        ]
    });
    node.prop_map(|node| node + "\n")
}

/// Without `failure_persistence`, a failure does not create a file in the repository.
fn settings() -> ProptestConfig {
    ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(settings())]

    #[test]
    fn any_text_is_handled(text in "\\PC{0,60}") {
        check(&text, &BTreeMap::new())?;
    }

    #[test]
    fn any_tree_is_handled(text in tree()) {
        check(&text, &BTreeMap::new())?;
    }

    #[test]
    fn edits_of_a_valid_configuration_are_handled(edits in proptest::collection::vec(edit(), 1..4)) {
        let text = edits.iter().fold(VALID.to_owned(), |text, edit| edited(&text, edit));
        check(&text, &BTreeMap::new())?;
    }

    #[test]
    fn any_value_of_a_variable_is_handled(
        set in proptest::collection::btree_map(proptest::sample::select(KEYS.to_vec().iter()
            .map(|key| variable(&key.path.replace("NAME", "work_mem"))).collect::<Vec<_>>()),
            value(), 1..4)
    ) {
        check(VALID, &set)?;
    }

    // tier: gate
    #[test]
    fn misspelled_variables_are_rejected(
        key in 0..KEYS.len(), at in 8..60_usize, letter in "[A-Z]"
    ) {
        let correct = variable(&KEYS[key].path.replace(".NAME", ".x"));
        let at = at % correct.len();
        let wrong = format!("{}{letter}{}", &correct[..at], &correct[at..]);
        let known = KEYS.iter().any(|key| {
            let group = variable(&key.path.replace("NAME", ""));
            variable(key.path) == wrong || (key.path.ends_with(".NAME") && wrong.starts_with(&group))
        });
        // Variables with these prefixes are not keys, so the configuration ignores them.
        let ignored = ["HOWDAH_TEST_", "HOWDAH_SIM_", "HOWDAH_DSN_"];
        prop_assume!(!known && wrong.starts_with("HOWDAH_"));
        prop_assume!(!ignored.iter().any(|prefix| wrong.starts_with(prefix)));
        let accepted = check(VALID, &BTreeMap::from([(wrong.clone(), "1".to_owned())]))?;
        prop_assert!(!accepted, "{wrong} is accepted");
    }
}

/// Misspells each key of the valid configuration in every way that `misspelled` supports.
// tier: gate
#[test]
fn misspelled_keys_are_rejected() {
    let mut checked = 0;
    for (nth, line) in VALID.lines().enumerate() {
        for letter in 0..30 {
            let Some(wrong) = misspelled(line, letter) else { continue };
            // Items of lists are not keys.
            if line.trim_start().starts_with('-') {
                continue;
            }
            let mut lines: Vec<&str> = VALID.lines().collect();
            lines[nth] = &wrong;
            let text = lines.join("\n");
            let result = Config::from_text(Path::new("t.yml"), &text, 0o600, &BTreeMap::new());
            let error = result.err().unwrap_or_else(|| panic!("`{wrong}` is accepted"));
            let message = error.to_string();
            assert!(message.contains(&format!("t.yml:{}:", nth + 1)), "`{wrong}`: {message}");
            assert!(!message.contains("hunter2"), "{message}");
            checked += 1;
        }
    }
    assert!(checked > 200, "only {checked} misspelled keys");
}

/// Replaces each value of the valid configuration by values of the wrong type.
#[test]
fn values_of_the_wrong_type_are_rejected() {
    for (nth, line) in VALID.lines().enumerate() {
        for value in ["{a: b}", "[[a]]", "'a\u{7}b: {'"] {
            let Some((key, _)) = line.split_once(':') else { continue };
            let wrong = format!("{key}: {value}");
            let mut lines: Vec<&str> = VALID.lines().collect();
            lines[nth] = &wrong;
            let text = lines.join("\n");
            match check(&text, &BTreeMap::new()) {
                Ok(false) => {}
                // These keys accept any string.
                Ok(true) => assert!(
                    ["password", "shared_preload_libraries", "user", "encoding", "username"]
                        .contains(&key.trim().trim_start_matches("- ")),
                    "`{wrong}` is accepted"
                ),
                Err(why) => panic!("`{wrong}`: {why}"),
            }
        }
    }
}
