//! A member without a majority knows only its own view. It therefore says that it is cut off, and nothing else.

use std::time::Duration;

use howdah_core::cluster::history::journal::{NotifiedProblem, Severity};
use howdah_core::message::ProblemCode;
use howdah_core::report::{ClusterReport, ProblemReport};
use howdah_core::status::ClusterView;
use howdah_core::text::plain;
use howdah_core::{BootInstant, WallTime};

/// If the others have reported this member's absence before, it may only be flapping. After this time, it speaks up
/// nevertheless, because the others may have failed since.
const REPORTED_PATIENCE: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub(super) struct CutOff {
    since: BootInstant,
}

impl CutOff {
    pub fn new(since: BootInstant) -> Self {
        Self { since }
    }

    pub fn is_due(&self, view: &ClusterView<'_>, is_reported: bool) -> bool {
        let timings = view.state.settings.timings();
        // It needs this time to see which members are unreachable.
        let patience =
            timings.notify_after.max(if is_reported { REPORTED_PATIENCE } else { Duration::ZERO });
        view.now.since(self.since) >= patience
    }
}

pub(super) fn problem(report: &ClusterReport, at: WallTime) -> NotifiedProblem {
    let me = &report.answered_by;
    let voters = report.voters;
    let (code, what, remedy) = match report
        .why_apart()
        .map(|problem| ProblemReport::new(problem, None))
    {
        Some(ProblemReport { code, what, remedy, .. }) => (code, what, remedy),
        None if voters.lacks_only_a_raft_leader() => (
            ProblemCode::NoRaftLeader,
            "it has no contact with a Raft leader".to_owned(),
            "run `howdah doctor` on another member".to_owned(),
        ),
        None => (
            ProblemCode::NoMajority,
            format!("it can reach only {} of {} voters", voters.reachable, voters.total),
            format!(
                "check the network of {me}; `howdah list` on another member shows whether the others work without it"
            ),
        ),
    };
    NotifiedProblem {
        code: code.to_string(),
        member: Some(me.clone()),
        severity: Severity::Error,
        text: plain(&format!("{me} is cut off: {what}")),
        remedy: plain(&remedy),
        at,
    }
}
