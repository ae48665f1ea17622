//! Plans a restore of the whole cluster, begins it, cancels it, or deletes the previous data.

use std::time::Duration;

use howdah_backup::plan::Request;
use howdah_backup::worker::flush;
use howdah_backup::worker::preview::{Preview, preview};
use howdah_core::Lsn;
use howdah_core::cluster::backup::{BackupCommand, BackupConflict, StoreTask, Target};
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::standby_cluster::StandbyRefusal;
use howdah_core::ids::millis;
use howdah_core::text::{Diagnostic, plain};
use howdah_node::clock;
use howdah_rpc::access::Caller;
use howdah_rpc::control::restore_request::Action;
use howdah_rpc::control::{RestorePlan, RestoreRequest, RestoreResponse};
use tonic::Status;

use super::backups::{self, BeginTask, conflict, refused};
use crate::local::Local;
use crate::runner::{Outcome, Perform, Run};

/// PostgreSQL's limit for the name of a restore point.
const MAX_NAME: usize = 63;
const LEADER_LIMIT: Duration = Duration::from_secs(2);
/// The applications and the subscriptions. Any role can read these columns. The pattern matches the sessions of standbys.
const OUTSIDE: &str = "SELECT DISTINCT format('%s in %s', concat_ws(' as ', nullif(application_name, ''), usename), datname) \
    FROM pg_stat_activity WHERE usename <> current_user AND datname IS NOT NULL AND application_name <> 'howdah' \
    AND application_name !~ '-[0-9a-f]{16}$' ORDER BY 1 LIMIT 10; \
    SELECT format('%s in %s', subname, datname) FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
    WHERE subenabled ORDER BY 1 LIMIT 10";

pub(super) async fn answer(
    local: &Local,
    caller: &Caller,
    request: RestoreRequest,
) -> Result<RestoreResponse, Status> {
    let node = &local.node;
    let state = node.state();
    if state.is_standby_cluster() {
        return Err(super::refused(OperationError::StandbyCluster(StandbyRefusal::NeedsPrimary)));
    }

    let (target, undo) = match request.action {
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
            let begin =
                BeginTask { task: StoreTask::Discard, runner, epoch: state.epoch(), destination };
            let task = backups::run(node, caller, begin).await?;
            return Ok(RestoreResponse { task: Some(task), ..RestoreResponse::default() });
        }
        ref other => (target(other.as_ref().unwrap_or(&Action::Latest(false)))?, false),
    };
    if let Some(other) =
        state.activities().find(|activity| activity.refuses(ActivityRequest::Restore))
    {
        return Err(refused(other.rejection()));
    }
    let from = Some(request.from_backup.clone()).filter(|label| !label.is_empty());
    let wanted = Request { undo, from, accept_gap: request.accept_gap, ..Request::new(target) };
    Box::pin(plan_and_begin(local, caller, &request, &wanted)).await
}

pub(super) fn target(action: &Action) -> Result<Target, Status> {
    Ok(match action {
        Action::AtMicros(micros) => Target::Time(*micros),
        Action::ToLsn(lsn) => Target::Lsn(Lsn(*lsn)),
        Action::ToName(name)
            if (1..=MAX_NAME).contains(&name.len()) && !name.contains(char::is_control) =>
        {
            Target::Name(name.clone())
        }
        Action::Latest(true) => Target::Latest,
        _ => {
            let text = "the request contains no valid target; a name has 1 to 63 bytes";
            return Err(Status::invalid_argument(text));
        }
    })
}

async fn plan_and_begin(
    local: &Local,
    caller: &Caller,
    request: &RestoreRequest,
    wanted: &Request,
) -> Result<RestoreResponse, Status> {
    let node = &local.node;
    let state = node.state();
    let (preview, outside) =
        tokio::join!(Box::pin(preview(node, wanted, &request.store)), Box::pin(outside(local)));
    let mut preview = preview.map_err(refused)?;
    preview.for_log.keeps_closed = request.keep_closed;
    let store = if state.backups.has_two_stores() { preview.offer.store.name.as_str() } else { "" };
    let (applications, subscriptions) = outside.unwrap_or_default();
    let stays_closed = request.keep_closed || state.backups.is_closed;
    let plan =
        Some(RestorePlan { applications, subscriptions, stays_closed, ..shown(&preview, store) });
    if request.dry_run {
        return Ok(RestoreResponse { plan, ..RestoreResponse::default() });
    }
    if preview.runner_facts.free_bytes < preview.offer.plan.backup.bytes {
        let runner = preview.runner;
        return Err(refused(format!(
            "{runner} has too little free space beside its data; see --dry-run"
        )));
    }
    let destination = preview.offer.store.destination.clone();
    let task = StoreTask::Restore(preview.for_log);
    let task = backups::run(
        node,
        caller,
        BeginTask { task, runner: preview.runner, epoch: state.epoch(), destination },
    )
    .await?;
    Ok(RestoreResponse { plan, task: Some(task), ..RestoreResponse::default() })
}

/// The applications and the subscriptions of the leader; `None` if it does not answer.
async fn outside(local: &Local) -> Option<(Vec<String>, Vec<String>)> {
    let leader = local.node.state().held()?.holder.clone();
    let session =
        local.postgres.as_ref()?.roles.client_session(&leader, LEADER_LIMIT).await.ok()?;
    let mut lists =
        session.rows(OUTSIDE).await.ok()?.into_iter().map(|rows| {
            rows.iter().filter_map(|row| row.text(0, "a name").ok()).map(plain).collect()
        });
    lists.next().zip(lists.next())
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
        ..RestorePlan::default()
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
