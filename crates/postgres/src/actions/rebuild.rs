//! Creates a member's data with `initdb`, or rewinds it.
//!
//! A rewind changes the data directory itself: until it is finished, a marker prevents
//! PostgreSQL from being started. WAL that only this member has is saved before it is removed (rule
//! S10).

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use howdah_core::member::Origin;
use howdah_core::member::host::{Access, Answer, RepairFailure, ServerStatus};
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, MemberName, Position, Timeline};
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::settings::PgSettings;
use howdah_pgdata::create::initdb::{self, FirstContents, InitdbOptions};
use howdah_pgdata::create::{clone, rewind};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::{self, DataDir, Marker};
use howdah_pgdata::data::identity::{self, Loaded};
use howdah_pgdata::data::kept_log;
use howdah_pgdata::files::{FileError, IoContext as _};
use howdah_pgdata::wal::kept_wal::{self, KeptWal};
use howdah_pgdata::wal::saved_wal::{self, Save, save_divergent_wal};

use super::start::{self, isolation};
use super::{copy_pages, rewind_room, stop, until_epoch_ends};
use crate::error::RequestError;
use crate::local::LocalPostgres;
use crate::local::start::{StartAs, StartOptions};

/// At most this much diverged WAL is saved.
const LOST_WAL_BYTES_MAX: u64 = 1 << 30;

/// Creates the first data of a new cluster.
pub async fn initdb(postgres: &LocalPostgres) -> Result<(), RequestError> {
    if let Some(method) = &postgres.context.current_config().postgresql.hooks.bootstrap {
        return super::restore::bootstrap(postgres, method).await;
    }
    let data_dir = postgres.data_dir();
    link_wal_dir(postgres)?;
    let options = initdb_options(&postgres.context.config.bootstrap.initdb);
    let superuser = &postgres.context.config.postgresql.authentication.superuser.username;
    let to = initdb::stage(postgres.install(), &data_dir, &options, superuser).await?;
    if postgres.context.config.bootstrap.first_contents != FirstContents::default() {
        let settings = PgSettings { data_dir: to.new_data(), ..postgres.configuration.settings() };
        let password =
            postgres.context.config.postgresql.authentication.superuser.password.as_ref();
        Box::pin(crate::local::first_contents::fill(
            &postgres.context.config.bootstrap.first_contents,
            postgres.install(),
            &settings,
            password,
        ))
        .await?;
    }
    Ok(initdb::finish(&data_dir, &to)?)
}

/// Links `pg_wal` in an empty data directory to the configured directory. New data keeps such a link.
pub fn link_wal_dir(postgres: &LocalPostgres) -> Result<(), FileError> {
    let data_dir = postgres.data_dir();
    let link = postgres.data_dir().join("pg_wal");
    let Some(wal_dir) = &postgres.context.config.postgresql.wal_dir else { return Ok(()) };
    if link.is_symlink()
        || !matches!(datadir::inspect(&data_dir)?, DataDir::Missing | DataDir::Empty)
    {
        return Ok(());
    }
    for dir in [wal_dir, &data_dir] {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).context("create", dir)?;
    }
    // A copy would replace the files, which may be the WAL of another server.
    if std::fs::read_dir(wal_dir)
        .context("read", wal_dir)?
        .flatten()
        .any(|entry| entry.file_name() != "lost+found")
    {
        return Err(std::io::Error::from(std::io::ErrorKind::DirectoryNotEmpty))
            .context("use", wal_dir);
    }
    std::os::unix::fs::symlink(wal_dir, &link).context("create", &link)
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
) -> Result<Answer, RequestError> {
    // After an earlier rewind, the server can need WAL that only the source of that rewind had. It would wait for it for ever.
    if postgres.server.find_postmaster().await?.is_none()
        && let Some(end) = start::missing_wal(postgres).await?
    {
        let why =
            format!("the data needs WAL up to {end}, which is not part of the cluster's history");
        return Ok(Answer::RepairFailed(RepairFailure::NeedsLostWal, Diagnostic(why)));
    }
    // This precedes the replay, after which the data no longer shows that it was a primary's.
    if let Some(why) = Box::pin(copy_pages::beats_rewind(postgres, source)).await {
        return Ok(Answer::RepairFailed(RepairFailure::CopyIsSmaller, Diagnostic(why)));
    }
    stop_cleanly(postgres).await.map_err(|why| rewind_room::blame_full_volume(postgres, why))?;
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    rewind::rewind_possible(&control)?;
    let (end, _) = postgres.data.disk_end(&control).await?;
    check_source(postgres, &rewind_source(postgres, source)?).await?;
    let saved = save_diverged(postgres, &control, epoch, fork, end).await;
    saved.map_err(|why| RequestError::OwnVolume(why.to_string()))?;
    Ok(Answer::Done)
}

pub(super) fn rewind_source(
    postgres: &LocalPostgres,
    source: &MemberName,
) -> Result<clone::Source, RequestError> {
    let user = &postgres.context.config.postgresql.authentication.rewind.username;
    postgres.roles.source(source, user)
}

/// Removes the WAL that the leader does not have, with pg_rewind.
pub async fn rewind(
    postgres: &LocalPostgres,
    source: &MemberName,
    fork: Position,
) -> Result<(), RequestError> {
    postgres.data.set_progress(0, 0);
    let data_dir = postgres.data_dir();
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let from = rewind_source(postgres, source)?;
    let kept = keep_common_wal(&data_dir, fork, &control).await?;
    let database = check_source(postgres, &from).await?;
    let epoch = postgres.state().epoch();
    keep_log(postgres).await?;
    let lacks_files = tokio::select! {
        result = rewind_room::make(postgres, &from, &control, fork) => result?,
        why = until_epoch_ends(postgres, epoch) => return Err(why),
    };
    let mut found = None;
    let mut is_idle = false;
    let rewinding =
        rewind::run_rewind(postgres.install(), &data_dir, &control, &from, database, |line| {
            if let Some(percent) = percent_of(line) {
                postgres.data.set_progress(percent, 0);
            }
            found = found.or(fork_of(line));
            is_idle |= line.ends_with("no rewind required");
            tracing::debug!(line, "pg_rewind");
        });
    tokio::select! {
        result = rewinding => result?,
        why = until_epoch_ends(postgres, epoch) => return Err(why),
    }
    // A history file can name a timeline that was never reached. The marker remains, so the data is copied next.
    if let Some(found) = found.filter(|found| *found > fork.lsn) {
        let why = format!("pg_rewind has assumed that the data diverges at {found}, not at {fork}");
        return Err(RequestError::Failed(why));
    }
    // pg_rewind ignores WAL that a standby has received but not replayed, so a repetition would not help.
    let was_idle = postgres.data.idle_rewind.send_replace(is_idle.then_some(fork)) == Some(fork);
    if is_idle && (was_idle || lacks_files) {
        let why = format!("pg_rewind does not remove the WAL after {fork}");
        return Err(RequestError::Failed(why));
    }
    postgres.diagnosis.forget_damage();
    if let Some(kept) = kept {
        let count = howdah_os::spawn_blocking(move || kept.put_back()).await??;
        tracing::debug!(count, "restored WAL that recovery may need");
    }
    rewind::finish_rewind(
        &postgres.configuration.settings(),
        &isolation(),
        HbaMode::ClientsBlocked,
    )?;
    // If the leader no longer has WAL that the server needs, the marker remains, and the data is
    // copied next.
    if let Some(required) = start::required_wal(postgres).await?
        && let Some(why) = start::check_wal_available(postgres, &required, source)
    {
        return Err(why);
    }
    Ok(Marker::Rewinding.clear(&data_dir)?)
}

async fn keep_log(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    match howdah_os::spawn_blocking(move || kept_log::keep(&data_dir, kept_log::KEPT_BYTES)).await?
    {
        Ok(kept) => {
            tracing::info!("PostgreSQL's log from before the rewind is in {}", kept.display())
        }
        Err(why) => tracing::warn!(%why, "cannot keep PostgreSQL's log from before the rewind"),
    }
    Ok(())
}

/// Keeps WAL from before the fork point, which recovery after the rewind may need and the source
/// may no longer have. If this fails, the data may have to be copied after the rewind.
async fn keep_common_wal(
    data_dir: &Path,
    fork: Position,
    control: &ControlData,
) -> Result<Option<KeptWal>, RequestError> {
    let data_dir = data_dir.to_owned();
    let size = control.wal_segment_size;
    let kept = howdah_os::spawn_blocking(move || kept_wal::keep(&data_dir, fork.lsn, size));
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
    let saved = save_divergent_wal(postgres.install(), &save).await?;
    if saved.is_complete() {
        tracing::info!(
            %fork, %end, commits = saved.commits,
            "saved the WAL that only this member had; `howdah history --lost` lists its transactions"
        );
    } else {
        tracing::warn!(%fork, %end, "only a part of the WAL that only this member had could be saved; it may have had further commits");
    }
    if let Err(why) = howdah_os::spawn_blocking(move || saved_wal::prune(&save.data_dir)).await? {
        tracing::warn!(%why, "cannot remove WAL that earlier rewinds have saved");
    }
    Ok(saved.is_complete())
}

/// Like `save_diverged`, before a copy. Data that cannot be read cannot be saved, but this does not
/// prevent the copy.
pub async fn save_diverged_before_copy(
    postgres: &LocalPostgres,
    epoch: Epoch,
) -> Result<bool, RequestError> {
    // The WAL of another major version belongs to another history. The member's decision says whether such data is kept.
    let majors = howdah_pgdata::install::data_major(&postgres.data_dir())
        .zip(postgres.state().postgres_major());
    if majors.is_some_and(|(own, of_cluster)| own != of_cluster) {
        return Ok(true);
    }
    match find_diverged(postgres).await {
        Ok(Some((control, fork, end))) => save_diverged(postgres, &control, epoch, fork, end).await,
        Ok(None) => Ok(true),
        // An unfinished rewind leaves data that cannot be read. Its WAL was saved before.
        Err(_) if Marker::Rewinding.is_set(&postgres.data_dir())? => Ok(true),
        Err(why) => {
            tracing::warn!(%why, "cannot save the WAL that only this member may have");
            Ok(false)
        }
    }
}

/// The control file, the fork point and the disk end, if the data has WAL that is not part of the
/// cluster's history.
pub(super) async fn find_diverged(
    postgres: &LocalPostgres,
) -> Result<Option<(ControlData, Position, Position)>, RequestError> {
    if matches!(datadir::inspect(&postgres.data_dir())?, DataDir::Missing | DataDir::Empty) {
        return Ok(None);
    }
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    let (end, history) = postgres.data.disk_end(&control).await?;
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
    let control = ControlData::read(postgres.install(), &postgres.data_dir()).await?;
    let running = postgres.server.find_postmaster().await?.is_some();
    if control.state.is_clean() && !running {
        return Ok(());
    }
    if !running {
        let (end, _) = postgres.data.disk_end(&control).await?;
        // The replay must reach the end now, even on a standby that is delayed on purpose.
        let pid = postgres
            .start(
                StartAs::Standby { holds_lease: false },
                StartOptions {
                    role_settings: isolation(),
                    access: Access::Local,
                    more_args: &["--recovery_min_apply_delay=0"],
                },
            )
            .await?;
        let has_replayed =
            |seen: &ServerStatus| seen.in_recovery && seen.replayed.max(seen.received) >= end.lsn;
        let replayed = postgres.wait_until_ready(pid, has_replayed).await;
        if let Err(why) = replayed {
            postgres.server.kill().await?;
            return Err(why);
        }
    }
    match stop::shut_down(postgres, true).await? {
        Answer::StillRunning => postgres.server.kill().await,
        _ => Ok(()),
    }
}

/// Returns the database that pg_rewind must use.
async fn check_source(
    postgres: &LocalPostgres,
    source: &clone::Source,
) -> Result<&'static str, RequestError> {
    let (_, password) = postgres.roles.passwords()?;
    let check = rewind::check_source(source, &password, Duration::from_secs(5)).await;
    let check = check.map_err(RequestError::of_source)?;
    if check.in_recovery {
        return Err(RequestError::SourceFailed("the source of the rewind is in recovery".into()));
    }
    if !check.standby_signal {
        // pg_rewind would remove the target's standby.signal, and the target would then start
        // read-write.
        return Err(RequestError::SourceFailed(
            "the source of the rewind has no standby.signal".into(),
        ));
    }
    require_tablespaces(check.missing_tablespace)?;
    let newest = postgres.state().timelines.newest();
    if Some(check.checkpoint_timeline) != newest {
        return Err(RequestError::SourceFailed(
            "the source of the rewind has not completed a checkpoint since its promotion".into(),
        ));
    }
    Ok(check.database)
}

pub(super) fn require_tablespaces(missing: Option<String>) -> Result<(), RequestError> {
    let why = |name| format!("the source lacks the files of tablespace {name}");
    missing.map_or(Ok(()), |name| Err(RequestError::SourceFailed(why(name))))
}

/// Parses a line such as `  123/456 kB (27%) copied`.
fn percent_of(line: &str) -> Option<u32> {
    let (before, _) = line.split_once("%)")?;
    before.rsplit_once('(')?.1.trim().parse().ok()
}

/// The position in pg_rewind's line `servers diverged at WAL location 0/3000000 on timeline 1`.
fn fork_of(line: &str) -> Option<howdah_core::Lsn> {
    line.split_once("diverged at WAL location ")?.1.split(' ').next()?.parse().ok()
}
