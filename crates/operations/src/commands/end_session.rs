//! Ends a session that blocks others, or cancels its statement.

use howdah_core::WallTime;
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unchanged};
use howdah_core::status::{Blocker, ClusterView};
use howdah_core::text::Diagnostic;
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::convert::operation::TaskResult;

use crate::local::Local;
use crate::runner::{Outcome, Perform, Run};

/// A process and the beginning of its transaction.
pub(crate) type Transaction = (i32, WallTime);

pub(crate) struct EndSession {
    transaction: Transaction,
    only_statement: bool,
    /// For the audit log.
    session: String,
    local: Local,
}

/// `None` if this transaction does not block others any longer. An operator must not end other sessions.
pub(crate) fn blocker<'a>(view: &ClusterView<'a>, transaction: Transaction) -> Option<&'a Blocker> {
    let is_meant = |blocker: &&Blocker| {
        (blocker.session.pid, blocker.began) == transaction && blocker.state.can_be_ended()
    };
    view.clients()?.blockers.iter().find(is_meant)
}

pub(crate) async fn on_this_member(
    postgres: Option<&LocalPostgres>,
    transaction: Transaction,
    only_statement: bool,
) -> TaskResult {
    let postgres = postgres.ok_or_else(|| Diagnostic("it has no PostgreSQL".to_owned()))?;
    let ended = howdah_postgres::clients::end_session(postgres, transaction, only_statement).await;
    ended.map(|()| Vec::new()).map_err(|why| Diagnostic(why.to_string()))
}

impl EndSession {
    pub fn new(local: &Local, transaction: Transaction, only_statement: bool) -> Self {
        let session = local.node.with_view(|view| {
            blocker(view, transaction).map(|blocker| blocker.session.to_string())
        });
        let session = session.unwrap_or_else(|| format!("process {}", transaction.0));
        Self { transaction, only_statement, session, local: local.clone() }
    }
}

impl Perform for EndSession {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::EndSession {
            session: self.session.clone(),
            only_statement: self.only_statement,
        })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        blocker(view, self.transaction)
            .map(drop)
            .ok_or(OperationError::NoChange(Unchanged::NotBlocking))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let node = &run.node;
        let transaction = self.transaction;
        let only_statement = self.only_statement;
        let member = node.state().held().ok_or(OperationError::NoLeader)?.holder.clone();
        let result = match member == node.me {
            true => {
                on_this_member(self.local.postgres.as_deref(), transaction, only_statement).await
            }
            false => {
                node.remote(&member)?
                    .end_session(transaction, only_statement, howdah_node::TASK_LIMIT)
                    .await?
            }
        };
        result.map_err(|cause| OperationError::FailedOn { member, cause })?;
        Ok(if only_statement { Success::StatementCanceled } else { Success::SessionEnded })
    }
}
