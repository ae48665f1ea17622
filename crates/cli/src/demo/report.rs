//! The results of a tour.

use std::fmt::Write as _;
use std::time::Duration;

use howdah_core::ids::millis;
use serde::Serialize;

use crate::output::{bytes, table};

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) ttl_ms: u64,
    #[serde(rename = "held")]
    pub(crate) passed: bool,
    pub(crate) steps: Vec<StepReport>,
}

/// The result of one fault.
#[derive(Debug, Serialize)]
pub(crate) struct StepReport {
    pub(crate) step: &'static str,
    pub(crate) leader_before: String,
    pub(crate) leader_after: String,
    /// The longest time without an acknowledged write.
    pub(crate) outage_ms: u64,
    /// Time from the fault until all members were healthy again, including the former leader.
    #[serde(rename = "old_primary_back_ms")]
    pub(crate) healthy_after_ms: u64,
    pub(crate) rows_lost: u64,
    /// WAL between the first and the last lost row.
    pub(crate) bytes_lost: u64,
    /// The output of `howdah explain`.
    pub(crate) explanation: Vec<String>,
    /// Expectations that were not met.
    pub(crate) broken: Vec<String>,
}

/// The limits for a step.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expectation {
    /// Whether the leader must change or must remain; `None` if both are correct.
    pub(crate) leader_changes: Option<bool>,
    pub(crate) max_outage: Duration,
    pub(crate) max_bytes_lost: u64,
}

impl StepReport {
    /// Adds the expectations that were not met to `broken`.
    pub(crate) fn check(&mut self, expected: &Expectation) {
        let changed = self.leader_before != self.leader_after;
        match expected.leader_changes {
            Some(true) if !changed => {
                self.broken.push("no other member became the leader".to_owned())
            }
            Some(false) if changed => {
                self.broken.push("another member became the leader".to_owned())
            }
            _ => {}
        }
        let max_ms = expected.max_outage.as_millis();
        if u128::from(self.outage_ms) > max_ms {
            self.broken.push(format!("outage {} ms, at most {max_ms} expected", self.outage_ms));
        }
        let too_much = self.bytes_lost > expected.max_bytes_lost;
        if too_much || (self.rows_lost > 0 && expected.max_bytes_lost == 0) {
            self.broken.push(format!(
                "{} rows lost ({} bytes), at most {} bytes expected",
                self.rows_lost, self.bytes_lost, expected.max_bytes_lost
            ));
        }
    }

    /// The result as text, for the output after each step.
    pub(crate) fn text(&self) -> String {
        let mut text = format!(
            "  outage {}, leader {} -> {}, all members healthy again after {}, {} rows lost\n",
            seconds(self.outage_ms),
            self.leader_before,
            self.leader_after,
            seconds(self.healthy_after_ms),
            self.rows_lost
        );
        for line in &self.explanation {
            let _ = writeln!(text, "  {line}");
        }
        for broken in &self.broken {
            let _ = writeln!(text, "  NOT AS EXPECTED: {broken}");
        }
        text
    }
}

impl Report {
    pub(crate) fn new(ttl: Duration, steps: Vec<StepReport>) -> Report {
        let passed = steps.iter().all(|step| step.broken.is_empty());
        Report { ttl_ms: millis(ttl), passed, steps }
    }

    pub(crate) fn passed(&self) -> bool {
        self.passed
    }

    /// The summary at the end of the tour.
    pub(crate) fn table(&self) -> String {
        let row = |step: &StepReport| {
            vec![
                step.step.to_owned(),
                format!("{} -> {}", step.leader_before, step.leader_after),
                seconds(step.outage_ms),
                seconds(step.healthy_after_ms),
                step.rows_lost.to_string(),
                bytes(step.bytes_lost),
                if step.broken.is_empty() { "yes".to_owned() } else { step.broken.join("; ") },
            ]
        };
        let rows: Vec<Vec<String>> = self.steps.iter().map(row).collect();
        let header =
            ["Step", "Leader", "Outage", "Healthy after", "Rows lost", "Bytes", "As expected"];
        table(&header, &rows, &[2, 3, 4, 5])
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{:03} s", ms / 1000, ms % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step() -> StepReport {
        StepReport {
            step: "switchover",
            leader_before: "n1".to_owned(),
            leader_after: "n2".to_owned(),
            outage_ms: 1250,
            healthy_after_ms: 3001,
            rows_lost: 0,
            bytes_lost: 0,
            explanation: vec!["n2 has led since epoch 2".to_owned()],
            broken: Vec::new(),
        }
    }

    const STRICT: Expectation = Expectation {
        leader_changes: Some(true),
        max_outage: Duration::from_secs(2),
        max_bytes_lost: 0,
    };

    #[test]
    fn a_single_lost_row_violates_zero_loss() {
        let mut good = step();
        good.check(&STRICT);
        assert_eq!(good.broken, Vec::<String>::new());
        // `bytes_lost` is the WAL between the first and the last lost row, so it is 0 for a single row. The loss must
        // be reported nevertheless.
        let mut bad = StepReport { rows_lost: 1, ..step() };
        bad.check(&STRICT);
        assert_eq!(bad.broken.len(), 1);
        let lenient = Expectation { max_bytes_lost: 1024, ..STRICT };
        let mut within = StepReport { rows_lost: 3, bytes_lost: 1024, ..step() };
        within.check(&lenient);
        assert!(within.broken.is_empty());
        let mut beyond = StepReport { rows_lost: 3, bytes_lost: 1025, ..step() };
        beyond.check(&lenient);
        assert_eq!(beyond.broken.len(), 1);
    }

    #[test]
    fn outage_and_leader_are_checked() {
        let mut slow = StepReport { outage_ms: 2001, ..step() };
        slow.check(&STRICT);
        assert_eq!(slow.broken.len(), 1);
        let mut stayed = StepReport { leader_after: "n1".to_owned(), ..step() };
        stayed.check(&STRICT);
        assert_eq!(stayed.broken, ["no other member became the leader"]);
        let mut moved = step();
        moved.check(&Expectation { leader_changes: Some(false), ..STRICT });
        assert_eq!(moved.broken, ["another member became the leader"]);
    }

    #[test]
    fn table_has_one_row_per_step() {
        let report = Report::new(Duration::from_secs(5), vec![step()]);
        assert!(report.passed());
        let text = report.table();
        assert!(text.contains("switchover  n1 -> n2  1.250 s        3.001 s"), "{text}");
        let mut broken = step();
        broken.broken.push("x".to_owned());
        assert!(!Report::new(Duration::from_secs(5), vec![broken]).passed());
    }
}
