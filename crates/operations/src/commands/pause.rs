//! Switches maintenance mode on or off, and waits until the leader has applied it. Switching it off also opens a cluster that
//! a restore has kept closed.

use howdah_core::cluster::command::SetPause;
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unchanged, WaitingFor};
use howdah_core::progress::ProgressStep;
use howdah_core::status::{ClusterView, Problem, Reported};
use howdah_node::clock;

use crate::runner::{Outcome, Perform, Run};

pub struct Pause {
    pub paused: bool,
}

impl Perform for Pause {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(if self.paused { Operation::Pause } else { Operation::Resume })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        let opens = !self.paused && view.state.backups.is_closed;
        if opens || view.state.pause_wanted != self.paused || view.state.paused() != self.paused {
            return Ok(());
        }
        let unchanged = if self.paused { Unchanged::AlreadyPaused } else { Unchanged::NotPaused };
        Err(OperationError::NoChange(unchanged))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let Self { paused } = self;
        let before = run.node.state();
        let opens = !paused && before.backups.is_closed;
        run.apply(SetPause { paused, at: clock::wall() }).await?;
        if !opens || before.paused() {
            run.step(ProgressStep::PauseRequested);
        }
        let waiting_for = if paused { WaitingFor::Pause } else { WaitingFor::Resume };
        let limit = run.node.timings().pause_result;
        let is_done = |view: &ClusterView<'_>| {
            view.state.paused() == paused && !(opens && leader_is_closed(view))
        };
        run.wait_until(waiting_for, limit, is_done).await?;
        Ok(match (paused, opens) {
            (true, _) => Success::Paused,
            (false, true) => Success::ClientsAdmitted,
            (false, false) => Success::Resumed,
        })
    }
}

fn leader_is_closed(view: &ClusterView<'_>) -> bool {
    let status = view.leader().and_then(|leader| view.recent_status(leader));
    status.is_some_and(|status| {
        status.problems.contains(&Reported::Known(Problem::ClosedAfterRestore))
    })
}
