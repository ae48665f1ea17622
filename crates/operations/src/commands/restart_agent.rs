//! Replaces the agent of one member by the installed program.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::status::{ClusterView, MemberStatus};
use howdah_node::Seen;

use crate::runner::{Outcome, Perform, Run};

const LIMIT: Duration = Duration::from_secs(60);

pub(super) struct RestartAgent(pub MemberName);

impl Perform for RestartAgent {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::RestartAgent { member: self.0.0.clone() })
    }

    /// If the member is this one, the operation ends with the agent, and has no result.
    async fn perform(self, run: &Run) -> Outcome {
        let member = self.0;
        let before = run
            .node
            .with_view(|view| view.recent_status(&member).map(|status| status.facts.agent.clone()));
        match run.node.request_new_agent(&member).await {
            // The agent can end before its answer is sent. Its status shows whether it was replaced.
            Err(OperationError::MemberUnreachable { .. }) if before.is_some() => {}
            answer => answer?,
        }
        let look = |view: &ClusterView<'_>| {
            let is_new = |status: &&MemberStatus| {
                Some(&status.facts.agent) != before.as_ref() && status.has_quorum
            };
            match view
                .recent_status(&member)
                .filter(is_new)
                .and_then(|status| status.facts.agent.clone())
            {
                Some(agent) => Seen::Result(Ok(Success::AgentRestarted {
                    member: member.clone(),
                    version: agent.version,
                })),
                None => Seen::Nothing,
            }
        };
        run.follow(WaitingFor::Restart { member: member.clone() }, LIMIT, look).await
    }
}
