//! The gRPC method `Restore`: plans a restore of the whole cluster, begins it, cancels it, or deletes the previous data.

use howdah_backup::plan::{self, Plan, Request};
use howdah_backup::recovery::Site;
use howdah_backup::{BackupError, Engine};
use howdah_core::backup::{BACKUP, BackupCommand, BackupConflict, Done, Target, Task};
use howdah_core::operation::{Operation, Success};
use howdah_core::reason::Diagnostic;
use howdah_core::{ClusterState, Command, Lsn, MemberName};
use howdah_postgres::install::Install;
use howdah_rpc::access::Caller;
use howdah_rpc::control::restore_request::Action;
use howdah_rpc::control::{RestorePlan, RestoreRequest, RestoreResponse};
use tonic::Status;

use super::backups::{audited, begin, conflict, refused};
use super::control::ApiState;
use super::operations::apply;
use crate::backups::{flush, recent_facts, store};
use crate::clock;

/// PostgreSQL's limit for the name of a restore point.
const MAX_NAME: usize = 63;

pub(super) async fn answer(
    api: &ApiState,
    caller: &Caller,
    request: RestoreRequest,
) -> Result<RestoreResponse, Status> {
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
        Some(Action::Cancel(true)) if !request.dry_run => return cancel(api, caller).await,
        Some(Action::Discard(true)) if !request.dry_run => {
            let task =
                begin(api, caller, Task::Discard, (api.me.clone(), api.state().epoch())).await?;
            return Ok(RestoreResponse { plan: None, task: Some(task) });
        }
        _ => {
            return Err(Status::invalid_argument(
                "the request contains no valid target; a name has 1 to 63 bytes",
            ));
        }
    };
    let state = api.state();
    if let Some(run) = state.backups.restore() {
        return Err(refused(BackupConflict::Busy(Box::new(run.task.clone()))));
    }
    let from = Some(request.from_backup).filter(|it| !it.is_empty());
    let planning =
        Box::pin(plan(api, Request { target, undo, from, accept_gap: request.accept_gap }));
    let (plan, shown) = planning.await.map_err(refused)?;
    if request.dry_run {
        return Ok(RestoreResponse { plan: Some(shown), task: None });
    }
    if shown.free_bytes < plan.backup.bytes {
        return Err(refused(format!(
            "{} has too little free space beside its data; see --dry-run",
            shown.member
        )));
    }
    let task = begin(
        api,
        caller,
        Task::Restore(plan.for_log()),
        (MemberName(shown.member.clone()), state.epoch()),
    )
    .await?;
    Ok(RestoreResponse { plan: Some(shown), task: Some(task) })
}

async fn plan(api: &ApiState, request: Request) -> Result<(Plan, RestorePlan), BackupError> {
    let (config, state) = (api.configured.borrow().clone(), api.state());
    store::archive(store::configured(&config)?, &state)
        .ok_or_else(|| BackupError(BackupConflict::NoArchive.to_string()))?;
    let engine = store::engine(&config, &state, &api.peers)?;
    // The leader has all WAL that is not archived yet.
    let member = state.held().map_or(&api.me, |record| &record.holder);
    let unable =
        || BackupError(format!("{member} is not a reachable member with a section `backup`"));
    let facts = api.with_view(recent_facts).remove(member).ok_or_else(unable)?;
    let is_archived = flush(api).await;
    let plan = plan::plan(&engine, &engine.contents().await?, request).await?;
    let install =
        tokio::task::spawn_blocking(move || Install::find(Some(&config.postgresql.bin_dir), None))
            .await?;
    let install = &install.map_err(|why| BackupError(why.to_string()))?;
    let site = Site { engine: &engine, install, data_dir: &api.data_dir };
    site.check_tablespaces(&plan.backup.label, &engine.tablespaces(&plan.backup.label).await?)?;
    let last_commit = plan.last_commit(&engine, install, &api.data_dir).await?;
    let shown = RestorePlan {
        backup: plan.backup.label.clone(),
        timeline: plan.path.timeline.0,
        last_commit: last_commit.map(|at| at.to_string()).unwrap_or_default(),
        member: member.0.clone(),
        data_bytes: plan.backup.bytes,
        wal_bytes: plan.bytes() - plan.backup.bytes,
        free_bytes: facts.free_bytes,
        estimated_ms: estimate_ms(&state, &plan),
        keeps_present_data: !facts.has_previous_data,
        present_data_is_archived: is_archived,
    };
    Ok((plan, shown))
}

/// Scales the last drill; without one, a restore takes about as long as a full backup. 0 if neither is known.
fn estimate_ms(state: &ClusterState, plan: &Plan) -> u64 {
    let backups = &state.backups;
    let (bytes, ms) = match backups.last_success(&Task::Drill).map(|it| &it.result) {
        Some(Ok(Done::Drilled { bytes, recovery_ms, .. })) => (*bytes, *recovery_ms),
        _ => {
            let full =
                backups.results_of(&BACKUP).find(|it| it.run.task == BACKUP && it.result.is_ok());
            (plan.backup.bytes, full.map_or(0, howdah_core::backup::Ended::duration_ms))
        }
    };
    u64::try_from(u128::from(ms) * u128::from(plan.bytes()) / u128::from(bytes.max(1)))
        .unwrap_or(u64::MAX)
}

async fn cancel(api: &ApiState, caller: &Caller) -> Result<RestoreResponse, Status> {
    let own = api.clone();
    let work = async move {
        let state = own.state();
        let run = state.backups.restore().ok_or(conflict(BackupConflict::NotRunning))?;
        let (id, at) = (run.id, clock::wall());
        let cause = Diagnostic("an operator has cancelled it".to_owned());
        // A runner that is lost would never finish a restore that is decided.
        let command = if own.with_view(recent_facts).contains_key(&run.runner) {
            BackupCommand::CancelRestore { id, cause, at }
        } else {
            BackupCommand::End { id, result: Err(cause), recoverable_since: None, at }
        };
        apply(&own, Command::Backup(command)).await
    };
    audited(api, caller, Operation::CancelRestore, work, |()| Success::RestoreCancelled).await?;
    Ok(RestoreResponse::default())
}
