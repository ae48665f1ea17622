//! Restores a database or tables: records the command, and passes on the reports of the member that does the work.

use std::sync::Arc;

use howdah_backup::worker::choose_runner;
use howdah_core::MemberName;
use howdah_core::cluster::backup::StoreTask;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::text::Diagnostic;
use howdah_node::NodeHandle;
use howdah_objects::{Order, Outcome, Report, tunnel};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{RestoreObjectsRequest, RestoreObjectsResponse};
use tokio::sync::mpsc;
use tonic::Status;

use super::backups::{self, refused};
use crate::runner::{ForAudit, Perform, Run};

const MAX_NAME_BYTES: usize = 63;
/// Two names, in which each character can be a quote.
const MAX_TABLE_BYTES: usize = 4 * MAX_NAME_BYTES + 5;
const MAX_TABLES: usize = 1000;
/// A client that does not read misses further progress, but nothing else.
const MAX_UNREAD: usize = 64;

type Responses = mpsc::Sender<Result<RestoreObjectsResponse, Status>>;

struct RestoreObjects {
    order: Order,
    runner: MemberName,
    responses: Responses,
}

fn order(request: RestoreObjectsRequest) -> Result<Order, Status> {
    let RestoreObjectsRequest { restore, database, tables, into } = request;
    let restore = restore.unwrap_or_default();
    let fits = |name: &String, limit| name.len() <= limit && !name.contains('\0');
    let into_limit = if tables.is_empty() { MAX_NAME_BYTES } else { MAX_TABLE_BYTES };
    if database.is_empty()
        || !fits(&database, MAX_NAME_BYTES)
        || !fits(&into, into_limit)
        || !tables.iter().all(|table| fits(table, MAX_TABLE_BYTES))
        || tables.len() > MAX_TABLES
    {
        return Err(Status::invalid_argument(format!(
            "name a database and up to {MAX_TABLES} tables; a name has 1 to {MAX_NAME_BYTES} bytes"
        )));
    }
    if !into.is_empty() && tables.len() > 1 {
        return Err(Status::invalid_argument(
            "--into names one table; restore each table with a command of its own",
        ));
    }
    Ok(Order {
        database,
        tables,
        into: Some(into).filter(|name| !name.is_empty()),
        target: restore.action.as_ref().map(super::restore::target).transpose()?,
        from: Some(restore.from_backup).filter(|label| !label.is_empty()),
        store: restore.store,
        accept_gap: restore.accept_gap,
        dry_run: restore.dry_run,
    })
}

/// A standby, if one can use the store. A witness does not know the store, and asks any member that has backups.
fn runner(node: &NodeHandle, store: &str) -> Result<MemberName, Status> {
    let with_backups = node.with_view(|view| view.backup_facts().into_keys().next());
    let none = || refused("the cluster has no backups; `howdah backup enable` switches them on");
    let other = with_backups.ok_or_else(none)?;
    if node.config.backup.is_none() {
        return Ok(other);
    }
    let store = backups::store_for_task(node, store)?;
    Ok(node
        .with_view(|view| choose_runner(view, store, true, (&StoreTask::Drill, 1)))
        .unwrap_or(other))
}

pub(super) fn start(
    node: &Arc<NodeHandle>,
    caller: Caller,
    request: RestoreObjectsRequest,
) -> Result<mpsc::Receiver<Result<RestoreObjectsResponse, Status>>, Status> {
    let order = order(request)?;
    let runner = runner(node, &order.store)?;
    let (responses, receiver) = mpsc::channel(MAX_UNREAD);
    let (node, operation) =
        (node.clone(), RestoreObjects { order, runner, responses: responses.clone() });
    tokio::spawn(async move {
        let last =
            backups::run(&node, &caller, operation).await.map(|outcome| RestoreObjectsResponse {
                result_json: serde_json::json!(outcome).to_string(),
                ..RestoreObjectsResponse::default()
            });
        // The client may have gone.
        let _ = responses.send(last).await;
    });
    Ok(receiver)
}

impl ForAudit<Success> for Outcome {
    fn for_audit(&self) -> Success {
        Success::ObjectsRestored
    }
}

impl RestoreObjects {
    async fn relay(&self, node: &NodeHandle) -> Result<Outcome, Diagnostic> {
        let lost = |why: &dyn std::fmt::Display| {
            Diagnostic(format!(
                "the connection to this member has ended ({why}); look whether the objects are back, or repeat the command"
            ))
        };
        let mut member = tunnel::remote(node, &self.runner).map_err(|why| lost(&why))?;
        let order = serde_json::json!(self.order).to_string().into_bytes();
        let mut reports = member.restore_objects(order).await.map_err(|why| lost(&why))?;
        while let Some(part) = reports.next_part().await.map_err(|why| lost(&why))? {
            let mut response = RestoreObjectsResponse::default();
            match serde_json::from_slice(&part).map_err(|why| lost(&why))? {
                Report::Done(outcome) => return Ok(outcome),
                Report::Failed(why) => return Err(Diagnostic(why)),
                Report::Progress(progress) => {
                    response.progress = progress;
                    let _ = self.responses.try_send(Ok(response));
                }
                Report::Text(text) => {
                    response.text = text;
                    let _ = self.responses.send(Ok(response)).await;
                }
            }
        }
        Err(lost(&"no result"))
    }
}

impl Perform for RestoreObjects {
    type Done = Outcome;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        let Order { database, tables, into, dry_run, .. } = &self.order;
        let tables =
            if tables.is_empty() { String::new() } else { format!("{} of ", tables.join(", ")) };
        let into = into.as_ref().map(|name| format!(" into {name}")).unwrap_or_default();
        (!dry_run).then(|| Operation::RestoreObjects {
            names: format!("{tables}database {database}{into}"),
        })
    }

    async fn perform(self, run: &Run) -> Result<Outcome, OperationError> {
        let result = tokio::select! {
            result = self.relay(&run.node) => result,
            () = self.responses.closed() => Err(Diagnostic("the operator has interrupted the restore".to_owned())),
        };
        result.map_err(|cause| OperationError::FailedOn { member: self.runner, cause })
    }
}
