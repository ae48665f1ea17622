//! Proposes commands for the replicated log. The leader appends them; all other nodes forward them to it.
//!
//! A command is sent again only if it is certainly not in the log. If this is uncertain, the result is `Unknown`, and
//! the caller must look for the command's effect in the applied state.

use std::time::Duration;

use howdah_core::cluster::command::MembersTooOld;
use howdah_core::options::raft::MAX_COMMAND_BYTES;
use howdah_core::{Command, Outcome};
use openraft::error::{ClientWriteError, RaftError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::Code;

use crate::discarded;
use crate::node::NodeCore;
use crate::store::Applied;
use crate::types::{Logged, Reply};

/// Pause before a command is sent again if no leader accepted it.
const PAUSE: Duration = Duration::from_millis(20);

/// A command that has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proposed {
    /// Index in the log.
    pub index: u64,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command may have been applied, or may still be applied later.
    #[error("it is not known whether the command was applied: {0}")]
    Unknown(UnknownCause),
    /// No leader accepted the command. It is not in the log.
    #[error("no Raft leader accepted the command within {} ms", .0.as_millis())]
    NotReady(Duration),
    /// The command is not in the log.
    #[error("the command was refused: {0}")]
    Refused(String),
    /// The command is not in the log.
    #[error("the command was refused: {0}")]
    MembersTooOld(#[from] MembersTooOld),
}

/// Why it is not known whether a command was applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum UnknownCause {
    #[error("it was not applied in time")]
    NotAppliedInTime,
    #[error("its log entry contains no command")]
    NoCommand,
    #[error("no response in time")]
    NoResponse,
    /// What the Raft library or the connection reported, word for word.
    #[error("{0}")]
    #[serde(untagged)]
    Diagnostic(String),
}

/// A node's response to a forwarded command. Nodes exchange it as JSON, so the names must not change.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ProposeAnswer {
    /// The command was applied.
    Done { index: u64, outcome: Outcome },
    /// The command is not in the log, because this node is not the leader, is handing over, has lost its quorum, or was
    /// replaced before it could commit the command.
    NotLeader,
    /// See [`ProposeError::Unknown`].
    Unknown(UnknownCause),
}

/// Appends a command to the log if this node is the leader, and waits until it is applied.
pub(crate) async fn propose_here(
    core: &NodeCore,
    logged: Logged,
    limit: Duration,
) -> ProposeAnswer {
    let written = tokio::time::timeout(limit, write(core, logged)).await;
    written.unwrap_or(ProposeAnswer::Unknown(UnknownCause::NotAppliedInTime))
}

async fn write(core: &NodeCore, logged: Logged) -> ProposeAnswer {
    let first_index = core.applied.borrow().index + 1;
    match core.raft.client_write(logged.clone()).await {
        Ok(response) => match response.data {
            Reply(Some(outcome)) => ProposeAnswer::Done { index: response.log_id.index, outcome },
            Reply(None) => ProposeAnswer::Unknown(UnknownCause::NoCommand),
        },
        Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => ProposeAnswer::NotLeader,
        Err(error) => {
            let is_discarded =
                matches!(error, RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)));
            if is_discarded && discarded::is_lost(core, &logged, first_index).await {
                ProposeAnswer::NotLeader
            } else {
                ProposeAnswer::Unknown(UnknownCause::Diagnostic(error.to_string()))
            }
        }
    }
}

/// Whether this is a renewal without the present supporters (rule F7). It is sent only after the Raft leader has answered a
/// greeting. A leader that can send but not receive would otherwise prevent the early election that replaces it.
fn ends_support(core: &NodeCore, command: &Command) -> bool {
    matches!(command, Command::Renew(renewal) if renewal.support.is_none())
        && core.applied.borrow().state.support_terms().is_some()
}

async fn forward(
    core: &NodeCore,
    (leader, address): (u64, String),
    logged: &Logged,
    limit: Duration,
    greets_first: bool,
) -> Result<ProposeAnswer, ProposeError> {
    let mut client = match core.context.client(&address) {
        Ok(client) => client,
        Err(error) => return Err(ProposeError::Refused(error.to_string())),
    };
    let mut request = tonic::Request::new(core.context.envelope(leader, logged.json().to_vec()));
    request.set_timeout(limit);
    let greeting = greets_first.then(|| core.context.introduction());
    // The call continues if the caller stops waiting.
    let call = tokio::spawn(async move {
        if let Some(greeting) = greeting {
            let answer = tokio::time::timeout(limit, client.hello(greeting)).await;
            answer.map_err(|_| tonic::Status::deadline_exceeded("no answer to a greeting"))??;
        }
        client.propose(request).await
    });
    match call.await.unwrap_or_else(|why| Err(tonic::Status::internal(why.to_string()))) {
        Ok(answer) => {
            let payload = answer.into_inner().payload;
            serde_json::from_slice(&payload).map_err(|error| {
                ProposeError::Unknown(UnknownCause::Diagnostic(format!(
                    "invalid response: {error}"
                )))
            })
        }
        Err(status) => {
            core.context.check_removed(&status);
            let why = format!("{address}: {}", status.message());
            match status.code() {
                // The service returns these codes before it passes the command to Raft.
                Code::PermissionDenied | Code::FailedPrecondition | Code::InvalidArgument => {
                    Err(ProposeError::Refused(why))
                }
                _ => Err(ProposeError::Unknown(UnknownCause::Diagnostic(why))),
            }
        }
    }
}

pub(crate) async fn propose(
    core: &NodeCore,
    command: &Command,
    timeout: Duration,
) -> Result<Proposed, ProposeError> {
    let deadline = Instant::now() + timeout;
    // The level is 0 until the first member has registered, and until a node that has just started has applied its log.
    let mut applied = core.applied.clone();
    let is_known =
        |applied: &Applied| applied.state.feature_level > 0 || command.clone().for_level(0).is_ok();
    let level = match timeout_at(deadline, applied.wait_for(is_known)).await {
        Ok(Ok(applied)) => applied.state.feature_level,
        _ => return Err(ProposeError::NotReady(timeout)),
    };
    let logged = Logged::new(&command.clone().for_level(level)?)
        .map_err(|error| ProposeError::Refused(error.to_string()))?;
    if logged.len() > MAX_COMMAND_BYTES {
        return Err(ProposeError::Refused(format!(
            "it has {} bytes, but the limit is {MAX_COMMAND_BYTES}",
            logged.len()
        )));
    }
    while Instant::now() < deadline {
        let left = deadline - Instant::now();
        let answer = match core.leader().filter(|_| !crate::address::has_changed(core)) {
            None => ProposeAnswer::NotLeader,
            Some((leader, _)) if leader == core.context.me => {
                propose_here(core, logged.clone(), left).await
            }
            Some(leader) => {
                let is_renewal = matches!(command, Command::Renew(_));
                // A renewal counts whenever it is applied, so it stays on its way. The next one must not wait for it if the Raft leader
                // has changed.
                let limit = if is_renewal {
                    left.max(core.context.options.timings.slowest_answer)
                } else {
                    left
                };
                let id = leader.0;
                let mut status = core.status.subscribe();
                let replaced = async {
                    while core.leader().is_none_or(|(now, _)| now == id)
                        && status.changed().await.is_ok()
                    {}
                };
                tokio::select! {
                    biased;
                    answer = forward(core, leader, &logged, limit, ends_support(core, command)) => answer?,
                    () = sleep_until(deadline) => return Err(ProposeError::Unknown(UnknownCause::NoResponse)),
                    () = replaced, if is_renewal => return Err(ProposeError::Unknown(UnknownCause::NoResponse)),
                }
            }
        };
        match answer {
            ProposeAnswer::Done { index, outcome } => return Ok(Proposed { index, outcome }),
            ProposeAnswer::Unknown(why) => return Err(ProposeError::Unknown(why)),
            ProposeAnswer::NotLeader => sleep(PAUSE).await,
        }
    }
    Err(ProposeError::NotReady(timeout))
}
