//! Replaces a member's data with a copy of another member's. The present data is unchanged until the copy is complete.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::member::host::Answer;
use howdah_core::message::size;
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, MemberName};
use howdah_os::volume::Space;
use howdah_pgdata::create::clone::{self, Destination, Progress, Source};
use howdah_pgdata::create::rewind;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::data::{layout, swap};
use howdah_pgdata::install;
use howdah_pgdata::slots::{self, slot_name};
use howdah_pgdata::wal::kept_wal;
use tokio::sync::watch;

use super::rebuild::{link_wal_dir, require_tablespaces, rewind_source, save_diverged_before_copy};
use super::{copy_pages, until_epoch_ends};
use crate::error::RequestError;
use crate::local::LocalPostgres;

/// A copy leaves this many bytes free, because the replicated log may be on the same volume.
const MIN_FREE: u64 = 16 << 20;
/// After a copy that was too large, its source is spared further attempts for this time, unless there is more room.
const SIZE_VALID: Duration = Duration::from_secs(60);
const QUERY_LIMIT: Duration = Duration::from_secs(5);

/// Copies the source's data beside the present data.
pub async fn copy(
    postgres: &LocalPostgres,
    source: &MemberName,
    epoch: Epoch,
) -> Result<Answer, RequestError> {
    postgres.data.set_progress(0, 0);
    // A backup does not depend on the leader, so a change of leader does not interrupt its restore.
    if super::restore::standby(postgres, source).await? {
        return Ok(Answer::Restored);
    }
    let system = postgres.state().system_identifier();
    let wal_saved = save_diverged_before_copy(postgres, epoch).await?;
    let leader = ask_leader(postgres, source).await.unwrap_or_else(|why| {
        // The copy does not need the rewind role otherwise.
        tracing::debug!(%why, "cannot query the leader");
        Leader::default()
    });
    require_tablespaces(leader.missing_tablespace)?;
    link_wal_dir(postgres)?;
    let to = Destination::new(&postgres.data_dir(), postgres.install().major, leader.tablespaces)?;
    let from = postgres
        .roles
        .source(source, &postgres.context.config.postgresql.authentication.replication.username)?;
    // A copy advances its slot. If it fails, the present data needs the WAL that this member's slot retains, so
    // pg_basebackup gets a temporary one, and the leader advances this member's slot when the copy has arrived.
    let spares_slot = leader.has_free_slot && install::data_major(&postgres.data_dir()).is_some();
    let state = postgres.state();
    let me = &postgres.context.config.name;
    let is_leader = state.held().is_some_and(|record| record.holder == *source);
    let has_slot = is_leader && slots::wanted(&state, source).contains(&slot_name(me));
    let slot = (has_slot && !spares_slot).then(|| slot_name(me));
    if let Some(slot) = &slot
        && let Err(why) = await_slot(postgres, source, slot).await
    {
        tracing::debug!(%why, "cannot find out whether the leader has this member's slot");
    }
    let whose = if is_leader { "the leader's" } else { "a standby's" };
    tracing::info!(%source, "copying {whose} data");
    if let Some(answer) =
        Box::pin(copy_pages::copy(postgres, (source, epoch), &to, wal_saved)).await?
    {
        return Ok(answer);
    }
    if lack_of_room(&to, 0, leader.estimated_bytes).is_some() && announced_size(postgres).is_none()
    {
        Box::pin(measure(postgres, &from, &to, epoch)).await?;
    }
    Ok(match transfer(postgres, (&from, slot, epoch), &to, system).await? {
        Answer::Copied { .. } => Answer::Copied { wal_saved },
        broken => broken,
    })
}

/// Begins a slow copy, only to learn its size. Unlike the sizes of the databases, it excludes unlogged and temporary tables.
async fn measure(
    postgres: &LocalPostgres,
    from: &Source,
    to: &Destination,
    epoch: Epoch,
) -> Result<(), RequestError> {
    let reported = watch::Sender::new(None);
    let args = ["--max-rate=1M", "--no-slot"].map(str::to_owned);
    let report = |progress| _ = reported.send_replace(Some(progress));
    // The real copy reports any error.
    tokio::select! {
        _ = clone::base_backup(postgres.install(), to, from, &args, report) => {}
        _ = until_room_lacks(postgres, to, reported.subscribe()) => {}
        _ = until_epoch_ends(postgres, epoch) => {}
    }
    Ok(to.clear().await?)
}

/// The size of a recent copy that was too large.
pub(super) fn announced_size(postgres: &LocalPostgres) -> Option<u64> {
    let (bytes, at) = (*postgres.data.announced_size.borrow())?;
    (at.elapsed() < SIZE_VALID).then_some(bytes)
}

/// Runs pg_basebackup with this slot, until the epoch ends. The copy must have the system identifier `system`.
pub(crate) async fn transfer(
    postgres: &LocalPostgres,
    (from, slot, epoch): (&Source, Option<String>, Epoch),
    to: &Destination,
    system: Option<u64>,
) -> Result<Answer, RequestError> {
    if let Some(why) = announced_size(postgres).and_then(|total| lack_of_room(to, 0, total)) {
        return Ok(Answer::CopyBroke(Diagnostic(why.to_string())));
    }
    let reported = watch::Sender::new(None);
    let mut args = postgres.context.config.postgresql.basebackup.clone();
    let lacks_slot = postgres
        .state()
        .first_upstream()
        .is_some_and(|leader| postgres.context.lacks_slot_on(leader));
    args.extend(
        slot.map(|slot| if lacks_slot { "--no-slot".to_owned() } else { format!("--slot={slot}") }),
    );
    let copying = clone::base_backup(postgres.install(), to, from, &args, |progress| {
        reported.send_replace(Some(progress));
        show_progress(postgres, epoch, progress);
    });
    let why = tokio::select! {
        result = copying => match result {
            Ok(()) => match check_system(postgres, to, system).await {
                Ok(()) => return Ok(Answer::Copied { wal_saved: false }),
                Err(why) => why,
            },
            Err(why) => why.into(),
        },
        why = until_epoch_ends(postgres, epoch) => why,
        Some(why) = until_room_lacks(postgres, to, reported.subscribe()) => why,
        why = until_nearly_full(to.dirs().collect()) => why,
    };
    postgres.data.copied_to.send_replace(None);
    if let Err(why) = to.clear().await {
        tracing::debug!(%why, "cannot remove the failed copy; the next one does so");
    }
    if reported.borrow().is_some() {
        Ok(Answer::CopyBroke(Diagnostic(why.to_string())))
    } else {
        Err(why)
    }
}

pub(super) fn show_progress(postgres: &LocalPostgres, epoch: Epoch, progress: Progress) {
    postgres.data.copied_to.send_replace(progress.wal_end.map(|end| (epoch, end)));
    let percent = progress.bytes.saturating_mul(100) / progress.total.max(1);
    postgres.data.set_progress(u32::try_from(percent.min(100)).unwrap_or(100), progress.bytes);
}

/// Fails if this member has not applied a major upgrade yet.
pub(super) async fn check_system(
    postgres: &LocalPostgres,
    to: &Destination,
    system: Option<u64>,
) -> Result<(), RequestError> {
    let control = ControlData::read(postgres.install(), &to.new_data()).await?;
    if Some(control.system_identifier) != system {
        let why = "the source of the copy has another system identifier than the cluster";
        return Err(RequestError::Failed(why.to_owned()));
    }
    Ok(())
}

/// Compares the free space with the size that the source announces at the beginning of a copy.
async fn until_room_lacks(
    postgres: &LocalPostgres,
    to: &Destination,
    mut reported: watch::Receiver<Option<Progress>>,
) -> Option<RequestError> {
    let Progress { bytes, total, .. } = (*reported.wait_for(Option::is_some).await.ok()?)?;
    let why = lack_of_room(to, bytes, total)?;
    postgres.data.announced_size.send_replace(Some((total, tokio::time::Instant::now())));
    Some(why)
}

pub(super) fn lack_of_room(to: &Destination, copied: u64, total: u64) -> Option<RequestError> {
    let room = layout::room_in(to.dirs())?.saturating_add(copied);
    (room < total).then(|| no_room(total, room))
}

pub(super) fn no_room(needed_bytes: u64, free_bytes: u64) -> RequestError {
    RequestError::Failed(format!(
        "the copy needs {} of space beside the present data, but only {} are free; enlarge the volume, and run `howdah reinit`",
        size(needed_bytes),
        size(free_bytes)
    ))
}

#[derive(Default)]
struct Leader {
    /// Their locations.
    tablespaces: Vec<PathBuf>,
    missing_tablespace: Option<String>,
    has_free_slot: bool,
    /// The size of its databases; 0 if it is unknown.
    estimated_bytes: u64,
}

async fn ask_leader(postgres: &LocalPostgres, source: &MemberName) -> Result<Leader, RequestError> {
    let (_, password) = postgres.roles.passwords()?;
    let leader = rewind::connect(&rewind_source(postgres, source)?, &password, QUERY_LIMIT).await?;
    let rows = leader.rows("SELECT pg_tablespace_location(oid) FROM pg_tablespace").await?.concat();
    let locations = rows.iter().filter_map(|row| row.text(0, "a location").ok().map(PathBuf::from));
    let tablespaces = locations.filter(|location| location.is_absolute()).collect();
    let free =
        "SELECT count(*) < current_setting('max_replication_slots')::int FROM pg_replication_slots";
    let missing_tablespace = rewind::missing_tablespace(&leader).await?;
    let size = "SELECT sum(pg_database_size(oid)) FROM pg_database WHERE has_database_privilege(oid, 'CONNECT')";
    Ok(Leader {
        tablespaces,
        missing_tablespace,
        has_free_slot: leader.row(free).await?.flag(0, "free slots")?,
        estimated_bytes: leader.row(size).await.and_then(|row| row.value(0, "a size")).unwrap_or(0),
    })
}

/// The leader creates the slot of a new member at its next probe. If it cannot, the copy reports this.
async fn await_slot(
    postgres: &LocalPostgres,
    source: &MemberName,
    slot: &str,
) -> Result<(), RequestError> {
    let deadline = tokio::time::Instant::now() + postgres.timings().ttl;
    let (_, password) = postgres.roles.passwords()?;
    let leader = rewind::connect(&rewind_source(postgres, source)?, &password, QUERY_LIMIT).await?;
    let sql = "SELECT FROM pg_replication_slots WHERE slot_name = $1";
    while leader.query(sql, &[&slot]).await?.is_empty() && tokio::time::Instant::now() < deadline {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

/// Returns when the volume of one of these directories is nearly full.
pub async fn until_nearly_full(dirs: Vec<PathBuf>) -> RequestError {
    loop {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let is_full = |dir: &PathBuf| Space::of(dir).is_ok_and(|space| space.free_bytes < MIN_FREE);
        if let Some(dir) = dirs.iter().find(|dir| is_full(dir)) {
            return RequestError::Failed(format!(
                "the volume of {} is full; a copy needs space beside the present data",
                dir.display()
            ));
        }
    }
}

/// Replaces the data by the complete copy. With `keep_old`, the old data is kept until an operator deletes it. Otherwise the
/// copy takes its pages or, if it needs none, the old data is kept until this member streams.
pub async fn use_copy(postgres: &LocalPostgres, keep_old: bool) -> Result<(), RequestError> {
    let data_dir = postgres.data_dir();
    postgres.diagnosis.forget_damage();
    postgres.data.is_distrusted.store(false, Ordering::Relaxed);
    if Marker::Restoring.is_set(&data_dir)? {
        Marker::Rewinding.clear(&data_dir)?;
        return Ok(Marker::Restoring.clear(&data_dir)?);
    }
    // This can delete the data that an earlier copy has replaced, which may take minutes.
    Ok(howdah_os::spawn_blocking(move || swap::swap_in(&data_dir, keep_old)).await??)
}

/// Removes the data that a copy has replaced, and an interrupted copy. Called whenever this member begins to stream.
pub async fn remove_old_data(postgres: &LocalPostgres) -> Result<(), RequestError> {
    postgres.data.copied_to.send_replace(None);
    postgres.data.prefers_backup.store(false, Ordering::Relaxed);
    let data_dir = postgres.data_dir();
    let remove = move || {
        kept_wal::remove_links(&data_dir)?;
        howdah_transfer::copy::remove_interrupted(&data_dir)?;
        swap::remove_replaced(&data_dir)
    };
    Ok(howdah_os::spawn_blocking(remove).await??)
}
