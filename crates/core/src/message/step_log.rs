//! Chooses the decisions of a member that its log shows: one line for each step, and none twice.

use std::time::Duration;

use crate::ids::BootInstant;
use crate::member::action::Action;
use crate::member::reason::Reason;

/// A job that begins within this time after a step is that step. The same step after this time is a new one.
const SAME_STEP: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub struct StepLog {
    /// The last line that said what the member is, or waits for.
    state: String,
    /// The last line that said what it does.
    step: Option<(String, BootInstant)>,
}

impl StepLog {
    /// The line for a decision whose reason has changed, unless it would tell an operator nothing new.
    pub fn line(
        &mut self,
        reason: &Reason,
        actions: &[Action],
        now: BootInstant,
    ) -> Option<String> {
        // The server has started or ended, so each of the earlier lines can be news again.
        if *reason == Reason::Probing {
            *self = Self::default();
        }
        if is_bookkeeping(reason) {
            return None;
        }
        let text = reason.to_string();
        let step = self.step.as_ref().filter(|(_, at)| now.since(*at) < SAME_STEP);
        let is_job = matches!(reason, Reason::Busy(_));
        if text == self.state || step.is_some_and(|(last, _)| is_job || *last == text) {
            return None;
        }
        if is_job || actions.iter().any(|action| !matches!(action, Action::Renew { .. })) {
            self.step = Some((text.clone(), now));
        } else {
            self.state.clone_from(&text);
        }
        Some(text)
    }
}

/// These steps normally take milliseconds. If one lasts, `howdah list -e` shows it.
fn is_bookkeeping(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::Probing
            | Reason::BootstrapRequested
            | Reason::AwaitsRenewal(_)
            | Reason::InvalidatesSyncProposals
            | Reason::RecordsElectionQuorum(_)
            | Reason::PassesBarrier(_)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::activity::job::Job;
    use crate::ids::Epoch;

    #[test]
    fn each_step_has_one_line() {
        let streams = || (Reason::Streams("n1".into()), Vec::new());
        let admits = vec![Action::AdmitClients { epoch: Epoch(1) }];
        let decisions = [
            (Reason::Busy(Job::Start), Vec::new()),
            streams(),
            (Reason::AdmitsClients, admits),
            (Reason::Busy(Job::AdmitClients), Vec::new()),
            streams(),
            (Reason::AwaitsStream("n1".into()), Vec::new()),
            streams(),
            (Reason::Probing, Vec::new()),
            streams(),
        ];
        let mut log = StepLog::default();
        let lines = decisions
            .iter()
            .filter_map(|(reason, actions)| log.line(reason, actions, BootInstant(0)));
        assert_eq!(
            lines.collect::<Vec<_>>(),
            [
                "starting PostgreSQL as a standby",
                "streaming from the leader n1",
                "admitting clients",
                "waiting for WAL from the leader n1",
                "streaming from the leader n1",
                "streaming from the leader n1",
            ]
        );
    }
}
