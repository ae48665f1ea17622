//! What a restore of the whole cluster would do.

use howdah_core::backup::{BACKUP, BackupConflict, Done, Ended, Task};
use howdah_core::report::BackupFacts;
use howdah_core::{ClusterState, MemberName};
use howdah_node::NodeHandle;
use howdah_postgres::install::Install;

use super::{flush, store};
use crate::plan::{self, Plan, Request};
use crate::recovery::Site;
use crate::{BackupError, Engine, Result};

pub struct Preview {
    pub plan: Plan,
    /// The member that would restore the data, and then lead.
    pub runner: MemberName,
    pub runner_facts: BackupFacts,
    /// The last commit that would be restored.
    pub last_commit: Option<jiff::Timestamp>,
    /// 0 if it is unknown.
    pub estimated_ms: u64,
    /// All commits up to now are archived.
    pub is_archived: bool,
}

pub async fn preview(node: &NodeHandle, request: Request) -> Result<Preview> {
    let (config, state, data_dir) = (node.configured(), node.state(), node.data_dir());
    store::archive(store::configured(&config)?, &state)
        .ok_or_else(|| BackupError(BackupConflict::NoArchive.to_string()))?;
    let engine = store::engine(&config, &state, &node.statuses)?;
    // The leader has all WAL that is not archived yet.
    let runner = state.held().map_or(&node.me, |record| &record.holder).clone();
    let unable =
        || BackupError(format!("{runner} is not a reachable member with a section `backup`"));
    let runner_facts =
        node.with_view(|view| view.backup_facts().remove(&runner)).ok_or_else(unable)?;
    let is_archived = flush(node).await;
    let plan = plan::plan(&engine, &engine.contents().await?, request).await?;
    let find_install = move || Install::find(Some(&config.postgresql.bin_dir), None);
    let install = tokio::task::spawn_blocking(find_install).await?;
    let install = &install.map_err(|why| BackupError(why.to_string()))?;
    let site = Site { engine: &engine, install, data_dir };
    site.check_tablespaces(&plan.backup.label, &engine.tablespaces(&plan.backup.label).await?)?;
    let last_commit = plan.last_commit(&engine, install, data_dir).await?;
    let estimated_ms = estimate_ms(&state, &plan);
    Ok(Preview { plan, runner, runner_facts, last_commit, estimated_ms, is_archived })
}

/// Scales the last drill; without one, a restore takes about as long as a full backup. 0 if neither is known.
fn estimate_ms(state: &ClusterState, plan: &Plan) -> u64 {
    let backups = &state.backups;
    let (bytes, ms) = match backups.last_success(&Task::Drill).map(|it| &it.result) {
        Some(Ok(Done::Drilled { bytes, recovery_ms, .. })) => (*bytes, *recovery_ms),
        _ => {
            let full =
                backups.results_of(&BACKUP).find(|it| it.run.task == BACKUP && it.result.is_ok());
            (plan.backup.bytes, full.map_or(0, Ended::duration_ms))
        }
    };
    u64::try_from(u128::from(ms) * u128::from(plan.bytes()) / u128::from(bytes.max(1)))
        .unwrap_or(u64::MAX)
}
