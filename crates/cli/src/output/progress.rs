//! Output of the commands that change something: steps and preconditions.

use howdah_rpc::control::{Check, Progress};
use serde::Serialize;

use super::table;

/// The result of a command, for programs.
#[derive(Debug, Default, Serialize)]
pub struct OperationView {
    done: bool,
    dry_run: bool,
    leader: Option<String>,
    steps: Vec<String>,
    checks: Vec<CheckView>,
}

#[derive(Debug, Serialize)]
struct CheckView {
    name: String,
    met: bool,
    detail: String,
}

impl OperationView {
    pub fn new(dry_run: bool) -> Self {
        Self { dry_run, ..Self::default() }
    }

    pub fn add(&mut self, step: &Progress) {
        if !step.text.is_empty() {
            self.steps.push(step.text.clone());
        }
        self.checks.extend(step.checks.iter().map(|check| CheckView {
            name: check.name.clone(),
            met: check.met,
            detail: check.detail.clone(),
        }));
        if step.finished {
            self.leader = (!step.leader.is_empty()).then(|| step.leader.clone());
            // A dry run succeeds if all preconditions are met.
            let met = self.checks.iter().all(|check| check.met);
            self.done = if self.dry_run { met } else { step.done };
        }
    }

    /// Whether the command was completed or, for a dry run, could be.
    pub fn done(&self) -> bool {
        self.done
    }
}

pub fn checks(checks: &[Check]) -> String {
    let rows: Vec<Vec<String>> = checks
        .iter()
        .flat_map(|check| {
            let met = match (check.met, check.cost()) {
                (false, _) => "NOT MET",
                (true, Some(_)) => "note",
                (true, None) => "met",
            };
            let mut lines = check.detail.lines();
            let first = [met, &check.name, lines.next().unwrap_or_default()];
            [first]
                .into_iter()
                .chain(lines.map(|line| ["", "", line]))
                .map(|row| row.map(str::to_owned).into())
        })
        .collect();
    table(&["", "Precondition", "Found"], &rows, &[])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(finished: bool, done: bool, met: &[bool]) -> Progress {
        let checks = met.iter().map(|met| Check { met: *met, ..Check::default() }).collect();
        Progress { text: "x".to_owned(), finished, done, checks, ..Progress::default() }
    }

    #[test]
    fn dry_run_succeeds_if_all_preconditions_are_met() {
        for (met, done) in [(&[true, true][..], true), (&[true, false], false)] {
            let mut view = OperationView::new(true);
            view.add(&step(true, false, met));
            assert_eq!(view.done(), done, "{met:?}");
        }
    }

    #[test]
    fn interrupted_stream_is_not_done() {
        let mut view = OperationView::new(false);
        view.add(&step(false, false, &[]));
        assert!(!view.done());
        view.add(&step(true, true, &[]));
        assert!(view.done());
    }
}
