//! The lines that the control loop writes to the log: the member's steps, and the end of each outage.

use std::time::Duration;

use howdah_core::message::StepLog;
use howdah_core::{ClusterState, Reason};
use howdah_node::clock;

use super::ControlLoop;

const MAX_AGE: Duration = Duration::from_secs(60);

/// What the log has shown so far.
pub(super) struct Logged {
    reason: Option<Reason>,
    steps: StepLog,
    /// The outages up to this index of the replicated log are not news.
    outage_index: u64,
}

impl Logged {
    pub(super) fn new(last_index_at_start: u64) -> Self {
        Self { reason: None, steps: StepLog::default(), outage_index: last_index_at_start }
    }
}

impl ControlLoop {
    pub(super) fn log_decision(&mut self) {
        let decision = self.member.decision();
        let member = &self.context.node.me;
        if self.log.reason.as_ref() != Some(&decision.reason) {
            match self.log.steps.line(&decision.reason, &decision.actions, clock::boot()) {
                Some(line) => tracing::info!(%member, "{line}"),
                None => tracing::debug!(%member, "{}", decision.reason),
            }
            self.log.reason = Some(decision.reason.clone());
        }
        for action in &decision.actions {
            tracing::debug!(%action, "action");
        }
    }

    /// Each member logs the end of an outage, so that any of the logs tells what has happened.
    pub(super) fn log_outages(&mut self, state: &ClusterState) {
        let Some(outage) = state.journal.outages.back() else { return };
        if outage.index <= self.log.outage_index {
            return;
        }
        self.log.outage_index = outage.index;
        // A member that was down, or is new, learns of outages long after their end.
        if clock::wall().since(outage.ended()) > MAX_AGE {
            return;
        }
        if outage.was_planned() {
            tracing::info!("{}: {}", outage.title(), outage.account());
        } else {
            tracing::warn!("{}: {}", outage.title(), outage.account());
        }
    }
}
