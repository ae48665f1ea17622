//! Commands over REST, with Patroni's status codes and messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::Method;
use howdah_core::cluster::operation::{OperationError, ReloadError, RestartCondition, Success};
use howdah_core::progress::Ending;
use howdah_core::status::RestartConditions;
use howdah_core::{MemberName, Rejection, WallTime};
use howdah_node::NodeHandle;
use howdah_operations::commands::reinit::Reinit;
use howdah_operations::commands::schedule;
use howdah_operations::runner::{self, Perform};
use howdah_rpc::access::Caller;
use howdah_rpc::control::schedule_request::Operation as Later;
use howdah_rpc::control::{FailoverRequest, ReloadRequest, RestartRequest, SwitchoverRequest};

use super::answer::Answer;
use super::body::Fields;
use super::{OTHER_METHODS, Rest};

/// Carries out a command, and responds when it has ended. Only `reinitialize` responds when it has
/// started.
pub(super) async fn execute(
    rest: &Rest,
    caller: &Caller,
    method: &Method,
    path: &str,
    body: &[u8],
) -> Answer {
    let node = &rest.node;
    let result = match (method.as_str(), path) {
        ("POST", "switchover") => switchover(node, caller, body).await,
        ("DELETE", "switchover") => Ok(cancel(node, caller, None).await),
        ("POST", "failover") => failover(node, caller, body).await,
        ("POST", "restart") => restart(node, caller, body).await,
        ("DELETE", "restart") => Ok(cancel(node, caller, Some(node.me.clone())).await),
        ("POST", "reload") => reload(node, caller).await,
        ("POST", "reinitialize") => reinitialize(node, caller, body).await,
        (method @ ("PATCH" | "PUT"), "config") => {
            super::config::edit(node, caller, method == "PUT", body).await
        }
        (_, path) => Err(unsupported(rest, path)),
    };
    result.unwrap_or_else(|error| error)
}

/// The response to an unknown path, or to a method that the path does not support.
fn unsupported(rest: &Rest, path: &str) -> Answer {
    if let Some((_, allowed)) = OTHER_METHODS.iter().find(|(other, _)| *other == path) {
        return Answer::not_allowed(allowed);
    }
    let known = rest.get(path, &BTreeMap::new());
    match path {
        _ if known.code == 404 => known,
        "config" => Answer::not_allowed("GET, HEAD, OPTIONS, PATCH, PUT"),
        _ => Answer::not_allowed("GET, HEAD, OPTIONS"),
    }
}

async fn ending(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    operation: impl Perform<Done = Success, Error = OperationError>,
) -> Ending {
    runner::ending(runner::start(node, caller, operation)).await
}

async fn cancel(node: &Arc<NodeHandle>, caller: &Caller, restart_of: Option<MemberName>) -> Answer {
    let what = if restart_of.is_some() { "restart" } else { "switchover" };
    let cancel = schedule::Cancel::new(&node.state(), restart_of.clone());
    match (&cancel.entry, &restart_of, &node.state().switchover) {
        (None, Some(_), _) => return Answer::message(404, "no restarts are scheduled"),
        (None, None, Some(_)) => return Answer::message(409, "the switchover is under way"),
        (None, None, None) => return Answer::message(404, "no switchover is scheduled"),
        (Some(_), ..) => {}
    }
    match ending(node, caller, cancel).await.result {
        Ok(_) => Answer::message(200, format!("scheduled {what} deleted")),
        Err(error) => Answer::message(503, error.to_string()),
    }
}

async fn add_to_schedule(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    at: WallTime,
    request: Later,
) -> Answer {
    let title = if matches!(request, Later::Restart(_)) { "Restart" } else { "Switchover" };
    let what = title.to_lowercase();
    let add = schedule::Add::new(&node.state(), at, request);
    let (code, text) = match ending(node, caller, add).await.result {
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

async fn switchover(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    body: &[u8],
) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let leader = fields.text("leader")?;
    let candidate = fields.text("candidate")?;
    let at = fields.time("scheduled_at")?;
    fields.end()?;
    let Some(leader) = leader else {
        let text = "Switchover could be performed only from a specific leader";
        return Err(Answer::message(400, text));
    };
    Ok(hand_over(node, caller, leader, candidate, at).await)
}

/// A switchover, which Patroni's clients can also request with `POST /failover`.
async fn hand_over(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    leader: String,
    candidate: Option<String>,
    at: Option<WallTime>,
) -> Answer {
    if candidate.as_ref() == Some(&leader) {
        return Answer::message(400, "Switchover target and source are the same");
    }
    let state = node.state();
    if candidate.is_none() && state.paused() {
        let text = "Switchover is possible only to a specific candidate in a paused state";
        return Answer::message(400, text);
    }
    if state.members.len() < 2 {
        let text = "switchover is not possible: cluster does not have members except leader";
        return Answer::message(412, text);
    }
    let wanted = candidate.clone().unwrap_or_default();
    let request = SwitchoverRequest { leader, candidate: wanted, ..Default::default() };
    if let Some(at) = at {
        return add_to_schedule(node, caller, at, Later::Switchover(request)).await;
    }
    leader_change(ending(node, caller, request).await, "Switchover", "switched over")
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

async fn failover(node: &Arc<NodeHandle>, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let leader = fields.text("leader")?;
    let candidate = fields.text("candidate")?;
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
        return Ok(hand_over(node, caller, leader, Some(candidate), None).await);
    }
    let request = FailoverRequest { candidate, ..FailoverRequest::default() };
    Ok(leader_change(ending(node, caller, request).await, "Failover", "failed over"))
}

async fn restart(node: &Arc<NodeHandle>, caller: &Caller, body: &[u8]) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    let at = fields.time("schedule")?;
    let role = fields.text("role")?.unwrap_or_default();
    let version = fields.text("postgres_version")?.unwrap_or_default();
    let timeout_ms = fields.milliseconds("timeout")?.unwrap_or(0);
    let only_if_pending = fields.flag("restart_pending")?;
    fields.end()?;
    match (RestartConditions { role: &role, pending: false, version_below: &version }).invalid() {
        Some(RestartCondition::UnknownRole { .. }) => {
            return Err(Answer::field(
                "role",
                &format!("{role} is not a role"),
                "write primary or replica",
            ));
        }
        Some(_) => {
            let error = format!("{version} is not a PostgreSQL version");
            return Err(Answer::field("postgres_version", &error, "for example, write 15.4"));
        }
        None => {}
    }
    let request = RestartRequest {
        member: node.me.0.clone(),
        role,
        pending: only_if_pending,
        postgres_version_below: version,
        timeout_ms,
    };
    if let Some(at) = at {
        return Ok(add_to_schedule(node, caller, at, Later::Restart(request)).await);
    }
    Ok(match ending(node, caller, request).await.result {
        Ok(_) => Answer::message(200, "restarted successfully"),
        Err(OperationError::RestartCondition(_)) => {
            Answer::message(503, "restart conditions are not satisfied")
        }
        Err(error) => Answer::message(503, error.to_string()),
    })
}

async fn reload(node: &Arc<NodeHandle>, caller: &Caller) -> Result<Answer, Answer> {
    match runner::run(node, caller, ReloadRequest { member: node.me.0.clone() }).await {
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

async fn reinitialize(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    body: &[u8],
) -> Result<Answer, Answer> {
    let mut fields = Fields::read(body)?;
    // These fields have no effect: the copy is made next to the old data, so there is nothing to
    // force, and it is always from the leader.
    fields.flag("force")?;
    fields.flag("from_leader")?;
    fields.flag("from-leader")?;
    fields.end()?;
    match node.state().held() {
        None => return Err(Answer::message(503, "Cluster has no leader, can not reinitialize")),
        Some(record) if record.holder == node.me => {
            return Err(Answer::message(503, "I am the leader, can not reinitialize"));
        }
        Some(_) => {}
    }
    match runner::run(node, caller, Reinit { member: node.me.clone(), wait: false }).await {
        Ok(_) => Ok(Answer::message(200, "reinitialize started")),
        Err(error) => Err(Answer::message(503, error.to_string())),
    }
}
