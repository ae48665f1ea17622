//! The parts of `core/cluster` depend on each other only downwards, and only one of them knows earlier releases.

use std::collections::BTreeSet;

use crate::modules::{names_after, product_code};
use crate::{assert_none, files, is_name_character, picture, product_crates, read};

const CLUSTER: &str = "crates/core/src/cluster/";
const TABLE: &str = "crates/core/src/cluster/earlier/rules.rs";

/// The path and the code of each file of the product.
fn product() -> Vec<(String, String)> {
    let roots: Vec<_> = product_crates().iter().map(|name| format!("crates/{name}/src/")).collect();
    let mut paths = files();
    paths.retain(|path| roots.iter().any(|root| path.starts_with(root)));
    paths.retain(|path| path.ends_with(".rs") && !path.ends_with("tests.rs"));
    paths.into_iter().map(|path| (path.clone(), product_code(&read(&path)))).collect()
}

/// The parts that a file imports from. `path` begins with the name of its own part.
fn imported_parts(path: &str, code: &str) -> BTreeSet<String> {
    let depth = path.trim_end_matches("/mod.rs").split('/').count();
    let prefixes = ["cluster::".to_owned(), "super::".repeat(depth)];
    let names = prefixes.iter().flat_map(|prefix| names_after(prefix, code));
    let part = |name: String| match name.as_str() {
        "plans" | "rules" | "earlier" => name,
        "command" | "Command" => "rules".to_owned(),
        _ => "state".to_owned(),
    };
    names.map(part).collect()
}

/// The methods that a file adds to `ClusterState`. Other files can call them without an import.
fn methods_of_state(text: &str) -> Vec<String> {
    let blocks =
        text.split("\nimpl ClusterState {").skip(1).filter_map(|it| it.split("\n}").next());
    blocks.flat_map(|block| names_after(" fn ", block)).collect()
}

#[test]
fn no_part_uses_one_above_it_in_the_picture() {
    let picture = picture("The parts of cluster");
    let rows = picture.iter().filter_map(|line| line.strip_prefix("│ ")?.split(' ').next());
    let rows: Vec<&str> = rows.collect();
    let row = |part: &str| rows.iter().position(|it| *it == part).expect(part);

    let mut sources = Vec::new();
    for (path, code) in product() {
        if let Some(inner) = path.strip_prefix(CLUSTER).filter(|inner| *inner != "mod.rs") {
            let own = row(inner.split('/').next().unwrap());
            sources.push((own, inner.to_owned(), code, methods_of_state(&read(&path))));
        }
    }
    assert!(sources.iter().any(|(.., methods)| methods.iter().any(|name| name == "replays")));

    let mut upwards = Vec::new();
    for (own, path, code, _) in &sources {
        let above = imported_parts(path, code).into_iter().filter(|part| row(part) < *own);
        upwards.extend(above.map(|part| format!("{path} imports from {part}")));
        let methods = sources.iter().filter(|(other, ..)| other < own).flat_map(|it| &it.3);
        let is_called = |name: &&String| {
            ["self", "state"].iter().any(|owner| code.contains(&format!("{owner}.{name}(")))
                && !code.contains(&format!("fn {name}("))
        };
        upwards.extend(methods.filter(is_called).map(|name| format!("{path} calls {name}")));
    }
    assert_none(&upwards);
}

#[test]
fn an_import_is_found_however_it_is_written() {
    for (path, code, part) in [
        ("state/tags.rs", "use crate::cluster::rules::peer::PeerView;", "rules"),
        ("state/tags.rs", "use crate::cluster::{Tags, Command};", "rules"),
        ("state/mod.rs", "use super::plans::voters;", "plans"),
        ("state/backup/wal.rs", "fn f(_: super::super::super::earlier::Earlier) {}", "earlier"),
    ] {
        assert!(imported_parts(path, code).contains(part), "{code}");
    }
}

/// Whether the code names a level from 1 to 5: by a constant, by a number next to a level, or through the table.
fn names_earlier_level(code: &str) -> bool {
    let words: Vec<&str> =
        code.split([' ', '(', ')', ',', ';']).filter(|it| !it.is_empty()).collect();
    let is_level = |word: &str| word.trim_end_matches([':', '.']).to_lowercase().ends_with("level");
    let is_earlier =
        |word: &str| matches!(word.trim_end_matches(['{', '}']), "1" | "2" | "3" | "4" | "5");
    let is_operator =
        |word: &str| !word.contains(is_name_character) && word.contains(['<', '>', '=', '-']);
    let is_compared = |three: &[&str]| {
        is_operator(three[1])
            && (is_level(three[0]) && is_earlier(three[2])
                || is_earlier(three[0]) && is_level(three[2]))
    };
    words.windows(3).any(is_compared)
        || words.windows(2).any(|two| is_level(two[0]) && is_earlier(two[1]))
        || (1..=5).any(|minor| code.contains(&format!("V0_{minor}_0")))
        || code.contains(".last_level(")
}

#[test]
fn only_the_part_for_the_past_names_a_level_below_6() {
    let mut sources = product();
    sources.retain(|(_, code)| names_earlier_level(code));
    let mut paths: Vec<String> = sources.into_iter().map(|(path, _)| path).collect();
    assert!(paths.iter().any(|path| path == TABLE));
    paths.retain(|path| !path.starts_with(&format!("{CLUSTER}earlier/")));
    assert_none(&paths);
}

#[test]
fn a_level_is_found_however_it_is_written() {
    for (code, expected) in [
        ("if state.feature_level >= 5 {", true),
        ("if 3 < self.feature_level {", true),
        ("level < V0_4_0", true),
        ("state.feature_level < FEATURE_LEVEL - 2", true),
        ("ClusterState { feature_level: 4, ..state }", true),
        ("command.for_level(2)", true),
        ("if state.feature_level > 0 {", false),
        ("level >= V0_7_0", false),
    ] {
        assert_eq!(names_earlier_level(code), expected, "{code}");
    }
}

/// `tests/replay.rs` of core inverts one row at a time. In a second place, the row could be wrong without being noticed.
#[test]
fn each_earlier_rule_decides_in_one_place() {
    let used: Vec<String> =
        product().iter().flat_map(|(_, code)| names_after("Earlier::", code)).collect();
    let table = read(TABLE);
    let rows = table.lines().filter_map(|line| Some(line.trim().split_once(": until V")?.0));
    let mut rows: Vec<String> = rows.map(str::to_owned).collect();
    assert!(rows.len() > 40);
    rows.retain(|row| used.iter().filter(|name| *name == row).count() != 1);
    assert_none(&rows);
}
