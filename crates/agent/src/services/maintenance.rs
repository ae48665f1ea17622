//! Operations on one member (reinit, restart, reload, fence) and maintenance mode. As in
//! [`super::operations`], each request has a task that follows the work of the members' control
//! loops.

use std::time::Duration;

use howdah_core::operation::{
    CopyProgress, LocalRefusal, OperationError, Reloaded, RestartCondition, Step, Success,
    Unchanged, WaitingFor, postgres_version_number,
};
use howdah_core::view::Job;
use howdah_core::{Command, Member, MemberName, Reason};
use howdah_rpc::control::{ReinitRequest, ReloadResponse, RestartRequest};
use howdah_rpc::error_reason::ErrorReason;
use howdah_rpc::peer;
use howdah_rpc::peer::peer_client::PeerClient;
use tonic::Status;
use tonic::transport::Channel;

use super::control::ApiState;
use super::operations::apply;
use super::progress::ProgressSender;
use crate::clock;
use crate::local_commands::{LocalCommand, ReloadError};
use crate::status_facts::{failing_job, reason_of};

/// After this number of failed starts, a restart is reported as failed. The member continues to try.
const FAILED_STARTS: u32 = 3;

/// The roles that a restart can have as its condition.
pub(crate) const RESTART_ROLES: [&str; 7] =
    ["", "any", "primary", "master", "leader", "replica", "standby"];

type Outcome = Result<Success, OperationError>;

/// Replaces the data of one standby.
pub(crate) async fn reinit(api: ApiState, request: ReinitRequest, to: ProgressSender) {
    let result = run_reinit(&api, &request.member, &to).await;
    to.end(&api, result).await;
}

async fn run_reinit(api: &ApiState, member: &str, to: &ProgressSender) -> Outcome {
    let (name, target) = find_member(api, member)?;
    let state = api.state();
    match state.held() {
        None => return Err(OperationError::NoLeader),
        Some(record) if record.holder == name => {
            return Err(OperationError::IsLeader { member: name });
        }
        Some(_) => {}
    }
    let old_data_id =
        api.with_view(|cluster| cluster.status_of(&name).map_or(0, |(status, _)| status.data_id));
    request_reinit(api, &name, &target.control_address).await?;
    to.step(Step::RebuildStarted { member: name.clone() }).await;
    follow_reinit(api, name, old_data_id, to).await
}

async fn request_reinit(
    api: &ApiState,
    name: &MemberName,
    address: &str,
) -> Result<(), OperationError> {
    if *name == api.me {
        return api
            .commands
            .send(LocalCommand::Reinit)
            .await
            .map_err(OperationError::RefusedByMember);
    }
    let (scope, member) = (api.state().scope.clone(), name.0.clone());
    let request = peer::ReinitRequest { scope, member };
    let mut client = peer_client(api, name, address)?;
    let answer = response(api, name, client.reinit(request)).await?;
    if answer.accepted { Ok(()) } else { Err(refusal(&answer.refusal)) }
}

/// Decodes why a member refused a command. Version 0.1.0 sends only a text, which is ignored.
fn refusal(json: &[u8]) -> OperationError {
    let reason = serde_json::from_slice(json).unwrap_or(LocalRefusal::Unspecified);
    OperationError::RefusedByMember(reason)
}

/// Reports the progress until the member streams with new data. Fails if the member reports no progress for two
/// minutes.
async fn follow_reinit(
    api: &ApiState,
    name: MemberName,
    old_data_id: u64,
    to: &ProgressSender,
) -> Outcome {
    let limit = Duration::from_secs(120);
    let mut changes = api.changes();
    let (mut last_step, mut deadline) = (None, tokio::time::Instant::now() + limit);
    let (mut has_begun, mut failure) = (false, None);
    loop {
        let status =
            api.with_view(|cluster| cluster.status_of(&name).map(|(status, _)| status.clone()));
        if let Some(status) = status {
            let progress =
                CopyProgress { percent: status.progress_percent, bytes: status.progress_bytes };
            let step = Step::MemberProgress {
                member: name.clone(),
                state: status.state.clone(),
                progress: status.in_progress.then_some(progress),
            };
            if last_step.as_ref() != Some(&step) {
                to.step(step.clone()).await;
                (last_step, deadline) = (Some(step), tokio::time::Instant::now() + limit);
            }
            let gets_wal = status.streaming_epoch != 0
                || reason_of(&status) == Some(Reason::RestoresFromArchive);
            if status.data_id != old_data_id && gets_wal {
                return Ok(Success::Rebuilt { member: name });
            }
            if let Some((Job::Clone, _, cause)) = failing_job(&status).filter(|_| has_begun) {
                failure = Some(cause);
            }
            has_begun |= status.in_progress;
            // The member has given up, and continues with its old data if it has any.
            let gave_up =
                status.running || matches!(reason_of(&status), Some(Reason::CopiesDoNotHelp(_)));
            if let Some(cause) = failure.take_if(|_| gave_up && status.data_id == old_data_id) {
                return Err(OperationError::JobFailed { member: name, job: Job::Clone, cause });
            }
        }
        // If the client has disconnected, nothing receives this error.
        if !changes.next(deadline).await || to.is_closed() {
            let waiting_for = WaitingFor::Status { member: name };
            return Err(OperationError::TimedOut { waiting_for, seconds: limit.as_secs() });
        }
    }
}

fn unreachable(name: &MemberName) -> OperationError {
    OperationError::MemberUnreachable { member: name.clone() }
}

fn peer_client(
    api: &ApiState,
    name: &MemberName,
    address: &str,
) -> Result<PeerClient<Channel>, OperationError> {
    let channel = api.node.channel(address).map_err(|why| {
        tracing::warn!(member = %name, %why, "cannot connect to the member");
        unreachable(name)
    })?;
    Ok(PeerClient::new(channel))
}

/// Waits for a member's response, at most for `ttl`.
async fn response<T>(
    api: &ApiState,
    name: &MemberName,
    request: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, OperationError> {
    match tokio::time::timeout(api.ttl(), request).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(why)) => {
            tracing::warn!(member = %name, why = why.message(), "a request to the member failed");
            Err(unreachable(name))
        }
        Err(_) => Err(unreachable(name)),
    }
}

fn find_member(api: &ApiState, name: &str) -> Result<(MemberName, Member), OperationError> {
    let found = api.state().members.get(&MemberName::from(name)).cloned();
    let member = found.ok_or_else(|| OperationError::NoSuchMember { member: name.to_owned() })?;
    Ok((MemberName::from(name), member))
}

/// Reloads the configuration of one member.
///
/// # Errors
/// `Invalid` if the configuration has errors, or if PostgreSQL could not reload its part. `Partial`
/// if PostgreSQL refuses some of it. `Failed` if the member does not exist, does not respond, or
/// refuses the request. A member that did not respond may have reloaded its configuration.
pub(crate) async fn reload(api: ApiState, member: String) -> Result<Reloaded, ReloadError> {
    let (name, target) = find_member(&api, &member).map_err(ReloadError::Failed)?;
    if name == api.me {
        return api.commands.reload().await;
    }
    let scope = api.state().scope.clone();
    let request = peer::ReloadRequest { scope, member };
    let mut client =
        peer_client(&api, &name, &target.control_address).map_err(ReloadError::Failed)?;
    let answer =
        response(&api, &name, client.reload(request)).await.map_err(ReloadError::Failed)?;
    if !answer.refusal.is_empty() {
        return Err(ReloadError::Failed(refusal(&answer.refusal)));
    }
    if answer.partial {
        return Err(ReloadError::Partial(answer.reason));
    }
    if !answer.reason.is_empty() {
        return Err(ReloadError::Invalid(answer.reason));
    }
    Ok(Reloaded {
        applied: answer.applied,
        needs_restart: answer.needs_restart,
        needs_howdah_restart: answer.needs_howdah_restart,
        ignored: answer.ignored,
    })
}

pub(super) fn reload_response(reloaded: Reloaded) -> ReloadResponse {
    ReloadResponse {
        applied: reloaded.applied,
        needs_restart: reloaded.needs_restart,
        needs_howdah_restart: reloaded.needs_howdah_restart,
        ignored: reloaded.ignored,
    }
}

pub(super) fn reload_status(error: &ReloadError) -> Status {
    let reason = match error {
        ReloadError::Failed(OperationError::NoSuchMember { .. }) => ErrorReason::NoSuchMember,
        ReloadError::Failed(OperationError::RefusedByMember(_)) => ErrorReason::Refused,
        ReloadError::Invalid(_) | ReloadError::Partial(_) => ErrorReason::WrongConfiguration,
        ReloadError::Failed(_) => ErrorReason::Unreachable,
    };
    reason.status(error.to_string())
}

/// The member's last status, if it is recent.
fn recent(api: &ApiState, name: &MemberName) -> Option<peer::Status> {
    api.with_view(|cluster| {
        let (status, age) = cluster.status_of(name)?;
        cluster.is_recent(age).then(|| status.clone())
    })
}

/// Returns the first condition of the request that the member does not meet.
fn unmet_condition(
    api: &ApiState,
    request: &RestartRequest,
    status: &peer::Status,
) -> Option<RestartCondition> {
    let leads =
        api.with_view(|cluster| cluster.leader().is_some_and(|name| name.0 == request.member));
    match request.role.as_str() {
        "" | "any" => {}
        "primary" | "leader" | "master" if leads => {}
        "replica" | "standby" if !leads => {}
        expected @ ("primary" | "leader" | "master" | "replica" | "standby") => {
            return Some(RestartCondition::OtherRole { expected: expected.to_owned() });
        }
        role => return Some(RestartCondition::UnknownRole { role: role.to_owned() }),
    }
    if request.pending && status.pending_restart.is_empty() {
        return Some(RestartCondition::NoParameterPending);
    }
    if request.postgres_version_below.is_empty() {
        return None;
    }
    let Some(bound) = postgres_version_number(&request.postgres_version_below) else {
        let version = request.postgres_version_below.clone();
        return Some(RestartCondition::InvalidVersion { version });
    };
    let installed = status.server_version;
    (installed >= bound).then_some(RestartCondition::Version { installed })
}

/// Restarts PostgreSQL on one member.
pub(crate) async fn restart(api: ApiState, request: RestartRequest, to: ProgressSender) {
    let result = run_restart(&api, &request, &to).await;
    to.end(&api, result).await;
}

async fn run_restart(api: &ApiState, request: &RestartRequest, to: &ProgressSender) -> Outcome {
    let (name, target) = find_member(api, &request.member)?;
    let before = recent(api, &name).ok_or_else(|| unreachable(&name))?;
    if let Some(condition) = unmet_condition(api, request, &before) {
        return Err(OperationError::RestartCondition(condition));
    }
    if name == api.me {
        let accepted = api.commands.send(LocalCommand::Restart).await;
        accepted.map_err(OperationError::RefusedByMember)?;
    } else {
        request_restart(api, &name, &target.control_address).await?;
    }
    to.step(Step::RestartStarted { member: name.clone() }).await;
    let limit = match request.timeout_ms {
        0 => api.state().settings.start_limit(false),
        ms => Duration::from_millis(ms),
    };
    let last_start = before.postmaster_start_ms;
    let earlier_failures = failing_job(&before).map_or(0, |(_, count, _)| count);
    let result = |api: &ApiState| {
        let now = recent(api, &name)?;
        if now.running && now.postmaster_start_ms > last_start && now.open_for_clients {
            return Some(Ok(()));
        }
        let (job, count, cause) = failing_job(&now)?;
        let has_failed = matches!(job, Job::Start | Job::StartInPlace)
            && count >= earlier_failures + FAILED_STARTS;
        has_failed.then(|| Err(OperationError::JobFailed { member: name.clone(), job, cause }))
    };
    let waiting_for = WaitingFor::Restart { member: name.clone() };
    wait_until(api, limit, waiting_for, |api| result(api).is_some()).await?;
    result(api).transpose()?;
    Ok(Success::Restarted { member: name })
}

async fn request_restart(
    api: &ApiState,
    name: &MemberName,
    address: &str,
) -> Result<(), OperationError> {
    let (scope, member) = (api.state().scope.clone(), name.0.clone());
    let request = peer::RestartRequest { scope, member };
    let mut client = peer_client(api, name, address)?;
    let answer = response(api, name, client.restart(request)).await?;
    if answer.accepted { Ok(()) } else { Err(refusal(&answer.refusal)) }
}

/// Waits until `reached` returns true, at most for `limit`.
pub(super) async fn wait_until(
    api: &ApiState,
    limit: Duration,
    waiting_for: WaitingFor,
    reached: impl Fn(&ApiState) -> bool,
) -> Result<(), OperationError> {
    let deadline = tokio::time::Instant::now() + limit;
    let mut changes = api.changes();
    while !reached(api) {
        if !changes.next(deadline).await && !reached(api) {
            return Err(OperationError::TimedOut { waiting_for, seconds: limit.as_secs() });
        }
    }
    Ok(())
}

/// Switches maintenance mode on or off, and waits until the leader has applied it.
pub(crate) async fn set_pause(api: ApiState, paused: bool, to: ProgressSender) {
    let result = run_set_pause(&api, paused, &to).await;
    to.end(&api, result).await;
}

async fn run_set_pause(api: &ApiState, paused: bool, to: &ProgressSender) -> Outcome {
    let state = api.state();
    if state.pause_wanted == paused && state.paused() == paused {
        let unchanged = if paused { Unchanged::AlreadyPaused } else { Unchanged::NotPaused };
        return Err(OperationError::NoChange(unchanged));
    }
    apply(api, Command::SetPause { paused, at: clock::wall() }).await?;
    to.step(Step::PauseRequested).await;
    let waiting_for = if paused { WaitingFor::Pause } else { WaitingFor::Resume };
    let reached = |api: &ApiState| api.state().paused() == paused;
    wait_until(api, api.ttl() * 4, waiting_for, reached).await?;
    Ok(if paused { Success::Paused } else { Success::Resumed })
}

/// Stops PostgreSQL on one member and keeps it stopped, or lets it run again.
pub(crate) async fn set_fence(api: ApiState, member: String, fenced: bool, to: ProgressSender) {
    let result = run_set_fence(&api, &member, fenced, &to).await;
    to.end(&api, result).await;
}

async fn run_set_fence(api: &ApiState, member: &str, fenced: bool, to: &ProgressSender) -> Outcome {
    let name = MemberName::from(member);
    let state = api.state();
    if state.members.contains_key(&name) && state.fenced.contains(&name) == fenced {
        return Err(OperationError::NoChange(if fenced {
            Unchanged::AlreadyFenced { member: name }
        } else {
            Unchanged::NotFenced { member: name }
        }));
    }
    apply(api, Command::SetFence { member: name.clone(), fenced, at: clock::wall() }).await?;
    to.step(Step::FenceRequested { member: name.clone(), fenced }).await;
    let reached = |api: &ApiState| {
        let leads = api.with_view(|cluster| cluster.leader() == Some(&name));
        let status = recent(api, &name);
        status
            .is_some_and(|now| if fenced { now.state == "stopped" && !leads } else { now.running })
    };
    let member = name.clone();
    let waiting_for =
        if fenced { WaitingFor::Stop { member } } else { WaitingFor::Start { member } };
    wait_until(api, api.ttl() * 14, waiting_for, reached).await?;
    let member = name.clone();
    Ok(if fenced { Success::Fenced { member } } else { Success::Unfenced { member } })
}
