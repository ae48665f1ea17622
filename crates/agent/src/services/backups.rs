//! The gRPC methods for backups. They only begin tasks; clients read the results with `Backups`.

use howdah_backup::{BackupError, Engine as _};
use howdah_core::backup::catalog::Catalog;
use howdah_core::backup::wal::WalPath;
use howdah_core::backup::{BackupCommand, BackupConflict, Done, Ended, Run, Task};
use howdah_core::operation::{Operation, OperationError, Success};
use howdah_core::{ClusterState, Command, Epoch, MemberName, Rejection};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{
    self, BackupKeyResponse, BackupTask, BackupsResponse, StartBackupTaskRequest,
};
use howdah_rpc::error_reason::ErrorReason;
use tonic::Status;

use super::audit::{self, OperationScope};
use super::control::ApiState;
use super::operations::apply;
use crate::backups::{choose_runner, recent_facts, store};
use crate::clock;

pub(super) fn refused(why: impl std::fmt::Display) -> Status {
    ErrorReason::Refused.status(why.to_string())
}

pub(super) fn conflict(why: BackupConflict) -> OperationError {
    OperationError::Rejected(Rejection::Backup(why))
}

pub(super) async fn list(api: &ApiState, tasks_only: bool) -> Result<BackupsResponse, Status> {
    let (config, state) = (api.configured.borrow().clone(), api.state());
    let (backup, backups) = (store::configured(&config).map_err(refused)?, &state.backups);
    let (waiting_segments, facts) =
        api.with_view(|view| (view.waiting_segments(), recent_facts(view)));
    let mut response = BackupsResponse {
        destination: backup.destination.clone(),
        archive: store::archive_name(&state),
        waiting_segments,
        next_backup_ms: backup.next_backup(clock::wall()).unwrap_or_default().0,
        tasks: backups
            .results
            .iter()
            .map(ended)
            .chain(backups.running.iter().map(running))
            .collect(),
        previous_data_on: facts
            .into_iter()
            .filter(|(_, it)| it.has_previous_data)
            .map(|(name, _)| name.0)
            .collect(),
        ..BackupsResponse::default()
    };
    let Some((archive, path)) = store::archive(backup, &state) else { return Ok(response) };
    (response.archived_lsn, response.archived_at_ms) = (archive.next.lsn.0, archive.archived_at.0);
    response.recoverable_since_ms = archive.recoverable_since.unwrap_or_default().0;
    if tasks_only {
        return Ok(response);
    }
    match async { store::engine(&config, &state, &api.peers)?.contents().await }.await {
        Ok(contents) => {
            response.recoverable_since_ms =
                contents.catalog.recoverable_since(&path).unwrap_or_default().0;
            response.backups = listed(&contents.catalog, &path, &state);
        }
        Err(BackupError(why)) => response.store_error = why,
    }
    Ok(response)
}

fn listed(catalog: &Catalog, path: &WalPath, state: &ClusterState) -> Vec<control::Backup> {
    let usable: Vec<&str> = catalog.usable(path).map(|it| it.label.as_str()).collect();
    let drill_ms = |of: &str| {
        state.backups.results_of(&Task::Drill).find_map(|it| match &it.result {
            Ok(Done::Drilled { label, recovery_ms, .. }) if label == of => Some(*recovery_ms),
            _ => None,
        })
    };
    let all = catalog.backups.iter().map(|it| control::Backup {
        label: it.label.clone(),
        full: it.is_full,
        member: it.member.clone(),
        timeline: it.stop.timeline.0,
        ended_ms: it.ended_at.0,
        bytes: it.bytes,
        stored_bytes: it.stored_bytes,
        current: usable.contains(&it.label.as_str()),
        drill_ms: drill_ms(&it.label).unwrap_or(0),
    });
    all.collect()
}

fn running(run: &Run) -> BackupTask {
    BackupTask {
        id: run.id,
        what: run.task.to_string(),
        member: run.runner.0.clone(),
        began_ms: run.at.0,
        scheduled_ms: run.slot.unwrap_or_default().0,
        ..BackupTask::default()
    }
}

fn ended(it: &Ended) -> BackupTask {
    let text = it.result.as_ref().map_or_else(|why| why.0.clone(), ToString::to_string);
    BackupTask { ended_ms: it.at.0.max(1), done: it.result.is_ok(), text, ..running(&it.run) }
}

pub(super) async fn start(
    api: &ApiState,
    caller: &Caller,
    request: StartBackupTaskRequest,
) -> Result<BackupTask, Status> {
    let (config, state) = (api.configured.borrow().clone(), api.state());
    let backup = store::configured(&config).map_err(refused)?;
    let needs_full = state.backups.archive.as_ref().is_some_and(|it| it.needs_backup);
    let task = match request.task.as_str() {
        "full" | "incremental" => Task::Backup { full: request.task == "full" || needs_full },
        "verify" => Task::Verify,
        "expire" => Task::Expire,
        "drill" => Task::Drill,
        _ => {
            return Err(Status::invalid_argument(
                "the task must be full, incremental, verify, expire or drill",
            ));
        }
    };
    let runner = api.with_view(|view| match MemberName(request.member) {
        name if recent_facts(view).contains_key(&name) => Ok(name),
        name if !name.0.is_empty() => {
            Err(refused("this is not a reachable member with a section `backup`"))
        }
        _ => Ok(choose_runner(view, backup, config.tls.is_some(), (&task, 1))
            .unwrap_or_else(|| api.me.clone())),
    })?;
    if matches!(task, Task::Backup { .. }) && state.held().is_none() {
        return Err(refused("a backup needs a leader; see `howdah explain`"));
    }
    begin(api, caller, task, (runner, state.epoch())).await
}

/// Begins a task of an operator.
pub(super) async fn begin(
    api: &ApiState,
    caller: &Caller,
    task: Task,
    (runner, epoch): (MemberName, Epoch),
) -> Result<BackupTask, Status> {
    let (operation, own) = (Operation::BackupTask(task.clone()), api.clone());
    let work = async move {
        let state = own.state();
        let run = Run {
            id: state.backups.begun.saturating_add(1),
            task,
            runner,
            epoch,
            at: clock::wall(),
            slot: None,
            attempt: 0,
        };
        apply(&own, Command::Backup(BackupCommand::Begin(run.clone())))
            .await
            .map(|()| running(&run))
    };
    audited(api, caller, operation, work, |task| Success::TaskBegun { id: task.id }).await
}

pub(super) async fn audited<T: Send + 'static>(
    api: &ApiState,
    caller: &Caller,
    operation: Operation,
    work: impl Future<Output = Result<T, OperationError>> + Send + 'static,
    success: fn(&T) -> Success,
) -> Result<T, Status> {
    // Members of version 0.1.0 cannot decode the commands. An archive proves that there are none.
    if api.state().backups.archive.is_none() {
        return Err(refused(conflict(BackupConflict::NoArchive)));
    }
    let summary = move |result: &Result<T, OperationError>| {
        result.as_ref().map(success).map_err(Clone::clone)
    };
    audit::once(api, caller, (operation, OperationScope::Cluster), work, summary, |why| why)
        .await
        .map_err(refused)
}

pub(super) async fn key(api: &ApiState, caller: &Caller) -> Result<BackupKeyResponse, Status> {
    let (config, own) = (api.configured.borrow().clone(), api.clone());
    let key =
        store::configured(&config).and_then(|it| store::key(it, &api.state())).map_err(refused)?;
    let key = key.ok_or_else(|| refused("the backups are not encrypted; see backup.encryption"))?;
    let work = async move { apply(&own, Command::Backup(BackupCommand::KeyExported)).await };
    audited(api, caller, Operation::ExportBackupKey, work, |()| Success::KeyExported).await?;
    Ok(BackupKeyResponse { key: key.reveal().to_owned() })
}
