//! Switches maintenance mode on or off, and waits until the leader has applied it.

use howdah_core::cluster::command::SetPause;
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unchanged, WaitingFor};
use howdah_core::progress::ProgressStep;
use howdah_core::status::ClusterView;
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
        if view.state.pause_wanted != self.paused || view.state.paused() != self.paused {
            return Ok(());
        }
        let unchanged = if self.paused { Unchanged::AlreadyPaused } else { Unchanged::NotPaused };
        Err(OperationError::NoChange(unchanged))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let Self { paused } = self;
        run.apply(SetPause { paused, at: clock::wall() }).await?;
        run.step(ProgressStep::PauseRequested);
        let waiting_for = if paused { WaitingFor::Pause } else { WaitingFor::Resume };
        let limit = run.node.timings().pause_result;
        run.wait_until(waiting_for, limit, |view| view.state.paused() == paused).await?;
        Ok(if paused { Success::Paused } else { Success::Resumed })
    }
}
