//! Plans a restore of the whole cluster, begins it, cancels it, or deletes the previous data.

use std::sync::Arc;

use howdah_backup::plan::Request;
use howdah_backup::worker::flush;
use howdah_backup::worker::preview::{Preview, preview};
use howdah_core::Lsn;
use howdah_core::cluster::backup::{BackupCommand, BackupConflict, StoreTask, Target};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::standby_cluster::StandbyRefusal;
use howdah_core::ids::millis;
use howdah_core::text::Diagnostic;
use howdah_node::{NodeHandle, clock};
use howdah_rpc::access::Caller;
use howdah_rpc::control::restore_request::Action;
use howdah_rpc::control::{RestorePlan, RestoreRequest, RestoreResponse};
use tonic::Status;

use super::backups::{self, BeginTask, conflict, refused};
use crate::runner::{Outcome, Perform, Run};

/// PostgreSQL's limit for the name of a restore point.
const MAX_NAME: usize = 63;

pub(super) async fn answer(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    request: RestoreRequest,
) -> Result<RestoreResponse, Status> {
    let state = node.state();
    if state.is_standby_cluster() {
        return Err(super::refused(OperationError::StandbyCluster(StandbyRefusal::NeedsPrimary)));
    }
    let begin = |task, runner, destination| {
        backups::run(node, caller, BeginTask { task, runner, epoch: state.epoch(), destination })
    };
    let (target, undo) = match request.action {
        Some(Action::AtMicros(micros)) => (Target::Time(micros), false),
        Some(Action::ToLsn(lsn)) => (Target::Lsn(Lsn(lsn)), false),
        Some(Action::ToName(name))
            if (1..=MAX_NAME).contains(&name.len()) && !name.contains(char::is_control) =>
        {
            (Target::Name(name), false)
        }
        Some(Action::Latest(true)) => (Target::Latest, false),
        Some(Action::Undo(true)) => (Target::Latest, true),
        Some(Action::ArchiveNow(true)) => {
            let failed = || refused("the leader has not archived its WAL; see `howdah doctor`");
            let (is_flushed, Lsn(archived_lsn)) = flush(node).await;
            let response = RestoreResponse { archived_lsn, ..RestoreResponse::default() };
            return is_flushed.then_some(response).ok_or_else(failed);
        }
        Some(Action::Cancel(true)) if !request.dry_run => {
            return backups::run(node, caller, Cancel).await.map(|_| RestoreResponse::default());
        }
        Some(Action::Discard(true)) if !request.dry_run => {
            let destination = backups::store_for_task(node, "")?.destination.clone();
            // Each member deletes its own data, but messages name the runner of the task.
            let facts = node.with_view(|view| view.backup_facts());
            let with_data = facts.into_iter().find(|(_, facts)| facts.has_previous_data);
            let runner = with_data.map_or_else(|| node.me.clone(), |(name, _)| name);
            let task = begin(StoreTask::Discard, runner, destination).await?;
            return Ok(RestoreResponse { task: Some(task), ..RestoreResponse::default() });
        }
        _ => {
            let text = "the request contains no valid target; a name has 1 to 63 bytes";
            return Err(Status::invalid_argument(text));
        }
    };
    if let Some(other) =
        state.activities().find(|activity| activity.refuses(ActivityRequest::Restore))
    {
        return Err(refused(other.rejection()));
    }
    let from = Some(request.from_backup).filter(|label| !label.is_empty());
    let accept_gap = request.accept_gap;
    let wanted = Request { undo, from, accept_gap, ..Request::new(target) };
    let preview = Box::pin(preview(node, &wanted, &request.store)).await.map_err(refused)?;
    let store = if state.backups.has_two_stores() { preview.offer.store.name.as_str() } else { "" };
    let plan = Some(shown(&preview, store));
    if request.dry_run {
        return Ok(RestoreResponse { plan, ..RestoreResponse::default() });
    }
    if preview.runner_facts.free_bytes < preview.offer.plan.backup.bytes {
        let runner = preview.runner;
        return Err(refused(format!(
            "{runner} has too little free space beside its data; see --dry-run"
        )));
    }
    let task = begin(
        StoreTask::Restore(preview.for_log),
        preview.runner,
        preview.offer.store.destination.clone(),
    )
    .await?;
    Ok(RestoreResponse { plan, task: Some(task), ..RestoreResponse::default() })
}

fn shown(preview: &Preview<'_>, store: &str) -> RestorePlan {
    let plan = &preview.offer.plan;
    let forecast = &preview.offer.forecast;
    RestorePlan {
        store: store.to_owned(),
        backup: plan.backup.label.clone(),
        timeline: plan.path.timeline.0,
        last_commit: forecast.last_commit.map(|at| at.to_string()).unwrap_or_default(),
        member: preview.runner.0.clone(),
        data_bytes: plan.backup.bytes,
        wal_bytes: forecast.wal_bytes,
        space_bytes: forecast.space_bytes,
        backup_flaw: plan.backup.flaw.map(|flaw| flaw.to_string()).unwrap_or_default(),
        free_bytes: preview.runner_facts.free_bytes,
        estimated_ms: millis(forecast.duration),
        keeps_present_data: !preview.runner_facts.has_previous_data,
        present_data_is_archived: preview.is_archived,
    }
}

struct Cancel;

impl Perform for Cancel {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::CancelRestore)
    }

    async fn perform(self, run: &Run) -> Outcome {
        let state = run.node.state();
        let restore = state.backups.restore().ok_or(conflict(BackupConflict::NotRunning))?;
        let id = restore.id;
        let at = clock::wall();
        let cause = Diagnostic("an operator has cancelled it".to_owned());
        // A runner that is lost would never finish a restore that is decided.
        let command =
            if run.node.with_view(|view| view.backup_facts().contains_key(&restore.runner)) {
                BackupCommand::CancelRestore { id, cause, at }
            } else {
                BackupCommand::End { id, result: Err(cause), recoverable_since: None, at }
            };
        run.apply(command).await?;
        Ok(Success::RestoreCancelled)
    }
}
