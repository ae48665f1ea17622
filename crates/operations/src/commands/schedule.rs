//! Adds a switchover or a restart to the schedule, or cancels it.

use howdah_core::cluster::activity::schedule::{Scheduled, ScheduledPlan};
use howdah_core::cluster::command::{Schedule, Unschedule};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::status::{ClusterView, RestartConditions};
use howdah_core::{ClusterState, MemberName, Rejection, WallTime};
use howdah_node::clock;
use howdah_rpc::control::{RestartRequest, schedule_request};
use howdah_rpc::convert::named;

use crate::runner::{Outcome, Perform, Run};

/// The end of the year 9998, beyond which times cannot be displayed.
const LAST_TIME_MS: u64 = 253_370_764_800_000;

pub struct Add(Scheduled);

impl Add {
    /// A switchover that names no leader is one from the present leader.
    pub fn new(state: &ClusterState, at: WallTime, request: schedule_request::Operation) -> Self {
        let (member, plan) = match request {
            schedule_request::Operation::Switchover(request) => {
                let leader = named(&request.leader).or_else(|| Some(state.held()?.holder.clone()));
                (
                    leader.unwrap_or_default(),
                    ScheduledPlan::Switchover { candidate: named(&request.candidate) },
                )
            }
            schedule_request::Operation::Restart(request) => {
                let RestartRequest { member, role, pending, timeout_ms, .. } = request;
                let version_below = request.postgres_version_below;
                (
                    MemberName(member),
                    ScheduledPlan::Restart { role, pending, version_below, timeout_ms },
                )
            }
        };
        Self(Scheduled { at, member, plan })
    }
}

impl Perform for Add {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        let operation = self.0.operation().into();
        let at = clock::rfc3339(self.0.at);
        Some(Operation::Schedule { operation, at })
    }

    /// Refuses what could not succeed at the scheduled time either.
    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        let Self(entry) = self;
        match (&entry.plan, view.leader().cloned()) {
            _ if entry.at < clock::wall() => Err(OperationError::TimeHasPassed),
            _ if entry.at.0 > LAST_TIME_MS => Err(OperationError::InvalidRequest),
            _ if !view.state.permits(ActivityRequest::Unattended) => {
                view.state.admit(ActivityRequest::Unattended)
            }
            (ScheduledPlan::Switchover { .. }, None) => Err(OperationError::NoLeader),
            (ScheduledPlan::Switchover { .. }, Some(leader)) if leader != entry.member => {
                Err(OperationError::OtherLeader { leader })
            }
            (ScheduledPlan::Switchover { candidate }, Some(member))
                if candidate.as_ref() == Some(&member) =>
            {
                Err(OperationError::IsLeader { member })
            }
            (ScheduledPlan::Switchover { .. }, Some(_)) => Ok(()),
            (ScheduledPlan::Restart { role, pending, version_below, .. }, _) => {
                let invalid =
                    RestartConditions { role, pending: *pending, version_below }.invalid();
                invalid.map_or(Ok(()), |condition| Err(OperationError::RestartCondition(condition)))
            }
        }
    }

    async fn perform(self, run: &Run) -> Outcome {
        let at = clock::rfc3339(self.0.at);
        run.apply(Schedule(self.0)).await?;
        Ok(Success::Scheduled { at })
    }
}

pub struct Cancel {
    /// `None` if no such operation is scheduled.
    pub entry: Option<Scheduled>,
    requested: Operation,
}

impl Cancel {
    /// Cancels the scheduled restart of a member; without one, the scheduled switchover.
    pub fn new(state: &ClusterState, restart_of: Option<MemberName>) -> Self {
        let concerns = |entry: &&Scheduled| match &restart_of {
            Some(member) => !entry.is_switchover() && entry.member == *member,
            None => entry.is_switchover(),
        };
        let entry = state.schedule.iter().find(concerns).cloned();
        let requested = match restart_of {
            Some(member) => Operation::Restart { member: member.0 },
            None => Operation::Switchover { candidate: None },
        };
        Self { entry, requested }
    }
}

impl Perform for Cancel {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        let operation = self.entry.as_ref().map_or(self.requested.clone(), Scheduled::operation);
        Some(Operation::CancelScheduled(operation.into()))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let entry = self.entry.ok_or(OperationError::Rejected(Rejection::NotScheduled))?;
        run.apply(Unschedule(entry)).await?;
        Ok(Success::Cancelled)
    }
}
