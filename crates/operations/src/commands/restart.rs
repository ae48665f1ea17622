//! Restarts PostgreSQL on one member.

use std::time::Duration;

use howdah_core::cluster::history::incident::Incident;
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::progress::ProgressStep;
use howdah_core::status::{ClusterView, MemberState, RestartConditions};
use howdah_core::{Event, EventDetail, MemberName};
use howdah_node::Seen;
use howdah_rpc::control::RestartRequest;

use super::leader_change::EventReporter;
use crate::runner::{Outcome, Perform, Run};

impl Perform for RestartRequest {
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
        let role = &self.role;
        let version_below = &self.postgres_version_below;
        let conditions = RestartConditions { role, pending: self.pending, version_below };
        conditions
            .unmet(&member)
            .map_or(Ok(()), |condition| Err(OperationError::RestartCondition(condition)))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let member = MemberName(self.member);
        let before = run.node.with_view(|view| view.recent_status(&member).cloned());
        let before =
            before.ok_or_else(|| OperationError::MemberUnreachable { member: member.clone() })?;
        let started_at = before.started_at.unwrap_or_default();
        let failures = before.failure_count();
        let mut events = EventReporter::new(run);
        run.node.request_restart(&member).await?;
        run.step(ProgressStep::RestartStarted { member: member.clone() });
        let limit = match self.timeout_ms {
            0 => run.node.state().settings.start_limit(false),
            ms => Duration::from_millis(ms),
        };
        // The operator must learn if the restart was a kill, or has become a failover.
        let is_surprise = |event: &Event| match &event.detail {
            EventDetail::Incident(Incident::Killed(_)) => event.member == member,
            other => matches!(other, EventDetail::LeaderElected { .. }),
        };
        let look = |view: &ClusterView<'_>| {
            events.report_if(view, is_surprise);
            let status = view.recent_status(&member);
            let result = status.and_then(|now| now.restart_result(started_at, failures));
            result.map_or(Seen::Nothing, Seen::Result)
        };
        let waiting_for = WaitingFor::Restart { member: member.clone() };
        if self.timeout_ms == 0 {
            return run.follow(waiting_for, limit, look).await;
        }
        // The operator's limit also applies to a restart that makes progress.
        let timed_out = OperationError::TimedOut { waiting_for, seconds: limit.as_secs() };
        run.node.follow(limit, look).await.unwrap_or(Err(timed_out))
    }
}
