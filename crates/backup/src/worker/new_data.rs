//! Gets new data for a member, and WAL for a rewind, from the store where this is configured.

use std::time::Duration;

use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::Archive;
use howdah_core::cluster::backup::catalog::Backup;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::member::host::Answer;
use howdah_core::{Epoch, MemberName, Position};
use howdah_postgres::actions::{copy, copy_pages, rebuild};
use howdah_postgres::error::RequestError;
use howdah_postgres::source;
use tokio::time::Instant;

use super::LocalBackups;
use super::first_data::{restore_other_cluster, restore_source};
use crate::pgbackrest::PgBackRest;
use crate::progress::Meter;
use crate::recovery::{Route, Site};
use crate::{BackupError, Result, Scope, file_name, store, wal};

/// If data from a backup has not helped, the next attempts within this time copy the leader.
const COPY_PAUSE: Duration = Duration::from_secs(3600);
/// Below this size, a copy from the leader is faster.
const MIN_BYTES: u64 = 1 << 30;

pub async fn first(local: &LocalBackups) -> std::result::Result<(), RequestError> {
    let Some(source) =
        local.node.config.backup.as_ref().and_then(|backup| backup.first_data.as_ref())
    else {
        return rebuild::initdb(&local.postgres).await;
    };
    Box::pin(restore_other_cluster(local, source)).await?;
    copy::use_copy(&local.postgres, false).await
}

impl LocalBackups {
    pub(super) fn engine(&self, config: &BackupConfig) -> Result<PgBackRest> {
        store::engine(&self.node, config, self.postgres.install().major)
    }

    /// Each phase appears as the progress of a copy.
    pub(super) fn meter(&self) -> Meter<'_> {
        Meter::new(|progress| self.postgres.data.set_progress(progress.percent, 0))
    }

    pub(super) fn site<'a, E>(&'a self, engine: &'a E, meter: &'a Meter<'a>) -> Site<'a, E> {
        let jobs = self.node.config.backup.as_ref().map_or(1, |backup| backup.jobs);
        Site {
            engine,
            install: self.postgres.install(),
            data_dir: self.node.data_dir(),
            jobs,
            meter,
        }
    }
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
        let backup = local.node.config.backup.as_ref().filter(|backup| backup.follows_archive());
        let Some(archive) = backup.and_then(|backup| backup.first_data.as_ref()) else {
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
    let copied_at = || local.copied_at.lock();
    if has_methods || copied_at().is_some_and(|at| at.elapsed() < COPY_PAUSE) {
        return Ok(None);
    }
    let mut stores = store::best_first(&local.node);
    if !stores.is_empty() && Box::pin(copy_pages::has_head_start(postgres)).await {
        stores.retain(|(config, ..)| config.use_for_copies == Some(true));
    }
    stores.retain(|(config, archive, _)| {
        config.use_for_copies != Some(false) && !archive.needs_backup
    });
    let mut outcome = Ok(None);
    for (config, archive, path) in stores {
        let engine = local.engine(config)?;
        let backup = match backup_for_copy(local, &engine, (config, &archive, &path)).await {
            Ok(Some(backup)) => backup,
            Ok(None) => return Ok(None),
            Err(why) => {
                outcome = Err(BackupError(format!("{}: {why}", config.destination)));
                continue;
            }
        };
        *copied_at() = Some(Instant::now());
        let wal_saved = rebuild::save_diverged_before_copy(postgres, epoch).await?;
        rebuild::link_wal_dir(postgres)?;
        tracing::info!(
            backup = backup.label,
            "restoring a backup instead of copying the leader's data"
        );
        let route =
            Route { backup: &backup, path: &path, archived_until: archive.next.lsn, damaged: None };
        local.site(&engine, &local.meter()).restore_standby(route).await?;
        return Ok(Some(Answer::Copied { wal_saved }));
    }
    outcome
}

/// The newest good backup, if complete WAL leads from it to the present. `None` if a copy is faster.
async fn backup_for_copy(
    local: &LocalBackups,
    engine: &PgBackRest,
    (config, archive, path): (&BackupConfig, &Archive, &WalPath),
) -> Result<Option<Backup>> {
    let is_wanted = config.use_for_copies.is_some();
    let limit = if is_wanted { COPY_PAUSE } else { local.postgres.timings().backup_catalog };
    let listing =
        tokio::time::timeout(limit, store::contents(&local.node, config, engine, Scope::All));
    let slow = |_| BackupError(format!("its listing takes more than {} s", limit.as_secs()));
    let contents = listing.await.map_err(slow)??;
    let catalog = &contents.catalog;
    let none = || BackupError("it has no good backup".to_owned());
    let backup = catalog.good(path).next().ok_or_else(none)?;
    if !is_wanted && backup.bytes < MIN_BYTES.max(archive.next.lsn.bytes_since(backup.start)) {
        return Ok(None);
    }
    match catalog.reach(path, backup.start).gap {
        Some(gap) => {
            Err(BackupError(format!("it lacks the segment {}", file_name(gap, path.segment_size))))
        }
        None => Ok(Some(backup.clone())),
    }
}
