//! Generates docs/problems.md from the table of problems.

use std::collections::BTreeSet;

use howdah_core::message::{DEFINITIONS, Definition, SeverityRule};
use howdah_testkit::situations::assert_golden;

const INTRODUCTION: &str = "\
# Problem codes

<!-- Generated from crates/core/src/message/problem/table/. To update: UPDATE_GOLDENFILES=1 cargo nextest run -p howdah-core problems:: -->

A *problem* lasts until its cause is gone. `howdah doctor` prints each one with its remedy, errors first, and ends with
exit code 1 if there is any. The [summary](monitoring.md#the-summary), the [web page](monitoring.md#the-web-page) and
[notifications](alerts.md#notifications) report the same problems. An *event* has happened once, and `howdah events` lists it.

Programs can compare the `code` in `howdah doctor -o json`, in notifications and in metrics; the messages can change.
A problem with the severity *error on the leader* is a warning on other members, and so is each problem of a fenced member.
*Advice* concerns a choice that can be intended, so it changes neither the exit code nor the summary. Programs see it as a
warning, which has `advice: true` in the output of `howdah doctor`.
Words in capitals stand for values.
[Troubleshooting](troubleshooting.md) has the longer procedures.
";

/// Shows `{path}` as `PATH`, and omits values whose names begin with an underscore.
fn with_placeholders(text: &str) -> String {
    let mut parts = text.split('{');
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for (value, rest) in parts.filter_map(|part| part.split_once('}')) {
        let name = value.split(':').next().filter(|name| !name.starts_with('_'));
        shown += &(name.unwrap_or_default().to_uppercase() + rest);
    }
    shown.replace('|', "\\|")
}

fn row(Definition { code, severity, meaning, what, remedy, .. }: &Definition) -> String {
    let severity = match severity {
        SeverityRule::Error => "error",
        SeverityRule::Warning => "warning",
        SeverityRule::Advice => "advice",
        SeverityRule::ErrorOnLeader => "error on the leader",
    };
    let (what, remedy) = (with_placeholders(what), with_placeholders(remedy));
    format!("| `{code}` | {severity} | *{what}*.{meaning} | {remedy} |\n")
}

#[test]
fn the_manual_describes_each_problem() {
    let mut page = INTRODUCTION.to_owned();
    for rows in DEFINITIONS.chunk_by(|one, next| one.section == next.section) {
        page += &format!("\n## {}\n\n", rows[0].section);
        page += "| code | severity | message and meaning | remedy |\n|---|---|---|---|\n";
        page.extend(rows.iter().map(row));
    }
    assert_golden(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/problems.md"), &page);
}

#[test]
fn each_problem_has_its_own_code_and_a_remedy() {
    let mut codes = BTreeSet::new();
    for Definition { code, remedy, .. } in DEFINITIONS {
        assert!(codes.insert(code), "two problems have the code {code}");
        assert!(code.chars().all(|c| c.is_ascii_lowercase() || c == '_'), "{code}");
        assert!(!remedy.is_empty() && !remedy.contains("the cause"), "{code}: {remedy}");
    }
}
