//! Stops PostgreSQL on one member and keeps it stopped, or lets it run again.

use howdah_core::MemberName;
use howdah_core::cluster::command::SetFence;
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unchanged, WaitingFor};
use howdah_core::progress::ProgressStep;
use howdah_core::status::{ClusterView, MemberState};
use howdah_node::clock;

use crate::runner::{Outcome, Perform, Run};

pub(crate) struct Fence {
    pub member: MemberName,
    pub fenced: bool,
}

impl Fence {
    fn has_taken_effect(&self, view: &ClusterView<'_>) -> bool {
        view.recent_status(&self.member).is_some_and(|status| match self.fenced {
            true => status.state == MemberState::Stopped && view.leader() != Some(&self.member),
            false => status.running,
        })
    }
}

impl Perform for Fence {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        let member = self.member.0.clone();
        Some(if self.fenced { Operation::Fence { member } } else { Operation::Unfence { member } })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        let state = view.state;
        let member = self.member.clone();
        if !state.members.contains_key(&member) || state.fenced.contains(&member) != self.fenced {
            return Ok(());
        }
        Err(OperationError::NoChange(match self.fenced {
            true => Unchanged::AlreadyFenced { member },
            false => Unchanged::NotFenced { member },
        }))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let member = || self.member.clone();
        let fenced = self.fenced;
        run.apply(SetFence { member: member(), fenced, at: clock::wall() }).await?;
        run.step(ProgressStep::FenceRequested { member: member(), fenced });
        let (waiting_for, success) = match fenced {
            true => (WaitingFor::Stop { member: member() }, Success::Fenced { member: member() }),
            false => {
                (WaitingFor::Start { member: member() }, Success::Unfenced { member: member() })
            }
        };
        let limit = run.node.timings().fence_result;
        run.wait_until(waiting_for, limit, |view| self.has_taken_effect(view)).await?;
        Ok(success)
    }
}
