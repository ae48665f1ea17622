//! Output of `doctor`.

use howdah_core::message::FindingText;
use howdah_core::report::{self, Severity};
use serde::Serialize;

use super::push_line;

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// The member's name; empty for the whole cluster and for this machine.
    pub member: String,
    /// The problem is in the configuration on this machine.
    pub local: bool,
    pub what: String,
    pub remedy: String,
}

impl From<&report::Finding> for Finding {
    fn from(finding: &report::Finding) -> Self {
        let FindingText { what, remedy } = finding.text();
        let member = finding.member().cloned().unwrap_or_default().0;
        Self { severity: finding.severity(), member, local: false, what, remedy }
    }
}

/// One line for each thing that a change of leader would lose.
pub fn left_behind(all: &[impl std::fmt::Display]) -> String {
    let mut text = String::new();
    for lost in all {
        push_line(&mut text, format_args!("Note: in a change of leader, {lost}."));
    }
    text
}

/// The findings as text.
pub fn for_people(found: &[Finding]) -> String {
    if found.is_empty() {
        return "No problems found.\n".to_owned();
    }
    let mut text = String::new();
    for finding in found {
        let severity = match finding.severity {
            Severity::Error => "ERROR",
            Severity::Warning => "warning",
        };
        let subject = match finding.member.as_str() {
            _ if finding.local => "this machine",
            "" => "cluster",
            name => name,
        };
        push_line(&mut text, format_args!("{severity:>7}  {subject}: {}", finding.what));
        push_line(&mut text, format_args!("         -> {}", finding.remedy));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_names_what_a_finding_is_about() {
        let finding = |member: &str, local, what: &str| Finding {
            severity: Severity::Warning,
            member: member.into(),
            local,
            what: what.into(),
            remedy: "wait".into(),
        };
        let text = for_people(&[
            finding("", true, "a"),
            finding("n1", false, "b"),
            finding("", false, "c"),
        ]);
        for expected in ["this machine: a", "n1: b", "cluster: c", "-> wait"] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert_eq!(for_people(&[]), "No problems found.\n");
    }
}
