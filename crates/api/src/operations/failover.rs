//! Ends the epoch of the current leader, or changes the conditions of an open election.

use howdah_core::command::Failover;
use howdah_core::level;
use howdah_core::operation::{Check, Operation, OperationError, Step, Success};
use howdah_core::report::{ClusterView, first_unmet};
use howdah_node::clock;
use howdah_rpc::control::FailoverRequest;
use howdah_rpc::convert::named;

use super::leader_change;
use crate::runner::{Outcome, Perform, Run};

pub(super) fn checks(view: &ClusterView<'_>, request: &FailoverRequest) -> Vec<Check> {
    view.failover_checks(named(&request.candidate).as_ref(), request.allow_data_loss)
}

impl Perform for FailoverRequest {
    const LEVEL: u32 = level::V0_1_0;
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Failover {
            candidate: named(&self.candidate).map(|name| name.0),
            allow_data_loss: self.allow_data_loss,
            holder_is_stopped: self.holder_is_stopped,
        })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        first_unmet(&checks(view, self)).map_or(Ok(()), Err)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let (epoch, candidate) = (run.node.state().epoch(), named(&self.candidate));
        run.apply(Failover {
            epoch,
            candidate: candidate.clone(),
            allow_data_loss: self.allow_data_loss,
            holder_is_stopped: self.holder_is_stopped,
            at: clock::wall(),
        })
        .await?;
        run.step(Step::EpochEndRequested { epoch });
        // A leader that is unreachable cannot release its lease.
        let delay = run.node.state().settings.failover_delay.duration();
        leader_change::follow(run, epoch, candidate, run.node.timings().failover_result + delay)
            .await
    }
}
