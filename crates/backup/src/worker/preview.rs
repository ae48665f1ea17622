//! What a restore of the whole cluster would do.

use howdah_core::MemberName;
use howdah_core::cluster::backup::BackupConflict;
use howdah_core::status::BackupFacts;
use howdah_node::NodeHandle;

use super::{flush, store};
use crate::forecast::{Forecast, forecast};
use crate::plan::{self, Plan, Request};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Result};

pub struct Preview {
    pub plan: Plan,
    pub forecast: Forecast,
    /// The member that would restore the data, and then lead.
    pub runner: MemberName,
    pub runner_facts: BackupFacts,
    /// All commits up to now are archived.
    pub is_archived: bool,
}

pub async fn preview(node: &NodeHandle, request: Request) -> Result<Preview> {
    let (config, state, data_dir) = (&node.config, node.state(), node.data_dir());
    let backup = store::configured(config)?;
    store::archive(backup, &state)
        .ok_or_else(|| BackupError(BackupConflict::NoArchive.to_string()))?;
    let (programs, major) =
        (config.postgresql.programs.clone(), state.postgres_major().unwrap_or_default());
    let install = howdah_postgres::spawn_blocking(move || programs.find(major)).await?;
    let install = &install.map_err(|why| BackupError(why.to_string()))?;
    let engine = &store::engine(node, install.major)?;
    // The leader has all WAL that is not archived yet.
    let runner = state.held().map_or(&node.me, |record| &record.holder).clone();
    let unable =
        || BackupError(format!("{runner} is not a reachable member with a section `backup`"));
    let runner_facts =
        node.with_view(|view| view.backup_facts().remove(&runner)).ok_or_else(unable)?;
    let is_archived = flush(node).await;
    let contents = store::contents(node, engine).await?;
    let plan = plan::plan(engine, &contents, request, "--accept-gap").await?;
    let site = Site { engine, install, data_dir, jobs: backup.jobs, meter: &Meter::new(|_| ()) };
    site.check(&plan.backup).await?;
    let forecast = forecast(&site, &plan, &contents.catalog).await?;
    Ok(Preview { plan, forecast, runner, runner_facts, is_archived })
}
