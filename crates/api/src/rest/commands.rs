//! Commands over REST, with Patroni's status codes and messages.

use axum::http::Method;
use howdah_core::operation::{Operation, OperationError, Success};
use howdah_core::{Rejection, WallTime};
use howdah_rpc::access::Caller;
use howdah_rpc::control::schedule_request::Operation as Later;
use howdah_rpc::control::{FailoverRequest, RestartRequest, SwitchoverRequest};

use super::answer::Answer;
use super::body::Fields;
use super::{OTHER_METHODS, respond_to_get};
use crate::local_commands::{LocalCommand, ReloadError};
use crate::services::audit::{self, OperationScope};
use crate::services::control::ApiState;
use crate::services::maintenance::RESTART_ROLES;
use crate::services::progress::{Ending, Progress, ProgressReceiver};
use crate::services::schedule;

/// Carries out a command, and responds when it has ended. Only `reinitialize` responds when it has
/// started.
pub(super) async fn execute(
    api: &ApiState,
    caller: &Caller,
    method: &Method,
    path: &str,
    body: &[u8],
) -> Answer {
    let result = match (method.as_str(), path) {
        ("POST", "switchover") => switchover(api, caller, body).await,
        ("DELETE", "switchover") => Ok(cancel(api, caller, None).await),
        ("POST", "failover") => failover(api, caller, body).await,
        ("POST", "restart") => restart(api, caller, body).await,
        ("DELETE", "restart") => Ok(cancel(api, caller, Some(api.me.0.clone())).await),
        ("POST", "reload") => reload(api, caller).await,
        ("POST", "reinitialize") => reinitialize(api, caller, body).await,
        (method @ ("PATCH" | "PUT"), "config") => {
            super::config::edit(api, caller, method == "PUT", body).await
        }
        (_, path) => Err(unsupported(api, path)),
    };
    result.unwrap_or_else(|error| error)
}

/// The response to an unknown path, or to a method that the path does not support.
fn unsupported(api: &ApiState, path: &str) -> Answer {
    if let Some((_, allowed)) = OTHER_METHODS.iter().find(|(other, _)| *other == path) {
        return Answer::not_allowed(allowed);
    }
    let known =
        api.with_view(|view| respond_to_get(view, path, &std::collections::BTreeMap::new()));
    match path {
        _ if known.code == 404 => known,
        "config" => Answer::not_allowed("GET, HEAD, OPTIONS, PATCH, PUT"),
        _ => Answer::not_allowed("GET, HEAD, OPTIONS"),
    }
}

/// Waits for the end of an operation, and ignores its other messages.
pub(super) async fn ending(mut progress: ProgressReceiver) -> Ending {
    while let Some(message) = progress.recv().await {
        if let Progress::Ended(ending) = message {
            return ending;
        }
    }
    Ending { result: Err(OperationError::Interrupted), leader: None }
}

async fn cancel(api: &ApiState, caller: &Caller, restart_of: Option<String>) -> Answer {
    let what = if restart_of.is_some() { "restart" } else { "switchover" };
    match (schedule::find(api, restart_of.as_deref()), &restart_of, &api.state().switchover) {
        (None, Some(_), _) => return Answer::message(404, "no restarts are scheduled"),
        (None, None, Some(_)) => return Answer::message(409, "the switchover is under way"),
        (None, None, None) => return Answer::message(404, "no switchover is scheduled"),
        (Some(_), ..) => {}
    }
    match ending(schedule::cancel(api, caller, restart_of)).await.result {
        Ok(_) => Answer::message(200, format!("scheduled {what} deleted")),
        Err(error) => Answer::message(503, error.to_string()),
    }
}

async fn add_to_schedule(api: &ApiState, caller: &Caller, at: WallTime, request: Later) -> Answer {
    let title = if matches!(request, Later::Restart(_)) { "Restart" } else { "Switchover" };
    let what = title.to_lowercase();
    let (code, text) = match ending(schedule::add(api, caller, at, request)).await.result {
        Ok(_) => (202, format!("{title} scheduled")),
        Err(OperationError::TimeHasPassed) => (422, format!("Cannot schedule {what} in the past")),
        Err(OperationError::InMaintenanceMode) => {
            (400, format!("Can't schedule {what} in the paused state"))
        }
        Err(OperationError::Rejected(Rejection::AlreadyScheduled)) => {
            (409, format!("Another {what} is already scheduled"))
        }
        Err(error @ (OperationError::Rejected(_) | OperationError::OtherLeader { .. })) => {
            (412, error.to_string())
        }
        Err(error) => (503, error.to_string()),
    };
    Answer::message(code, text)
}

async fn switchover(api: &ApiState, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let (leader, candidate) = (fields.text("leader")?, fields.text("candidate")?);
    let at = fields.time("scheduled_at")?;
    fields.end()?;
    let Some(leader) = leader else {
        let text = "Switchover could be performed only from a specific leader";
        return Err(Answer::message(400, text));
    };
    Ok(hand_over(api, caller, leader, candidate, at).await)
}

/// A switchover, which Patroni's clients can also request with `POST /failover`.
async fn hand_over(
    api: &ApiState,
    caller: &Caller,
    leader: String,
    candidate: Option<String>,
    at: Option<WallTime>,
) -> Answer {
    if candidate.as_ref() == Some(&leader) {
        return Answer::message(400, "Switchover target and source are the same");
    }
    let state = api.state();
    if candidate.is_none() && state.paused() {
        let text = "Switchover is possible only to a specific candidate in a paused state";
        return Answer::message(400, text);
    }
    if state.members.len() < 2 {
        let text = "switchover is not possible: cluster does not have members except leader";
        return Answer::message(412, text);
    }
    let wanted = candidate.clone().unwrap_or_default();
    let request = SwitchoverRequest { leader, candidate: wanted, dry_run: false };
    if let Some(at) = at {
        return add_to_schedule(api, caller, at, Later::Switchover(request)).await;
    }
    leader_change(ending(api.switchover(caller, request)).await, "Switchover", "switched over")
}

/// The response to a switchover or failover, with the messages that Patroni uses.
fn leader_change(ending: Ending, what: &str, did: &str) -> Answer {
    let impossible =
        |why: &str| Answer::message(412, format!("{} is not possible: {why}", what.to_lowercase()));
    let leader = ending.leader.unwrap_or_default();
    match ending.result {
        Ok(_) => Answer::message(200, format!("Successfully {did} to \"{leader}\"")),
        Err(OperationError::OtherWinner { leader, candidate }) => {
            let did = did[..1].to_uppercase() + &did[1..];
            Answer::message(200, format!("{did} to \"{leader}\" instead of \"{candidate}\""))
        }
        Err(OperationError::OtherLeader { .. }) => {
            Answer::message(412, "leader name does not match")
        }
        Err(OperationError::NoSuchMember { .. }) => impossible("candidate does not exists"),
        Err(
            OperationError::NoCandidate
            | OperationError::CandidateNotReady { .. }
            | OperationError::IsLeader { .. },
        ) => impossible("no good candidates have been found"),
        Err(error @ OperationError::TimedOut { .. }) => {
            Answer::message(503, format!("{what} status unknown: {error}"))
        }
        Err(error) => Answer::message(503, format!("{what} failed: {error}")),
    }
}

async fn failover(api: &ApiState, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let (leader, candidate) = (fields.text("leader")?, fields.text("candidate")?);
    let scheduled = fields.text("scheduled_at")?;
    if scheduled.is_some() {
        return Err(Answer::message(400, "Failover can't be scheduled"));
    }
    let Some(candidate) = candidate else {
        let text = "Failover could be performed only to a specific candidate";
        return Err(Answer::message(400, text));
    };
    fields.end()?;
    if let Some(leader) = leader {
        return Ok(hand_over(api, caller, leader, Some(candidate), None).await);
    }
    let request = FailoverRequest { candidate, ..FailoverRequest::default() };
    Ok(leader_change(ending(api.failover(caller, request)).await, "Failover", "failed over"))
}

async fn restart(api: &ApiState, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let at = fields.time("schedule")?;
    let role = fields.text("role")?.unwrap_or_default();
    let version = fields.text("postgres_version")?.unwrap_or_default();
    let timeout_ms = fields.milliseconds("timeout")?.unwrap_or(0);
    let only_if_pending = fields.flag("restart_pending")?;
    fields.end()?;
    if role == "standby_leader" {
        return Err(Answer::message(503, "restart conditions are not satisfied"));
    }
    if !RESTART_ROLES.contains(&role.as_str()) {
        return Err(Answer::field(
            "role",
            &format!("{role} is not a role"),
            "write primary or replica",
        ));
    }
    let number = |part: &str| part.parse::<u32>().is_ok();
    if !version.is_empty() && !version.splitn(2, '.').all(number) {
        let error = format!("{version} is not a PostgreSQL version");
        return Err(Answer::field("postgres_version", &error, "for example, write 15.4"));
    }
    let request = RestartRequest {
        member: api.me.0.clone(),
        role,
        pending: only_if_pending,
        postgres_version_below: version,
        timeout_ms,
    };
    if let Some(at) = at {
        return Ok(add_to_schedule(api, caller, at, Later::Restart(request)).await);
    }
    Ok(match ending(api.restart(caller, request)).await.result {
        Ok(_) => Answer::message(200, "restarted successfully"),
        Err(OperationError::RestartCondition(_)) => {
            Answer::message(503, "restart conditions are not satisfied")
        }
        Err(error) => Answer::message(503, error.to_string()),
    })
}

async fn reload(api: &ApiState, caller: &Caller) -> Result<Answer, Answer> {
    let operation = (Operation::Reload { member: api.me.0.clone() }, OperationScope::Member);
    let commands = api.commands.clone();
    let work = async move { commands.reload().await };
    let result =
        audit::once(api, caller, operation, work, ReloadError::summary, ReloadError::Failed);
    match result.await {
        Ok(reloaded) => Ok(Answer::message(202, format!("reload scheduled; {reloaded}"))),
        Err(error @ ReloadError::Failed(_)) => Ok(Answer::message(503, error.to_string())),
        Err(ReloadError::Invalid(error)) => {
            let hint = "correct the configuration file; nothing was changed";
            Err(Answer::error(422, &error, hint))
        }
        Err(ReloadError::Partial(error)) => {
            Err(Answer::error(422, &error, "correct the configuration, and reload it again"))
        }
    }
}

async fn reinitialize(api: &ApiState, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    // These fields have no effect: the copy is made next to the old data, so there is nothing to
    // force, and it is always from the leader.
    fields.flag("force")?;
    fields.flag("from_leader")?;
    fields.flag("from-leader")?;
    fields.end()?;
    match api.state().held() {
        None => return Err(Answer::message(503, "Cluster has no leader, can not reinitialize")),
        Some(record) if record.holder == api.me => {
            return Err(Answer::message(503, "I am the leader, can not reinitialize"));
        }
        Some(_) => {}
    }
    let member = api.me.clone();
    let operation = (Operation::Reinit { member: member.0.clone() }, OperationScope::Cluster);
    let commands = api.commands.clone();
    let work = async move {
        let accepted = commands.send(LocalCommand::Reinit).await;
        accepted.map_err(OperationError::RefusedByMember)
    };
    let summary = |result: &Result<(), OperationError>| {
        result.clone().map(|()| Success::RebuildStarted { member })
    };
    match audit::once(api, caller, operation, work, summary, |error| error).await {
        Ok(()) => Ok(Answer::message(200, "reinitialize started")),
        Err(error) => Err(Answer::message(503, error.to_string())),
    }
}
