//! What a restore of the whole cluster would do.

use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::{Archive, BackupConflict, RestorePlan, Target};
use howdah_core::status::BackupFacts;
use howdah_core::{Lsn, MemberName};
use howdah_node::NodeHandle;

use super::flush;
use crate::choice::{self, Offer, Opened, Planner};
use crate::plan::Request;
use crate::{BackupError, Result, Scope, store};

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
    let config = &node.config;
    let state = node.state();
    let data_dir = node.data_dir();
    let backup = store::configured(config)?;
    choice::named(backup, store)?;
    let programs = config.postgresql.programs.clone();
    let major = state.postgres_major().unwrap_or_default();
    let install = howdah_os::spawn_blocking(move || programs.find(major)).await?;
    let install = &install.map_err(|why| BackupError(why.to_string()))?;
    // The leader has all WAL that is not archived yet.
    let runner = state.held().map_or(&node.me, |record| &record.holder).clone();
    let unable = || BackupError(format!("{runner} is down, or has no section `backup`"));
    let runner_facts =
        node.with_view(|view| view.backup_facts().remove(&runner)).ok_or_else(unable)?;
    let (is_archived, archived) = flush(node).await;
    if !is_archived && runner_facts.has_previous_data && all_stores_fail(node, &runner_facts) {
        return Err(BackupError(format!(
            "no store accepts the last commits, and {runner} cannot keep its present data, because it keeps older data; \
             repair the store, or run `howdah restore --discard`"
        )));
    }
    let planner = Planner { install, data_dir, request, accept_gap: "--accept-gap" };
    let offer =
        planner.choose((backup, store), |store| open(node, store, (major, archived))).await?;
    let needs_all_wal = request.target == Target::Latest && !request.undo && !request.accept_gap;
    let for_log = RestorePlan { needs_all_wal, ..offer.plan.for_log() };
    Ok(Preview { offer, for_log, runner, runner_facts, is_archived })
}

fn all_stores_fail(node: &NodeHandle, facts: &BackupFacts) -> bool {
    let fails = |archive: &Archive| {
        facts.store(&archive.destination).is_some_and(|store| store.archive_error.is_some())
    };
    node.state().backups.archives().all(fails)
}

/// A store has received the WAL before `archived`.
pub async fn open(
    node: &NodeHandle,
    config: &BackupConfig,
    (major, archived): (u32, Lsn),
) -> Opened {
    if store::archive(config, &node.state()).is_none() {
        return Opened::Nothing(BackupConflict::NoArchive.to_string());
    }
    let read = async {
        let engine = store::engine(node, config, major)?;
        let mut contents = store::contents(node, config, &engine, Scope::All).await?;
        contents.log.iter_mut().for_each(|log| log.archived = archived);
        Ok((engine, contents))
    };
    read.await.into()
}
