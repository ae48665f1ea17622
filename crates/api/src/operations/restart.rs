//! Restarts PostgreSQL on one member.

use std::time::Duration;

use howdah_core::operation::{Operation, OperationError, Step, Success, WaitingFor};
use howdah_core::report::{ClusterView, MemberState, RestartConditions};

use howdah_core::{MemberName, level};
use howdah_node::Seen;
use howdah_rpc::control::RestartRequest;

use crate::runner::{Outcome, Perform, Run};

impl Perform for RestartRequest {
    const LEVEL: u32 = level::V0_1_0;
    const NEEDS_MAJORITY: bool = false;
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Restart { member: self.member.clone() })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        let unknown = || OperationError::NoSuchMember { member: self.member.clone() };
        let member = view.member_report(&self.member.as_str().into()).ok_or_else(unknown)?;
        if member.state == MemberState::Unreachable {
            return Err(OperationError::MemberUnreachable { member: member.name });
        }
        let (role, version_below) = (&self.role, &self.postgres_version_below);
        let conditions = RestartConditions { role, pending: self.pending, version_below };
        conditions.unmet(&member).map_or(Ok(()), |it| Err(OperationError::RestartCondition(it)))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let member = MemberName(self.member);
        let before = run.node.with_view(|view| view.recent_status(&member).cloned());
        let before =
            before.ok_or_else(|| OperationError::MemberUnreachable { member: member.clone() })?;
        let (started_at, failures) =
            (before.started_at.unwrap_or_default(), before.failure_count());
        run.node.request_restart(&member).await?;
        run.step(Step::RestartStarted { member: member.clone() });
        let limit = match self.timeout_ms {
            0 => run.node.state().settings.start_limit(false),
            ms => Duration::from_millis(ms),
        };
        let look = |view: &ClusterView<'_>| {
            let status = view.recent_status(&member);
            let result = status.and_then(|now| now.restart_result(started_at, failures));
            result.map_or(Seen::Nothing, Seen::Result)
        };
        run.follow(WaitingFor::Restart { member: member.clone() }, limit, look).await
    }
}
