//! Lists the backups, begins tasks, and exports the key. Clients read the result of a task with `Backups`.

use std::sync::Arc;

use howdah_backup::judgement::judge;
use howdah_backup::worker::{choose_runner, why_standby_cannot_back_up};
use howdah_backup::{BackupError, Scope, choice, store};
use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::catalog::Catalog;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{self, BackupCommand, BackupConflict, Done, StoreTask};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::status::BackupFacts;
use howdah_core::{ClusterState, Epoch, MemberName, Rejection, WallTime};
use howdah_node::{NodeHandle, clock};
use howdah_rpc::access::Caller;
use howdah_rpc::control::{
    self, BackupKeyRequest, BackupKeyResponse, BackupTask, BackupsResponse, StartBackupTaskRequest,
};
use howdah_rpc::convert::named;
use howdah_rpc::error_reason::ErrorReason;
use tonic::Status;

use crate::runner::{self, ForAudit, Outcome, Perform, Run};

pub(super) fn refused(why: impl std::fmt::Display) -> Status {
    ErrorReason::Refused.status(why.to_string())
}

pub(super) fn conflict(why: BackupConflict) -> OperationError {
    OperationError::Rejected(Rejection::Backup(why))
}

/// Carries out an operation that requires an archive.
pub(crate) async fn run<P: Perform<Error = OperationError>>(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    operation: P,
) -> Result<P::Done, Status> {
    if node.state().backups.archive.is_none() {
        return Err(refused(conflict(BackupConflict::NoArchive)));
    }
    runner::run(node, caller, operation).await.map_err(refused)
}

pub(super) async fn list(node: &NodeHandle, tasks_only: bool) -> Result<BackupsResponse, Status> {
    let config = node.configured();
    let first = store::configured(&config).map_err(refused)?;
    // The tasks are read first, so that the listing shows the result of each task that has ended.
    let state = node.state();
    let facts = node.with_view(|view| view.backup_facts());
    let of_second =
        async { Some(Box::new(list_store(node, first.second.as_ref()?, tasks_only).await)) };
    let (response, second) = tokio::join!(list_store(node, first, tasks_only), of_second);
    let backups = &state.backups;
    let chain = state.timelines.chain();
    let tasks = backups.results.iter().map(|ended| with_store(ended.into(), &ended.run, &state));
    let running = backups
        .running
        .as_ref()
        .map(|run| with_store(running(run, facts.get(&run.runner)), run, &state));
    let with_previous_data = facts.into_iter().filter(|(_, facts)| facts.has_previous_data);
    Ok(BackupsResponse {
        tasks: tasks.chain(running).collect(),
        previous_data_on: with_previous_data.map(|(name, _)| name.0).collect(),
        timelines: chain.iter().map(|(timeline, _)| timeline.0).collect(),
        timeline_end_lsns: chain.iter().filter_map(|(_, end)| Some(end.as_ref()?.0)).collect(),
        archived_anywhere_lsn: state.archived_anywhere().unwrap_or_default().lsn.0,
        second,
        ..response
    })
}

fn with_store(task: BackupTask, run: &backup::Run, state: &ClusterState) -> BackupTask {
    BackupTask {
        destination: run
            .store
            .clone()
            .filter(|_| state.backups.has_two_stores())
            .unwrap_or_default(),
        ..task
    }
}

async fn list_store(node: &NodeHandle, backup: &BackupConfig, tasks_only: bool) -> BackupsResponse {
    let state = node.state();
    let mut response = BackupsResponse {
        destination: backup.destination.clone(),
        archive: store::archive_name(&state),
        old_archive: store::old_archive_name(&state).unwrap_or_default(),
        waiting_segments: node.with_view(|view| view.waiting_segments()),
        next_backup_ms: backup
            .calendar(&state.settings)
            .next_backup(clock::wall())
            .unwrap_or_default()
            .0,
        ..BackupsResponse::default()
    };
    let Some((archive, path)) = store::archive(backup, &state) else { return response };
    (response.archived_lsn, response.archived_at_ms) = (archive.next.lsn.0, archive.archived_at.0);
    response.archived_timeline = archive.next.timeline.0;
    response.waiting_segments = node.with_view(|view| view.segments_waiting_for(&archive));
    response.recoverable_since_ms = archive.recoverable_since.unwrap_or_default().0;
    if tasks_only {
        return response;
    }
    let read = async {
        let engine = store::engine(node, backup, 0)?;
        let contents = store::contents(node, backup, &engine, Scope::Quick).await?;
        Ok((judge(&engine, &contents, (&state, &path)).await?.recoverable_since, contents))
    };
    match Box::pin(read).await {
        Ok((since, contents)) => {
            // The last complete listing has also seen the older WAL.
            let checked = archive.recoverable_since.filter(|_| contents.is_partial);
            let since = since
                .filter(|_| checked != Some(WallTime(0)))
                .map(|since| since.max(checked.unwrap_or(since)));
            response.recoverable_since_ms = since.unwrap_or_default().0;
            response.backups = listed(&contents.catalog, &path, &state);
        }
        Err(BackupError(why)) => response.store_error = why,
    }
    response
}

fn running(run: &backup::Run, of_runner: Option<&BackupFacts>) -> BackupTask {
    let task = BackupTask::from(run);
    let Some((_, it)) = of_runner.and_then(|facts| facts.progress).filter(|(id, _)| *id == run.id)
    else {
        return task;
    };
    let remaining_ms = it.remaining_s.unwrap_or(0).saturating_mul(1000);
    BackupTask { progress: it.to_string(), progress_percent: it.percent, remaining_ms, ..task }
}

fn listed(catalog: &Catalog, path: &WalPath, state: &ClusterState) -> Vec<control::Backup> {
    let usable: Vec<&str> = catalog.usable(path).map(|backup| backup.label.as_str()).collect();
    let drill_ms = |of: &str| {
        state.backups.results_of(&StoreTask::Drill).find_map(|ended| match &ended.result {
            Ok(Done::Drilled { label, recovery_ms, .. }) if label == of => Some(*recovery_ms),
            _ => None,
        })
    };
    let all = catalog.backups.iter().map(|backup| control::Backup {
        label: backup.label.clone(),
        full: backup.is_full,
        member: backup.member.clone(),
        timeline: backup.stop.timeline.0,
        ended_ms: backup.ended_at.0,
        bytes: backup.bytes,
        stored_bytes: backup.stored_bytes,
        current: usable.contains(&backup.label.as_str()),
        flaw: backup.flaw.map(|flaw| flaw.to_string()).unwrap_or_default(),
        drill_ms: drill_ms(&backup.label).unwrap_or(0),
    });
    all.collect()
}

/// The store with this name or, if the name is empty, the first one that works.
pub(super) fn store_for_task<'a>(
    node: &'a NodeHandle,
    name: &str,
) -> Result<&'a BackupConfig, Status> {
    let stores = store::configured(&node.config)
        .and_then(|backup| choice::named(backup, name))
        .map_err(refused)?;
    let works = |store: &&&BackupConfig| {
        node.with_view(|view| {
            view.state
                .backups
                .archive_in(Some(&store.destination))
                .is_some_and(|archive| view.store_works(archive))
        })
    };
    Ok(stores.iter().find(works).unwrap_or(&stores[0]))
}

/// Begins a task of an operator.
pub(crate) struct BeginTask {
    pub task: StoreTask,
    pub runner: MemberName,
    pub epoch: Epoch,
    /// The destination of its store.
    pub destination: String,
}

impl BeginTask {
    pub fn requested(node: &NodeHandle, request: &StartBackupTaskRequest) -> Result<Self, Status> {
        let config = node.configured();
        let state = node.state();
        let backup = store_for_task(node, &request.store)?;
        let needs_full = state
            .backups
            .archive_in(Some(&backup.destination))
            .is_some_and(|archive| archive.needs_backup);
        let task = match request.task.as_str() {
            "full" | "incremental" => {
                StoreTask::Backup { full: request.task == "full" || needs_full }
            }
            "verify" => StoreTask::Verify,
            "expire" => StoreTask::Expire,
            "drill" => StoreTask::Drill,
            _ => {
                let text = "the task must be full, incremental, verify, expire or drill";
                return Err(Status::invalid_argument(text));
            }
        };
        let runner = node.with_view(|view| match named(&request.member) {
            Some(name) if view.backup_facts().contains_key(&name) => Ok(name),
            Some(_) => Err(refused("this member is unknown or down, or has no section `backup`")),
            None => Ok(choose_runner(view, backup, config.tls.is_some(), (&task, 1))
                .unwrap_or_else(|| node.me.clone())),
        })?;
        if matches!(task, StoreTask::Backup { .. }) {
            let record = state.held();
            let leader = &record
                .ok_or_else(|| refused("a backup needs a leader; see `howdah explain`"))?
                .holder;
            let mut all = node.with_view(|view| view.backup_facts());
            let facts = all.remove(&runner).unwrap_or_default();
            let why = why_standby_cannot_back_up(backup, (&runner, &facts), all.get(leader));
            if let Some(why) = why.filter(|_| runner != *leader) {
                return Err(refused(format!(
                    "{runner} cannot take a backup: {why}; omit --member"
                )));
            }
        }
        Ok(Self { task, runner, epoch: state.epoch(), destination: backup.destination.clone() })
    }
}

impl Perform for BeginTask {
    type Done = BackupTask;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::BackupTask(self.task.clone()))
    }

    async fn perform(self, run: &Run) -> Result<BackupTask, OperationError> {
        let Self { task, runner, epoch, destination } = self;
        let store = Some(destination.clone());
        let id = run.node.state().backups.begun.saturating_add(1);
        let at = clock::wall();
        let begun = backup::Run { id, task, runner, epoch, at, slot: None, attempt: 0, store };
        let shown = with_store(BackupTask::from(&begun), &begun, &run.node.state());
        run.apply(BackupCommand::Begin(begun)).await?;
        Ok(shown)
    }
}

impl ForAudit<Success> for BackupTask {
    fn for_audit(&self) -> Success {
        Success::TaskBegun { id: self.id }
    }
}

/// Returns the key only if the audit log has recorded the request.
pub(super) async fn key(
    node: &Arc<NodeHandle>,
    caller: &Caller,
) -> Result<BackupKeyResponse, Status> {
    let config = node.configured();
    let first = store::configured(&config).map_err(refused)?;
    let encrypted = first.stores().find(|store| store.is_encrypted).unwrap_or(first);
    let key = store::key(encrypted, &node.state()).map_err(refused)?;
    let key = key.ok_or_else(|| refused("the backups are not encrypted; see backup.encryption"))?;
    run(node, caller, BackupKeyRequest {}).await?;
    Ok(BackupKeyResponse { key: key.reveal().to_owned() })
}

impl Perform for BackupKeyRequest {
    /// The key is needed most when the cluster is lost.
    const NEEDS_MAJORITY: bool = false;
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::ExportBackupKey)
    }

    async fn perform(self, run: &Run) -> Outcome {
        if run.node.log.status().quorum {
            run.apply(BackupCommand::KeyExported).await?;
        }
        Ok(Success::KeyExported)
    }
}
