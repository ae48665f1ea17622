//! Invalid configurations and environment variables. Each must cause an error with a position and a remedy.
//!
//! The files `config/invalid/TOPIC.cases` contain `### NAME`, a configuration, `>>>`, and the expected messages. Each
//! configuration is merged with the valid `base.yml`, unless it contains `# alone`. `config/patroni.cases` has the same
//! form, and contains forms of Patroni that are accepted.

use std::collections::BTreeSet;
use std::path::PathBuf;

use howdah_config::{Config, ConfigError, Sources, Warning};

use super::{add_file, files, fixtures, messages};

struct Case {
    name: String,
    text: String,
    expected: String,
}

fn cases(text: &str) -> Vec<Case> {
    let blocks = text.split("### ").filter(|block| !block.trim().is_empty());
    blocks
        .map(|block| {
            let (name, rest) = block.split_once('\n').unwrap();
            let (text, expected) = rest.split_once("\n>>>\n").unwrap();
            let expected = expected.trim_end().to_owned();
            Case { name: name.to_owned(), text: text.to_owned(), expected }
        })
        .collect()
}

fn formatted(cases: &[Case]) -> String {
    let blocks = cases
        .iter()
        .map(|case| format!("### {}\n{}\n>>>\n{}\n", case.name, case.text, case.expected));
    blocks.collect::<Vec<_>>().join("\n")
}

/// Reads the configuration of a case.
fn read(text: &str) -> Result<(Config, Vec<Warning>), ConfigError> {
    let mut sources = Sources { named: "conf.d".into(), ..Sources::default() };
    if !text.contains("# alone") {
        let base = std::fs::read_to_string(fixtures().join("invalid/base.yml")).unwrap();
        add_file(&mut sources, "base.yml", &base);
    }
    add_file(&mut sources, "invalid.yml", text);
    Config::from_sources(&sources)
}

fn topics() -> Vec<PathBuf> {
    files(&fixtures().join("invalid"), "cases")
}

#[test]
fn base_configuration_is_valid() {
    let (_, warnings) = read("").unwrap();
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn errors_have_a_position_and_a_remedy() {
    let (mut count, mut names, mut failures) = (0, BTreeSet::new(), Vec::new());
    for path in topics() {
        let mut cases = cases(&std::fs::read_to_string(&path).unwrap());
        let topic = path.file_stem().unwrap().to_str().unwrap().to_owned();
        for case in &mut cases {
            count += 1;
            let name = format!("{topic}: {}", case.name);
            assert!(names.insert(name.clone()), "duplicate case {name}");
            let result = read(&case.text);
            let actual = messages(&result).trim_end().to_owned();
            match &result {
                Ok(_) => failures.push(format!("{name}: is accepted")),
                Err(error) => {
                    if let Err(why) = super::properties::has_position_and_remedy(error, 1000) {
                        failures.push(format!("{name}: {why}"));
                    }
                }
            }
            if actual.contains("hunter") {
                failures.push(format!("{name}: a message contains a secret: {actual}"));
            }
            if actual != case.expected {
                failures.push(format!("{name}: expected\n{}\nbut got\n{actual}\n", case.expected));
            }
            case.expected = actual;
        }
        if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
            std::fs::write(&path, formatted(&cases)).unwrap();
        }
    }
    assert!(count >= 300, "only {count} cases");
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn forms_of_patroni_are_accepted_with_these_warnings() {
    let path = fixtures().join("patroni.cases");
    let before = std::fs::read_to_string(&path).unwrap();
    let mut cases = cases(&before);
    for case in &mut cases {
        let result = read(&case.text);
        case.expected = messages(&result).trim_end().to_owned();
        assert!(
            result.is_ok() && !case.expected.contains("hunter"),
            "{}: {}",
            case.name,
            case.expected
        );
    }
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, formatted(&cases)).unwrap();
    }
    assert_eq!(formatted(&cases), before);
}
