//! Gets the first data of a cluster, new data for a member, and WAL for a rewind from the store where this is configured.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_config::backup::{BackupConfig, FirstData};
use howdah_core::member::host::Answer;
use howdah_core::{Epoch, MemberName, Position, Timeline};
use howdah_postgres::actions::{copy, rebuild};
use howdah_postgres::initdb::NEW_DATA;
use howdah_postgres::layout::{Place, Stage};
use howdah_postgres::local::RequestError;
use howdah_postgres::{files, source};
use tokio::time::Instant;

use super::{LocalBackups, store};
use crate::choice::{self, Offer, Planner};
use crate::pgbackrest::PgBackRest;
use crate::plan::{self, Request};
use crate::progress::Meter;
use crate::recovery::{Route, Site};
use crate::{BackupError, Contents, Engine, Result, wal};

/// If data from a backup has not helped, the next attempts within this time copy the leader.
const COPY_PAUSE: Duration = Duration::from_secs(3600);
/// Below this size, a copy from the leader is faster.
const MIN_BYTES: u64 = 1 << 30;

pub async fn first(local: &LocalBackups) -> std::result::Result<(), RequestError> {
    let Some(source) = local.node.config.backup.as_ref().and_then(|it| it.first_data.as_ref())
    else {
        return rebuild::initdb(&local.postgres).await;
    };
    Box::pin(restore_other_cluster(local, source)).await?;
    copy::use_copy(&local.postgres, false).await
}

impl LocalBackups {
    fn engine(&self, config: &BackupConfig) -> Result<PgBackRest> {
        store::engine(&self.node, config, self.postgres.install().major)
    }

    /// Each phase appears as the progress of a copy.
    fn meter(&self) -> Meter<'_> {
        Meter::new(|progress| self.postgres.data.set_progress(progress.percent, 0))
    }

    fn site<'a, E>(&'a self, engine: &'a E, meter: &'a Meter<'a>) -> Site<'a, E> {
        let jobs = self.node.config.backup.as_ref().map_or(1, |it| it.jobs);
        Site {
            engine,
            install: self.postgres.install(),
            data_dir: self.node.data_dir(),
            jobs,
            meter,
        }
    }
}

/// The archive that `backup.bootstrap` names. Its version of PostgreSQL is chosen. The inner error means that the store has
/// answered, and lacks that archive.
async fn open_other_archive(
    local: &LocalBackups,
    config: &BackupConfig,
    source: &FirstData,
) -> Result<Result<(PgBackRest, Contents)>> {
    let own = local.engine(config)?.at_time(source.store_as_of).await?;
    let names = own.archives().await?;
    let choose =
        || BackupError(format!("set backup.bootstrap.archive to one of {}", names.join(", ")));
    let name = match (&source.archive, &names[..]) {
        (Some(name), _) if names.contains(name) => name,
        (None, [only]) => only,
        (_, []) => {
            return Ok(Err(BackupError(format!(
                "{}.destination_path contains no archive",
                config.section()
            ))));
        }
        (Some(_), _) => return Ok(Err(choose())),
        (None, _) => return Err(choose()),
    };
    let engine = own.other_archive(name)?;
    let contents = engine.contents().await?;
    local.postgres.context.use_programs(contents.major)?;
    tracing::info!(archive = name, "reading the archive of another cluster");
    Ok(Ok((engine, contents)))
}

/// Restores the newest backup of the archive that a standby cluster follows.
async fn restore_source(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (engine, contents) =
        open_other_archive(local, store::configured(&local.node.config)?, source).await??;
    let request =
        Request { accept_gap: true, replaces_nothing: true, ..Request::new(source.target.clone()) };
    let plan = plan::plan(&engine, &contents, request, "").await?;
    rebuild::link_wal_dir(&local.postgres)?;
    let route = Route { backup: &plan.backup, path: &plan.path, archived_until: plan.reach.end };
    local.site(&engine, &local.meter()).restore_standby(route).await?;
    Ok(source::set_configuration_aside(&Place::of(local.node.data_dir())?.stage(Stage::New))?)
}

/// The best restore that the stores offer, and a timeline that none of them has.
async fn plan_first_data<'a>(
    local: &'a LocalBackups,
    source: &FirstData,
) -> Result<(Offer<'a>, Timeline)> {
    let mut stores = choice::named(store::configured(&local.node.config)?, "")?;
    stores.retain(|config| source.store_as_of.is_none() || !config.is_directory());
    let (mut opened, mut unreadable) = (BTreeMap::new(), None);
    for config in &stores {
        let answer = open_other_archive(local, config, source).await;
        unreadable = answer.as_ref().err().map(ToString::to_string).or(unreadable);
        opened.insert(config.name, answer.flatten());
    }
    let names: BTreeSet<&str> =
        opened.values().flatten().map(|(engine, _)| engine.archive_name()).collect();
    if names.len() > 1 {
        let names = Vec::from_iter(names).join(", ");
        return Err(BackupError(format!("set backup.bootstrap.archive to one of {names}")));
    }
    let highest =
        opened.values().flatten().filter_map(|(_, contents)| contents.history_files.last()).max();
    let timeline = Timeline(highest.map_or(1, |it| it.0).saturating_add(1));
    let request = &Request {
        accept_gap: source.accept_gap,
        replaces_nothing: true,
        ..Request::new(source.target.clone())
    };
    let (install, data_dir) = (local.postgres.install(), local.node.data_dir());
    let (planner, opened) = (
        &Planner { install, data_dir, request, accept_gap: "`backup.bootstrap.accept_gap: true`" },
        &opened,
    );
    let offer = |config: &'a BackupConfig| async move {
        let (engine, contents) =
            opened[&config.name].as_ref().map_err(|why| BackupError(why.0.clone()))?;
        planner.offer(config, engine.clone(), contents).await
    };
    let best = choice::offers(&stores, offer).await?.remove(0);
    if let Some(why) = unreadable {
        planner.refuse_loss(&best, &format!("the other store cannot be read ({why})"))?;
    }
    Ok((best, timeline))
}

async fn restore_other_cluster(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (Offer { engine, plan, .. }, timeline) = plan_first_data(local, source).await?;
    if let Some(flaw) = plan.backup.flaw {
        tracing::warn!(backup = plan.backup.label, "the best backup for the first data {flaw}");
    }
    tracing::info!(backup = plan.backup.label, "restoring the first data");
    rebuild::link_wal_dir(&local.postgres)?;
    let route = Route { backup: &plan.backup, path: &plan.path, archived_until: plan.reach.end };
    local.site(&engine, &local.meter()).restore(&plan.for_log(), route, (timeline, None)).await?;
    let marker = Place::of(local.node.data_dir())?.stage(Stage::New).join(NEW_DATA);
    Ok(files::write_atomic(&marker, b"", 0o600)?)
}

pub async fn rewind(
    local: &LocalBackups,
    source: &MemberName,
    fork: Position,
) -> std::result::Result<(), RequestError> {
    let postgres = &local.postgres;
    for (config, _, path) in store::best_first(&local.node) {
        let fetch = async {
            let engine = local.engine(config)?;
            wal::fetch_for_rewind(
                &engine,
                postgres.install().major,
                &postgres.data_dir(),
                (&path, fork),
            )
            .await
        };
        // The engine ends the transfer of a segment that makes no progress.
        let Err(why) = Box::pin(fetch).await else { break };
        tracing::warn!(%why, "cannot fetch the WAL for the rewind from the archive");
    }
    rebuild::rewind(postgres, source, fork).await
}

pub async fn copy(
    local: &LocalBackups,
    source: &MemberName,
    epoch: Epoch,
) -> std::result::Result<Answer, RequestError> {
    if epoch == Epoch(0) {
        let backup = local.node.config.backup.as_ref().filter(|it| it.follows_archive());
        let Some(archive) = backup.and_then(|it| it.first_data.as_ref()) else {
            return Box::pin(source::copy(&local.postgres, source)).await;
        };
        Box::pin(restore_source(local, archive)).await?;
        return Ok(Answer::Copied { wal_saved: false });
    }
    local.postgres.context.use_programs_of_cluster()?;
    match Box::pin(restore_standby(local, epoch)).await {
        Ok(Some(answer)) => return Ok(answer),
        Ok(None) => {}
        Err(why) => {
            tracing::warn!(%why, "cannot restore a backup; copying the data of {source} instead")
        }
    }
    copy::copy(&local.postgres, source, epoch).await
}

/// `None` if a copy is better.
async fn restore_standby(local: &LocalBackups, epoch: Epoch) -> Result<Option<Answer>> {
    let postgres = &local.postgres;
    let has_methods = !local.node.config.postgresql.hooks.replica_methods.is_empty();
    let mut stores = store::best_first(&local.node);
    stores.retain(|(config, archive, _)| {
        config.use_for_copies != Some(false) && !has_methods && !archive.needs_backup
    });
    let Some((config, archive, path)) = stores.into_iter().next() else { return Ok(None) };
    let copied_at = || local.copied_at.lock();
    if copied_at().is_some_and(|at| at.elapsed() < COPY_PAUSE) {
        return Ok(None);
    }
    let engine = local.engine(config)?;
    let limit = if config.use_for_copies.is_some() {
        COPY_PAUSE
    } else {
        postgres.timings().backup_catalog
    };
    let Ok(contents) =
        tokio::time::timeout(limit, store::contents(&local.node, config, &engine)).await
    else {
        return Ok(None);
    };
    let catalog = contents?.catalog;
    let Some(backup) = catalog.good(&path).next() else { return Ok(None) };
    let is_faster = backup.bytes >= MIN_BYTES.max(archive.next.lsn.bytes_since(backup.start));
    if catalog.reach(&path, backup.start).gap.is_some()
        || !config.use_for_copies.unwrap_or(is_faster)
    {
        return Ok(None);
    }
    *copied_at() = Some(Instant::now());
    let wal_saved = rebuild::save_diverged_before_copy(postgres, epoch).await?;
    rebuild::link_wal_dir(postgres)?;
    tracing::info!(
        backup = backup.label,
        "restoring a backup instead of copying the leader's data"
    );
    let route = Route { backup, path: &path, archived_until: archive.next.lsn };
    local.site(&engine, &local.meter()).restore_standby(route).await?;
    Ok(Some(Answer::Copied { wal_saved }))
}
