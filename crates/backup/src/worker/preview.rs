//! What a restore of the whole cluster would do.

use howdah_config::backup::BackupConfig;
use howdah_core::MemberName;
use howdah_core::cluster::backup::{BackupConflict, RestorePlan, Target};
use howdah_core::status::BackupFacts;
use howdah_node::NodeHandle;

use super::{flush, store};
use crate::choice::{self, Offer, Planner};
use crate::plan::Request;
use crate::{BackupError, Result};

pub struct Preview<'a> {
    pub offer: Offer<'a>,
    pub for_log: RestorePlan,
    /// The member that would restore the data, and then lead.
    pub runner: MemberName,
    pub runner_facts: BackupFacts,
    /// All commits up to now are archived.
    pub is_archived: bool,
}

/// `store` is the name of a store, or empty for the best one.
pub async fn preview<'a>(
    node: &'a NodeHandle,
    request: &Request,
    store: &str,
) -> Result<Preview<'a>> {
    let (config, state, data_dir) = (&node.config, node.state(), node.data_dir());
    let stores = choice::named(store::configured(config)?, store)?;
    let (programs, major) =
        (config.postgresql.programs.clone(), state.postgres_major().unwrap_or_default());
    let install = howdah_postgres::spawn_blocking(move || programs.find(major)).await?;
    let install = &install.map_err(|why| BackupError(why.to_string()))?;
    // The leader has all WAL that is not archived yet.
    let runner = state.held().map_or(&node.me, |record| &record.holder).clone();
    let unable =
        || BackupError(format!("{runner} is not a reachable member with a section `backup`"));
    let runner_facts =
        node.with_view(|view| view.backup_facts().remove(&runner)).ok_or_else(unable)?;
    let (is_archived, archived) = flush(node).await;
    let planner = Planner { install, data_dir, request, accept_gap: "--accept-gap" };
    let mut offers = choice::offers(&stores, |store| offer(node, &planner, store)).await?;
    let mut for_log = offers[0].plan.for_log();
    if state.backups.has_two_stores() {
        planner.require_wal_until(&offers[0], archived)?;
        // Only the store of the last restore is known to have all WAL of the history that it has replaced.
        let undone = state.backups.last_restore().filter(|_| request.undo);
        if undone
            .is_some_and(|(run, _)| !offers.iter().any(|offer| run.uses(&offer.store.destination)))
        {
            planner.refuse_loss(&offers[0], "the other store may have more")?;
        }
        for_log.needs_all_wal =
            request.target == Target::Latest && !request.undo && !request.accept_gap;
    }
    Ok(Preview { offer: offers.remove(0), for_log, runner, runner_facts, is_archived })
}

async fn offer<'a>(
    node: &NodeHandle,
    planner: &Planner<'_>,
    config: &'a BackupConfig,
) -> Result<Offer<'a>> {
    let state = node.state();
    store::archive(config, &state)
        .ok_or_else(|| BackupError(BackupConflict::NoArchive.to_string()))?;
    let engine = store::engine(node, config, planner.install.major)?;
    let contents = store::contents(node, config, &engine).await?;
    let has_missed_restore = state.is_store_behind(&config.destination)
        && state
            .backups
            .last_restore()
            .is_some_and(|(_, timeline)| contents.newest_timeline() < timeline);
    if has_missed_restore && !matches!(planner.request.target, Target::Time(_)) {
        return Err(BackupError(
            "the store has received nothing since the last restore; name an earlier time with --at"
                .to_owned(),
        ));
    }
    planner.offer(config, engine, &contents).await
}
