//! Gets the first data of a cluster, new data for a member, and WAL for a rewind from the store where this is configured.

use std::time::Duration;

use howdah_config::backup::FirstData;
use howdah_core::member::host::Answer;
use howdah_core::{Epoch, MemberName, Position, Timeline};
use howdah_postgres::actions::{copy, rebuild};
use howdah_postgres::initdb::NEW_DATA;
use howdah_postgres::layout::{Place, Stage};
use howdah_postgres::local::RequestError;
use howdah_postgres::{files, source};
use tokio::time::Instant;

use super::{LocalBackups, store};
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
    fn engine(&self) -> Result<PgBackRest> {
        store::engine(&self.node, self.postgres.install().major)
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

/// The archive that `backup.bootstrap` names. Its version of PostgreSQL is chosen.
async fn open_other_archive(
    local: &LocalBackups,
    source: &FirstData,
) -> Result<(PgBackRest, Contents)> {
    let own = local.engine()?;
    let names = own.archives().await?;
    let name = match (&source.archive, &names[..]) {
        (Some(name), _) if names.contains(name) => name,
        (None, [only]) => only,
        (_, []) => {
            return Err(BackupError("backup.destination_path contains no archive".to_owned()));
        }
        _ => {
            return Err(BackupError(format!(
                "set backup.bootstrap.archive to one of {}",
                names.join(", ")
            )));
        }
    };
    let engine = own.other_archive(name)?;
    let contents = engine.contents().await?;
    local.postgres.context.use_programs(contents.major)?;
    tracing::info!(archive = name, "reading the archive of another cluster");
    Ok((engine, contents))
}

/// Restores the newest backup of the archive that a standby cluster follows.
async fn restore_source(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (engine, contents) = open_other_archive(local, source).await?;
    let request =
        Request { accept_gap: true, replaces_nothing: true, ..Request::new(source.target.clone()) };
    let plan = plan::plan(&engine, &contents, request, "").await?;
    rebuild::link_wal_dir(&local.postgres)?;
    let route = Route { backup: &plan.backup, path: &plan.path, archived_until: plan.reach.end };
    local.site(&engine, &local.meter()).restore_standby(route).await?;
    Ok(source::set_configuration_aside(&Place::of(local.node.data_dir())?.stage(Stage::New))?)
}

async fn restore_other_cluster(local: &LocalBackups, source: &FirstData) -> Result<()> {
    let (engine, contents) = open_other_archive(local, source).await?;
    let request = Request {
        accept_gap: source.accept_gap,
        replaces_nothing: true,
        ..Request::new(source.target.clone())
    };
    let plan =
        plan::plan(&engine, &contents, request, "`backup.bootstrap.accept_gap: true`").await?;
    if let Some(flaw) = plan.backup.flaw {
        tracing::warn!(backup = plan.backup.label, "the best backup for the first data {flaw}");
    }
    tracing::info!(backup = plan.backup.label, "restoring the first data");
    let timeline = Timeline(contents.history_files.last().map_or(1, |it| it.0).saturating_add(1));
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
    let (postgres, state) = (&local.postgres, local.postgres.state());
    if let Some((_, path)) =
        local.node.config.backup.as_ref().and_then(|it| store::archive(it, &state))
    {
        let fetch = async {
            let engine = local.engine()?;
            wal::fetch_for_rewind(
                &engine,
                postgres.install().major,
                &postgres.data_dir(),
                (&path, fork),
            )
            .await
        };
        // The engine ends the transfer of a segment that makes no progress.
        if let Err(why) = Box::pin(fetch).await {
            tracing::warn!(%why, "cannot fetch the WAL for the rewind from the archive");
        }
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
    let (postgres, state) = (&local.postgres, local.postgres.state());
    let has_methods = !local.node.config.postgresql.hooks.replica_methods.is_empty();
    let Some(config) = local
        .node
        .config
        .backup
        .as_ref()
        .filter(|it| it.use_for_copies != Some(false) && !has_methods)
    else {
        return Ok(None);
    };
    let Some((archive, path)) = store::archive(config, &state).filter(|(it, _)| !it.needs_backup)
    else {
        return Ok(None);
    };
    let copied_at = || local.copied_at.lock();
    if copied_at().is_some_and(|at| at.elapsed() < COPY_PAUSE) {
        return Ok(None);
    }
    let engine = local.engine()?;
    let limit = if config.use_for_copies.is_some() {
        COPY_PAUSE
    } else {
        postgres.timings().backup_catalog
    };
    let Ok(contents) = tokio::time::timeout(limit, store::contents(&local.node, &engine)).await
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
