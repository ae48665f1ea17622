//! Output of `doctor`.

use howdah_core::Problem;
use howdah_core::cluster::history::journal::Severity;
use howdah_core::report::ProblemReport;
use serde::Serialize;

use super::push_line;
use super::wrap::push_wrapped;

/// A problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ProblemView {
    pub code: String,
    pub severity: Severity,
    /// The cluster is healthy in spite of this warning.
    pub advice: bool,
    /// The member's name; empty for the whole cluster and for this machine.
    pub member: String,
    /// The problem is in the configuration on this machine.
    pub local: bool,
    pub what: String,
    pub remedy: String,
}

impl From<ProblemReport> for ProblemView {
    fn from(ProblemReport { code, severity, member, what, remedy, .. }: ProblemReport) -> Self {
        let member = member.unwrap_or_default().0;
        Self {
            code: code.to_string(),
            severity,
            advice: code.is_advice(),
            member,
            local: false,
            what,
            remedy,
        }
    }
}

impl ProblemView {
    pub fn of_cluster(problem: &Problem) -> Self {
        ProblemReport::new(problem, None).into()
    }

    pub fn of_this_machine(problem: &Problem) -> Self {
        Self { local: true, ..Self::of_cluster(problem) }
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

pub fn is_healthy(found: &[ProblemView]) -> bool {
    found.iter().all(|problem| problem.advice)
}

/// The problems as text.
pub fn for_people(found: &[ProblemView]) -> String {
    let mut text = String::new();
    if is_healthy(found) {
        text.push_str("No problems found.\n");
    }
    for problem in found {
        let severity = match problem.severity {
            Severity::Error => "ERROR",
            Severity::Warning if problem.advice => "advice",
            Severity::Warning => "warning",
        };
        let subject = match problem.member.as_str() {
            _ if problem.local => "this machine",
            "" => "cluster",
            name => name,
        };
        push_wrapped(
            &mut text,
            &format!("{severity:>7}  "),
            &format!("{subject}: {}", problem.what),
        );
        push_wrapped(&mut text, "         -> ", &problem.remedy);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_names_what_a_problem_is_about() {
        let problem = |member: &str, local, what: &str| ProblemView {
            code: String::new(),
            severity: Severity::Warning,
            advice: false,
            member: member.into(),
            local,
            what: what.into(),
            remedy: "wait".into(),
        };
        let text = for_people(&[
            problem("", true, "a"),
            problem("n1", false, "b"),
            problem("", false, "c"),
        ]);
        for expected in ["this machine: a", "n1: b", "cluster: c", "-> wait"] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
        assert_eq!(for_people(&[]), "No problems found.\n");
    }

    #[test]
    fn advice_is_shown_but_leaves_the_cluster_healthy() {
        let (kind, place, members) = ("zone".into(), "a".into(), vec!["n1".into(), "n3".into()]);
        let mut found =
            vec![ProblemView::of_cluster(&Problem::SharedPlace { kind, place, members })];
        assert!(is_healthy(&found));
        assert!(
            for_people(&found).contains("advice  cluster: the cluster would stop if the zone a")
        );
        found.push(ProblemView::of_cluster(&Problem::TwoVoters));
        assert!(!is_healthy(&found));
    }
}
