//! The audit log: every command of an operator is recorded before it is carried out, and its result
//! afterwards.
//!
//! A command that cannot be recorded is refused. The exception is a command that a single member
//! can carry out alone: it also works without a majority. Then it is not in the audit log, but only
//! in the log output of the member that received it. If the receiving member fails during a
//! command, the entry has no end.

use std::future::Future;

use crate::clock;
use howdah_consensus::ProposeError;
use howdah_core::access_control::Audit;
use howdah_core::operation::{AuditEnd, Operation, OperationError, Success};
use howdah_core::{Command, MemberName};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{AuditEntry, AuditResponse};

use super::control::ApiState;
use super::progress::{Ending, Progress, ProgressReceiver, ProgressSender};

/// Which members a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperationScope {
    /// One member can carry out the command, even without a majority.
    Member,
    /// A majority of the members.
    Cluster,
    /// One member carries out the command in the background. The operation only reports its
    /// progress, and ends when the client disconnects.
    Observed,
}

/// A command that has not ended.
struct Recorded {
    api: ApiState,
    /// The entry in the audit log; `None` if there is none.
    id: Option<u64>,
}

async fn begin(
    api: &ApiState,
    caller: &Caller,
    operation: Operation,
    scope: OperationScope,
) -> Result<Recorded, OperationError> {
    let (who, from) = (caller.name(), caller.address());
    tracing::info!(%who, %from, "received command: {operation}");
    let (id, at, through) = (rand::random(), clock::wall(), api.me.clone());
    let audit = Audit { id, at, who, from, through, operation, end: None };
    let error = match record(api, Command::BeginAudit { audit }, scope).await {
        Ok(()) => return Ok(Recorded { api: api.clone(), id: Some(id) }),
        Err(error) => error,
    };
    // If the outcome is unknown, the entry may be in the log. Its end is then recorded, too.
    let id = matches!(error, ProposeError::Unknown(_)).then_some(id);
    let recorded = Recorded { api: api.clone(), id };
    if scope == OperationScope::Member {
        tracing::warn!(why = %error, "cannot record the command in the audit log");
        return Ok(recorded);
    }
    tracing::warn!(why = %error, "refused a command that cannot be recorded in the audit log");
    recorded.end(Err(OperationError::NotRecorded)).await;
    Err(OperationError::NotRecorded)
}

/// Writes a command of the audit log to the replicated log.
async fn record(
    api: &ApiState,
    command: Command,
    scope: OperationScope,
) -> Result<(), ProposeError> {
    let limit = match (api.node.status().quorum, scope) {
        (true, _) => api.ttl(),
        // The majority may be reachable again after a Raft election that is in progress.
        (false, OperationScope::Cluster | OperationScope::Observed) => api.timings.election_max * 2,
        (false, OperationScope::Member) => {
            return Err(ProposeError::Refused("no majority of members is reachable".to_owned()));
        }
    };
    api.node.propose(command, limit).await.map(drop)
}

impl Recorded {
    async fn end(self, result: Result<Success, OperationError>) {
        let Some(id) = self.id else { return };
        let end = AuditEnd::new(clock::wall(), result);
        let command = Command::EndAudit { id, end };
        if let Err(why) = record(&self.api, command, OperationScope::Cluster).await {
            tracing::warn!(%why, "cannot record the end of a command in the audit log");
        }
    }
}

/// Carries out an operation that reports its progress. It continues if the client disconnects,
/// unless its scope is `Observed`.
pub(crate) fn streamed<W>(
    api: &ApiState,
    caller: &Caller,
    (operation, scope): (Operation, OperationScope),
    work: impl FnOnce(ProgressSender) -> W + Send + 'static,
) -> ProgressReceiver
where
    W: Future<Output = ()> + Send + 'static,
{
    let (client, receiver) = ProgressSender::channel();
    let (api, caller) = (api.clone(), caller.clone());
    tokio::spawn(async move {
        let recorded = match begin(&api, &caller, operation, scope).await {
            Ok(recorded) => recorded,
            Err(error) => return client.end(&api, Err(error)).await,
        };
        let (sender, mut progress) = ProgressSender::channel();
        tokio::spawn(work(sender));
        let mut result = None;
        while let Some(message) = progress.recv().await {
            if let Progress::Ended(Ending { result: ended, .. }) = &message {
                result = Some(ended.clone());
            }
            if !client.forward(message).await && scope == OperationScope::Observed {
                progress.close();
            }
        }
        let unfinished = if client.is_closed() {
            OperationError::ClientDisconnected
        } else {
            OperationError::Interrupted
        };
        recorded.end(result.unwrap_or(Err(unfinished))).await;
    });
    receiver
}

/// Carries out an operation with a single response. It continues if the client disconnects.
///
/// # Errors
/// The error of `work`. If the command could not be recorded, or was interrupted, `refused` creates
/// the error.
pub(crate) async fn once<T: Send + 'static, E: Send + 'static>(
    api: &ApiState,
    caller: &Caller,
    (operation, scope): (Operation, OperationScope),
    work: impl Future<Output = Result<T, E>> + Send + 'static,
    summary: impl FnOnce(&Result<T, E>) -> Result<Success, OperationError> + Send + 'static,
    refused: impl Fn(OperationError) -> E + Send + Sync + 'static,
) -> Result<T, E> {
    let (api, caller) = (api.clone(), caller.clone());
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let interrupted = refused(OperationError::Interrupted);
    tokio::spawn(async move {
        let recorded = match begin(&api, &caller, operation, scope).await {
            Ok(recorded) => recorded,
            Err(error) => return drop(sender.send(Err(refused(error)))),
        };
        let result = work.await;
        recorded.end(summary(&result)).await;
        let _ = sender.send(result);
    });
    receiver.await.unwrap_or(Err(interrupted))
}

pub(super) fn answer(api: &ApiState) -> AuditResponse {
    AuditResponse { entries: api.state().audits.iter().map(entry).collect() }
}

fn entry(audit: &Audit) -> AuditEntry {
    let end = audit.end.as_ref();
    let MemberName(through) = audit.through.clone();
    AuditEntry {
        at_ms: audit.at.0,
        who: audit.who.clone(),
        from: audit.from.clone(),
        through,
        what: audit.operation.to_string(),
        ended: end.is_some(),
        done: end.is_some_and(|end| end.done),
        text: end.map(|end| end.result.to_string()).unwrap_or_default(),
        ended_ms: end.map_or(0, |end| end.at.0),
    }
}
