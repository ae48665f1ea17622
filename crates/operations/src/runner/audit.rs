//! The audit log: every command of an operator is recorded before it is carried out, and its result afterwards.
//!
//! A command that cannot be recorded is refused. The exception is a command that a single member can carry out alone: it
//! also works without a majority. Then it is not in the audit log, but only in the log output of the member that
//! received it. If the receiving member fails during a command, the entry has no end.

use howdah_consensus::ProposeError;
use howdah_core::cluster::activity::requested::CHART_USER;
use howdah_core::cluster::command::{BeginAudit, EndAudit};
use howdah_core::cluster::operation::{AuditEnd, Operation, OperationError, Success};
use howdah_core::{Audit, Command};
use howdah_node::{NodeHandle, NotApplied, Proposer, clock};
use howdah_pki::Role;
use howdah_rpc::access::{Caller, Principal};
use tokio::time::Instant;

/// The entry of a command that has not ended.
#[derive(Default)]
pub(super) struct Entry {
    /// `None` if the audit log certainly has no such entry.
    id: Option<u64>,
}

impl Entry {
    /// Fails if the command must not be carried out.
    pub async fn begin(
        &mut self,
        node: &NodeHandle,
        caller: &Caller,
        operation: Operation,
        needs_majority: bool,
    ) -> Result<(), OperationError> {
        let who = caller.name();
        let from = caller.address();
        tracing::info!(%who, %from, "received command: {operation}");
        let id = rand::random();
        let at = clock::wall();
        let through = node.me.clone();
        let audit = Audit { id, at, who, from, through, operation, end: None };
        let is_of_chart = matches!(&caller.principal, Principal::Authenticated(it) if it.role == Role::Admin && it.name == CHART_USER);
        let result = if needs_majority || node.log.status().quorum {
            record(node, BeginAudit { audit, is_of_chart }).await
        } else {
            Err(ProposeError::Refused("no majority of members is reachable".to_owned()).into())
        };
        // If the outcome is unknown, the entry may be in the log. Its end is then recorded, too.
        let may_exist = matches!(result, Ok(()) | Err(NotApplied::Log(ProposeError::Unknown(_))));
        self.id = may_exist.then_some(id);
        let Err(why) = result else { return Ok(()) };
        if needs_majority {
            tracing::warn!(%why, "refused a command that cannot be recorded in the audit log");
            return Err(OperationError::NotRecorded);
        }
        tracing::warn!(%why, "cannot record the command in the audit log");
        Ok(())
    }

    pub async fn end(self, node: &NodeHandle, result: Result<Success, OperationError>) {
        let Some(id) = self.id else { return };
        if let Err(why) =
            record(node, EndAudit { id, end: AuditEnd::new(clock::wall(), result) }).await
        {
            tracing::warn!(%why, "cannot record the end of a command in the audit log");
        }
    }
}

async fn record(node: &NodeHandle, command: impl Into<Command>) -> Result<(), NotApplied> {
    let timings = node.timings();
    // The majority may be reachable again after a Raft election that is in progress.
    let limit =
        if node.log.status().quorum { timings.audit_entry } else { timings.election_max * 2 };
    let command = command.into();
    let deadline = Instant::now() + limit;
    let mut first_error = None;
    loop {
        match node.propose(command.clone(), Proposer::Operator, deadline - Instant::now()).await {
            // The end of an entry that the log does not have is rejected.
            Ok(_) | Err(NotApplied::Rejected(_)) => return Ok(()),
            // The Raft leader may just have failed. Both commands can be repeated.
            Err(why @ NotApplied::Log(ProposeError::Unknown(_))) if Instant::now() < deadline => {
                first_error.get_or_insert(why);
                tokio::time::sleep(timings.heartbeat).await;
            }
            Err(why) => return Err(first_error.unwrap_or(why)),
        }
    }
}
