//! Scheduled switchovers and restarts: the requests, and the task that carries them out.

use std::time::Duration;

use howdah_core::format1::TYPED_FACTS;
use howdah_core::operation::{
    Operation, OperationError, RestartCondition, Success, postgres_version_number,
};
use howdah_core::schedule::{MAX_DELAY_MS, Plan, Scheduled};
use howdah_core::{Command, MemberName, Rejection, WallTime};
use howdah_rpc::access::{AuthMethod, Caller, Principal, Subject};
use howdah_rpc::control::{self, RestartRequest, SwitchoverRequest, schedule_request};

use super::audit::{self, OperationScope};
use super::control::ApiState;
use super::maintenance::RESTART_ROLES;
use super::operations::apply;
use super::progress::{ProgressReceiver, ProgressSender};
use crate::clock;

/// The clock is read at least this often while something is scheduled, because it can be set.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The end of the year 9998, beyond which times cannot be displayed.
const LAST_TIME_MS: u64 = 253_370_764_800_000;

type Outcome = Result<Success, OperationError>;

pub(crate) fn shown(entry: &Scheduled) -> control::ScheduledOperation {
    let (operation, candidate) = match &entry.plan {
        Plan::Switchover { candidate } => ("switchover", candidate.clone().unwrap_or_default().0),
        Plan::Restart { .. } => ("restart", String::new()),
    };
    let (at_ms, member) = (entry.at.0, entry.member.0.clone());
    control::ScheduledOperation { operation: operation.to_owned(), at_ms, member, candidate }
}

/// Adds an operation to the schedule.
pub(crate) fn add(
    api: &ApiState,
    caller: &Caller,
    at: WallTime,
    request: schedule_request::Operation,
) -> ProgressReceiver {
    let (member, plan) = match request {
        schedule_request::Operation::Switchover(SwitchoverRequest {
            leader, candidate, ..
        }) => {
            let present = api.state().held().map(|record| record.holder.0.clone());
            let candidate = (!candidate.is_empty()).then_some(MemberName(candidate));
            let leader = Some(leader).filter(|name| !name.is_empty()).or(present);
            (leader.unwrap_or_default(), Plan::Switchover { candidate })
        }
        schedule_request::Operation::Restart(request) => {
            let RestartRequest { member, role, pending, timeout_ms, .. } = request;
            let version_below = request.postgres_version_below;
            (member, Plan::Restart { role, pending, version_below, timeout_ms })
        }
    };
    let (entry, at) = (Scheduled { at, member: MemberName(member), plan }, clock::rfc3339(at.0));
    let operation = Operation::Schedule { operation: entry.operation().into(), at: at.clone() };
    audited(api, caller, operation, |api| async move {
        check(&api, &entry)?;
        apply(&api, Command::Schedule(entry)).await.map(|()| Success::Scheduled { at })
    })
}

/// Refuses what could not succeed at the scheduled time either.
fn check(api: &ApiState, entry: &Scheduled) -> Result<(), OperationError> {
    let state = api.state();
    let leader = state.held().map(|record| record.holder.clone());
    let invalid = |condition| Err(OperationError::RestartCondition(condition));
    match (&entry.plan, leader) {
        _ if state.feature_level < TYPED_FACTS => Err(OperationError::MembersTooOld),
        _ if entry.at < clock::wall() => Err(OperationError::TimeHasPassed),
        _ if entry.at.0 > LAST_TIME_MS => Err(OperationError::InvalidRequest),
        _ if state.pause_wanted => Err(OperationError::InMaintenanceMode),
        (Plan::Switchover { .. }, None) => Err(OperationError::NoLeader),
        (Plan::Switchover { .. }, Some(leader)) if leader != entry.member => {
            Err(OperationError::OtherLeader { leader })
        }
        (Plan::Switchover { candidate }, Some(member)) if candidate.as_ref() == Some(&member) => {
            Err(OperationError::IsLeader { member })
        }
        (Plan::Restart { role, .. }, _) if !RESTART_ROLES.contains(&role.as_str()) => {
            invalid(RestartCondition::UnknownRole { role: role.clone() })
        }
        (Plan::Restart { version_below: version, .. }, _)
            if !version.is_empty() && postgres_version_number(version).is_none() =>
        {
            invalid(RestartCondition::InvalidVersion { version: version.clone() })
        }
        _ => Ok(()),
    }
}

/// The scheduled restart of a member; without one, the scheduled switchover.
pub(crate) fn find(api: &ApiState, restart_of: Option<&str>) -> Option<Scheduled> {
    let concerns = |entry: &&Scheduled| match restart_of {
        Some(member) => !entry.is_switchover() && entry.member.0 == member,
        None => entry.is_switchover(),
    };
    api.state().schedule.iter().find(concerns).cloned()
}

/// Cancels what [`find`] returns.
pub(crate) fn cancel(
    api: &ApiState,
    caller: &Caller,
    restart_of: Option<String>,
) -> ProgressReceiver {
    let entry = find(api, restart_of.as_deref());
    let asked = match restart_of {
        Some(member) => Operation::Restart { member },
        None => Operation::Switchover { candidate: None },
    };
    let operation = entry.as_ref().map_or(asked, Scheduled::operation);
    audited(api, caller, Operation::CancelScheduled(operation.into()), |api| async move {
        let entry = entry.ok_or(OperationError::Rejected(Rejection::NotScheduled))?;
        apply(&api, Command::Unschedule(entry)).await.map(|()| Success::Cancelled)
    })
}

fn audited<W: Future<Output = Outcome> + Send + 'static>(
    api: &ApiState,
    caller: &Caller,
    operation: Operation,
    work: impl FnOnce(ApiState) -> W + Send + 'static,
) -> ProgressReceiver {
    let own = api.clone();
    audit::streamed(
        api,
        caller,
        (operation, OperationScope::Cluster),
        |to: ProgressSender| async move {
            to.end(&own, work(own.clone()).await).await;
        },
    )
}

/// Carries out the operations that are due. Runs until the agent ends.
pub(crate) async fn run(api: ApiState) {
    let mut applied = api.node.applied();
    loop {
        let waiting = applied.wait_for(|it| !it.state.schedule.is_empty()).await;
        let Ok(schedule) = waiting.map(|it| it.state.schedule.clone()) else { return };
        let Some(entry) = schedule.into_iter().min_by_key(|it| it.due_for(&api.me)) else {
            continue;
        };
        let left_ms = entry.due_for(&api.me).0.saturating_sub(clock::wall().0);
        if left_ms > 0 {
            tokio::time::sleep(Duration::from_millis(left_ms).min(CHECK_INTERVAL)).await;
        } else if apply(&api, Command::Unschedule(entry.clone())).await.is_ok() {
            // The audit log records the result.
            let mut progress = begin(&api, entry);
            while progress.recv().await.is_some() {}
        } else {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

fn begin(api: &ApiState, entry: Scheduled) -> ProgressReceiver {
    let (role, name) = (howdah_pki::Role::Member, api.me.0.clone());
    let principal = Principal::Authenticated(Subject { role, name, by: AuthMethod::Schedule });
    let caller = &Caller { principal, from: None };
    let is_late = clock::wall().0.saturating_sub(entry.at.0) > MAX_DELAY_MS;
    let obstacle = is_late.then_some(OperationError::TimeHasPassed);
    let obstacle =
        obstacle.or(api.state().pause_wanted.then_some(OperationError::InMaintenanceMode));
    if let Some(error) = obstacle {
        return audited(api, caller, entry.operation(), |_| async { Err(error) });
    }
    let member = entry.member.0;
    match entry.plan {
        Plan::Switchover { candidate } => {
            let candidate = candidate.unwrap_or_default().0;
            api.switchover(caller, SwitchoverRequest { leader: member, candidate, dry_run: false })
        }
        Plan::Restart { role, pending, version_below: postgres_version_below, timeout_ms } => api
            .restart(
                caller,
                RestartRequest { member, role, pending, postgres_version_below, timeout_ms },
            ),
    }
}
