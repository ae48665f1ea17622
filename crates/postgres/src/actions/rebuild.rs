//! Creates or replaces a member's data: `initdb`, rewind, and copy.
//!
//! `initdb` and a copy write to a new directory, which replaces the data directory when it is
//! complete. A rewind changes the data directory itself: until it is finished, a marker prevents
//! PostgreSQL from being started. WAL that only this member has is saved before it is removed (rule
//! S10).

use std::path::Path;
use std::time::Duration;

use howdah_core::member::Origin;
use howdah_core::member::host::Answer;
use howdah_core::{Epoch, MemberName, Position, Timeline};

use super::start::{self, isolation};
use crate::clone;
use crate::control::ControlData;
use crate::datadir::Marker;
use crate::hba::HbaMode;
use crate::identity::{self, Loaded};
use crate::initdb::{self, InitdbOptions};
use crate::kept_wal::{self, KeptWal};
use crate::local::{LocalPostgres, RequestError};
use crate::rewind;
use crate::saved_wal::{self, Save, save_divergent_wal};
use crate::slots::slot_name;
use crate::{datadir, files};

/// At most this much diverged WAL is saved.
const LOST_WAL_BYTES_MAX: u64 = 1 << 30;
/// Time limit for replaying the WAL to its end before a rewind.
const REPLAY_LIMIT: Duration = Duration::from_secs(300);

/// Creates the first data of a new cluster.
pub async fn initdb(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    let options = initdb_options(&postgres.config.initdb);
    let superuser = &postgres.config.superuser;
    Ok(initdb::initdb(&postgres.install, &data_dir, &options, superuser).await?)
}

/// Parses options for initdb, such as `encoding=UTF8` or `--data-checksums`.
fn initdb_options(arguments: &[String]) -> InitdbOptions {
    let mut options = InitdbOptions { data_checksums: true, ..InitdbOptions::default() };
    for option in arguments {
        let option = option.trim_start_matches('-');
        match option.split_once('=') {
            Some(("encoding", encoding)) => options.encoding = encoding.to_owned(),
            Some(("locale", locale)) => options.locale = Some(locale.to_owned()),
            None if option == "data-checksums" => options.data_checksums = true,
            None if option == "no-data-checksums" => options.data_checksums = false,
            _ => options.extra.push(option.to_owned()),
        }
    }
    options
}

/// Prepares the removal of the WAL that the leader does not have: the server replays its WAL to the
/// end and stops cleanly, and the diverged WAL is saved.
pub async fn prepare_rewind(
    postgres: &LocalPostgres,
    source: &MemberName,
    epoch: Epoch,
    fork: Position,
) -> Result<(), RequestError> {
    stop_cleanly(postgres).await?;
    let control = ControlData::read(&postgres.install, &postgres.data_dir()).await?;
    rewind::rewind_possible(&control)?;
    let (end, _) = postgres.disk_end(&control).await?;
    check_source(postgres, &rewind_source(postgres, source)?).await?;
    save_diverged(postgres, &control, epoch, fork, end).await.map(drop)
}

pub(super) fn rewind_source(
    postgres: &LocalPostgres,
    source: &MemberName,
) -> Result<clone::Source, RequestError> {
    let user = &postgres.config.rewind.username;
    postgres.source(source, user)
}

/// Removes the WAL that the leader does not have, with pg_rewind.
pub async fn rewind(
    postgres: &LocalPostgres,
    source: &MemberName,
    fork: Position,
) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    let control = ControlData::read(&postgres.install, &data_dir).await?;
    let from = rewind_source(postgres, source)?;
    let kept = keep_common_wal(&data_dir, fork, &control).await?;
    rewind::run_rewind(&postgres.install, &data_dir, &from, |line| {
        if let Some(percent) = percent_of(line) {
            postgres.set_progress(percent, 0);
        }
        tracing::debug!(line, "pg_rewind");
    })
    .await?;
    if let Some(kept) = kept {
        let count = tokio::task::spawn_blocking(move || kept.put_back()).await??;
        tracing::debug!(count, "restored WAL that recovery may need");
    }
    rewind::finish_rewind(&postgres.settings(), &isolation(), HbaMode::ClientsBlocked)?;
    // If the leader no longer has WAL that the server needs, the marker remains, and the data is
    // copied next.
    if let Some(required) = start::required_wal(postgres).await?
        && let Some(why) = start::check_wal_available(postgres, &required, source)
    {
        return Err(why);
    }
    Ok(Marker::Rewinding.clear(&data_dir)?)
}

/// Keeps WAL from before the fork point, which recovery after the rewind may need and the source
/// may no longer have. If this fails, the data may have to be copied after the rewind.
async fn keep_common_wal(
    data_dir: &Path,
    fork: Position,
    control: &ControlData,
) -> Result<Option<KeptWal>, RequestError> {
    let (data_dir, size) = (data_dir.to_owned(), control.wal_segment_size);
    let kept = tokio::task::spawn_blocking(move || kept_wal::keep(&data_dir, fork.lsn, size));
    Ok(match kept.await? {
        Ok(kept) => Some(kept),
        Err(why) => {
            tracing::warn!(
                %why,
                "cannot keep WAL from before the fork point; the data may have to be copied"
            );
            None
        }
    })
}

/// Saves the WAL that is not part of the cluster's history, and a list of its transactions (rule
/// S10). Returns whether all of it was saved.
async fn save_diverged(
    postgres: &LocalPostgres,
    control: &ControlData,
    epoch: Epoch,
    fork: Position,
    end: Position,
) -> Result<bool, RequestError> {
    let data_dir = postgres.data_dir();
    let save = Save {
        segment_size: control.wal_segment_size,
        fork,
        end,
        dest_dir: saved_wal::dest_dir(&data_dir, epoch, fork, end)?,
        max_bytes: LOST_WAL_BYTES_MAX,
        data_dir,
    };
    let saved = save_divergent_wal(&postgres.install, &save).await?;
    tracing::info!(
        %fork, %end, commits = saved.commits,
        "saved the WAL that only this member had; `howdah history --lost` lists its transactions"
    );
    Ok(saved.is_complete())
}

/// Like `save_diverged`, before a copy. Data that cannot be read cannot be saved, but this does not
/// prevent the copy.
async fn save_diverged_before_copy(
    postgres: &LocalPostgres,
    epoch: Epoch,
) -> Result<bool, RequestError> {
    match find_diverged(postgres).await {
        Ok(Some((control, fork, end))) => save_diverged(postgres, &control, epoch, fork, end).await,
        Ok(None) => Ok(true),
        Err(why) => {
            tracing::warn!(%why, "cannot save the WAL that only this member may have");
            // An unfinished rewind leaves data that cannot be read. Its WAL was saved before.
            Ok(Marker::Rewinding.is_set(&postgres.data_dir())?)
        }
    }
}

/// The control file, the fork point and the disk end, if the data has WAL that is not part of the
/// cluster's history.
async fn find_diverged(
    postgres: &LocalPostgres,
) -> Result<Option<(ControlData, Position, Position)>, RequestError> {
    if !matches!(datadir::inspect(&postgres.data_dir())?, datadir::DataDir::Cluster(_)) {
        return Ok(None);
    }
    let control = ControlData::read(&postgres.install, &postgres.data_dir()).await?;
    let (end, history) = postgres.disk_end(&control).await?;
    // After a promotion by hand, the log may have granted the same timeline number to another member.
    let by_hand = match identity::load(&postgres.data_dir())? {
        Loaded::Valid(identity) if identity.origin == Origin::Other => {
            return Err(RequestError::Failed(
                "the point at which the data diverged is unknown".into(),
            ));
        }
        Loaded::Valid(identity) if identity.written_by_hand => Some(identity.floor),
        Loaded::Valid(identity) if identity.foreign != Timeline(0) => history
            .iter()
            .rfind(|entry| entry.timeline < identity.foreign && identity.foreign <= end.timeline)
            .map(|entry| Position { timeline: entry.timeline, lsn: entry.end }),
        _ => None,
    };
    // The cluster may have forked at an earlier position than this server.
    let fork =
        by_hand.into_iter().chain(postgres.state().timelines.foreign_from(end, &history)).min();
    Ok(fork.map(|fork| (control, fork, end)))
}

/// Stops the server cleanly, as pg_rewind requires, or kills it if it does not stop in time.
/// pg_rewind's own attempt to recover the data would fail because of standby.signal.
async fn stop_cleanly(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let control = ControlData::read(&postgres.install, &postgres.data_dir()).await?;
    let running = postgres.find_postmaster().await?.is_some();
    if control.state.is_clean() && !running {
        return Ok(());
    }
    if !running {
        let (end, _) = postgres.disk_end(&control).await?;
        let pid = postgres.start(None, false, isolation()).await?;
        let replayed = postgres
            .wait_until_ready(pid, REPLAY_LIMIT, |seen| {
                seen.in_recovery && seen.replayed.max(seen.received) >= end.lsn
            })
            .await;
        if let Err(why) = replayed {
            postgres.kill().await?;
            return Err(why);
        }
    }
    match start::shut_down(postgres, false).await? {
        Answer::StillRunning => postgres.kill().await,
        _ => Ok(()),
    }
}

async fn check_source(
    postgres: &LocalPostgres,
    source: &clone::Source,
) -> Result<(), RequestError> {
    let (_, password) = postgres.passwords()?;
    let check = rewind::check_source(source, &password, Duration::from_secs(5)).await?;
    if check.in_recovery {
        return Err(RequestError::Failed("the source of the rewind is in recovery".into()));
    }
    if !check.standby_signal {
        // pg_rewind would remove the target's standby.signal, and the target would then start
        // read-write.
        return Err(RequestError::Failed("the source of the rewind has no standby.signal".into()));
    }
    let newest = postgres.state().timelines.newest();
    if Some(check.checkpoint_timeline) != newest {
        return Err(RequestError::Failed(
            "the source of the rewind has not completed a checkpoint since its promotion".into(),
        ));
    }
    Ok(())
}

/// Parses a line such as `  123/456 kB (27%) copied`.
fn percent_of(line: &str) -> Option<u32> {
    let (before, _) = line.split_once("%)")?;
    before.rsplit_once('(')?.1.trim().parse().ok()
}

/// Copies the leader's data into a new directory.
pub async fn copy(
    postgres: &LocalPostgres,
    source: &MemberName,
    epoch: Epoch,
) -> Result<Answer, RequestError> {
    let data_dir = postgres.data_dir();
    if data_dir.exists() && datadir::is_mount_point(&data_dir)? {
        return Err(RequestError::Failed(format!(
            "{}: {}",
            data_dir.display(),
            datadir::MOUNT_POINT
        )));
    }
    let wal_saved = save_diverged_before_copy(postgres, epoch).await?;
    let user = postgres.config.replication.username.clone();
    let from = postgres.source(source, &user)?;
    let slot = postgres.state().settings.has_slots().then(|| slot_name(&postgres.config.name));
    tracing::info!(%source, %epoch, "copying the leader's data");
    clone::base_backup(&postgres.install, &data_dir, &from, slot.as_deref(), |progress| {
        let percent_done = progress.bytes.saturating_mul(100).checked_div(progress.total.max(1));
        let percent = percent_done.unwrap_or(0).min(100);
        postgres.set_progress(u32::try_from(percent).unwrap_or(100), progress.bytes);
    })
    .await?;
    Ok(Answer::Copied { wal_saved })
}

/// Replaces the data by the complete copy. The old directory is kept until this member streams with
/// the new data or, with `keep_old`, moved to `<data_dir>.diverged`.
pub async fn use_copy(postgres: &LocalPostgres, keep_old: bool) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    // This can delete the data that an earlier copy has replaced, which may take minutes.
    let replace = move || -> Result<(), RequestError> {
        if matches!(datadir::inspect(&data_dir)?, datadir::DataDir::Empty) {
            files::remove_tree(&data_dir)?;
        }
        if keep_old {
            clone::keep_old_data(&data_dir)?;
        }
        Ok(clone::swap_in(&data_dir)?)
    };
    tokio::task::spawn_blocking(replace).await?
}

/// Removes the data that a copy has replaced, if any. Called whenever this member begins to stream.
pub async fn remove_old_data(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    tokio::task::spawn_blocking(move || {
        kept_wal::remove_links(&data_dir)?;
        files::remove_tree(&clone::old_dir(&data_dir))
    })
    .await??;
    Ok(())
}
