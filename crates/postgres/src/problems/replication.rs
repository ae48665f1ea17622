//! Checks the stream of a standby, and the replication slots.

use std::time::Duration;

use howdah_core::member::view::Replay;
use howdah_core::status::Detector;
use howdah_core::status::problem::SlotObstacle;
use howdah_core::text::Diagnostic;
use howdah_core::{Lsn, Problem};
use howdah_os::volume::Space;
use howdah_pgdata::server::server_log::LogEnd;
use howdah_pgdata::session::{Probe, Session, Slot, WalReceiver};
use howdah_pgdata::slots::{self, SlotChange};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// A part of the error of a WAL sender that lacks the requested segment.
const WAL_REMOVED: &str = "has already been removed";
/// A slot that retains less WAL than this, in bytes, is harmless.
const HARMLESS_BYTES: u64 = 64 << 20;
/// A slot in use is reported only if it retains WAL of this age. A logical one advances only every 15 s.
const SLOT_BEHIND: Duration = Duration::from_secs(30);
/// The same, if the slot is not near its limit.
const SLOT_DELAYED: Duration = Duration::from_secs(600);

/// Reports why a standby does not stream. `since` is the end of the log at the previous check, if the standby did not
/// stream then either.
pub(super) async fn check_stream(
    postgres: &LocalPostgres,
    probe: &Probe,
    since: &mut Option<LogEnd>,
) {
    postgres
        .context
        .problems
        .set(Detector::ReplayPaused, probe.replay_paused.then_some(Problem::ReplayPaused));
    let streams = probe.wal_receiver.as_ref().is_some_and(WalReceiver::streams);
    if streams || !probe.in_recovery || probe.upstream.is_empty() {
        *since = None;
        postgres.diagnosis.set_dead_end(None);
        let gets_none = postgres.configuration.uses_only_archive()
            && postgres.configuration.restore_command().is_none();
        let problem = gets_none.then_some(Problem::NoRestoreCommand);
        return postgres.context.problems.set(Detector::NotStreaming, problem);
    }
    let data_dir = postgres.data_dir();
    let before = since.take();
    let read = move || {
        let cause = before.and_then(|before| before.later_messages(&data_dir).cause_of_no_stream());
        (LogEnd::now(&data_dir), cause)
    };
    let Ok((end, cause)) = howdah_os::spawn_blocking(read).await else { return };
    *since = Some(end);
    let Some(cause) = cause else { return postgres.diagnosis.set_dead_end(None) };
    let follows_source = postgres.state().standby_leader() == Some(&postgres.context.config.name);
    let is_removed = follows_source && cause.text.contains(WAL_REMOVED);
    let text = Diagnostic(cause.text);
    let (dead_end, problem) = match is_removed {
        true => (Some(Replay::RemovedAtSource), Problem::SourceLacksWal),
        false => (
            cause.is_in_data.then(|| Replay::WalDoesNotFit(text.clone())),
            Problem::NotStreaming(text),
        ),
    };
    postgres.diagnosis.set_dead_end(dead_end);
    postgres.context.problems.set(Detector::NotStreaming, Some(problem));
}

/// Reports the slot that retains most WAL, if that is more than half of its limit or more than the free space. The unused
/// slot of a member is given up before the volume is full: a copy of that member costs less than an outage.
pub(super) async fn check_retained_wal(
    postgres: &LocalPostgres,
    session: &Session,
    probe: &Probe,
) -> Result<Option<Problem>, RequestError> {
    let inactive = probe.slots.iter().filter(|slot| !slot.active);
    let mut lost = postgres.context.problems.of(Detector::SlotLost);
    lost.retain(|problem| {
        inactive.clone().any(|slot| *problem == Problem::SlotLost(slot.name.clone()))
    });
    postgres.context.problems.set_all(Detector::SlotLost, lost);
    let age =
        |position: Option<Lsn>| position.map_or(Duration::ZERO, |lsn| postgres.probes.wal_age(lsn));
    let behind = probe.slots.iter().filter(|slot| !slot.active || age(slot.restart) >= SLOT_BEHIND);
    let retained_by =
        |slot: &Slot| Some(probe.flush_lsn.or(probe.replay_lsn)?.bytes_since(slot.restart?));
    let retained = behind.filter_map(|slot| Some((retained_by(slot)?, slot)));
    let Some((bytes, slot)) = retained
        .max_by_key(|(bytes, slot)| (*bytes, !slot.active))
        .filter(|(bytes, _)| *bytes > HARMLESS_BYTES)
    else {
        return Ok(None);
    };
    let space = Space::of(&postgres.data_dir().join("pg_wal")).ok();
    let (free, total) = space.map_or((u64::MAX, 0), |space| (space.free_bytes, space.total_bytes));
    let needs_room = free < bytes && free < total / 5;
    if !slot.active && needs_room && slots::is_of_member(slot) {
        give_up(postgres, session, probe, slot).await?;
        return Ok(None);
    }
    let row = session
        .row("SELECT setting FROM pg_settings WHERE name = 'max_slot_wal_keep_size'")
        .await?;
    // -1 means no limit.
    let mut limit_mb = row.value::<u64>(0, "max_slot_wal_keep_size").unwrap_or(u64::MAX);
    let name = slot.name.clone();
    let retained_mb = bytes >> 20;
    if !postgres.configuration.parameters().contains_key("max_slot_wal_keep_size") {
        // For the sake of a user's slot, PostgreSQL has no such limit while there is room.
        let usual_mb = slots::usual_limit_mb(space.map(|space| space.total_bytes >> 20));
        let exceeds = |slot: &&Slot| retained_by(slot).is_some_and(|bytes| bytes >> 20 > usual_mb);
        for slot in
            inactive.filter(|slot| limit_mb > usual_mb && slots::is_of_member(slot)).filter(exceeds)
        {
            give_up(postgres, session, probe, slot).await?;
        }
        // The room has run out, and the usual limit applies at the next checkpoint.
        if needs_room && retained_mb > limit_mb {
            let _ = session.checkpoint(Duration::from_secs(1)).await;
        }
        if slots::is_of_member(slot) {
            limit_mb = limit_mb.min(usual_mb);
        }
    }
    let is_near_limit = bytes > free || retained_mb > limit_mb / 2;
    if !slot.active {
        return Ok(is_near_limit.then_some(Problem::SlotRetainsWal { slot: name, retained_mb }));
    }
    let has_confirmed = slot.confirmed.is_some() && age(slot.confirmed) < age(slot.restart) / 2;
    let cause = if has_confirmed { SlotObstacle::Transaction } else { SlotObstacle::Consumer };
    // The leader reports the delay of a member.
    let is_delayed = age(slot.restart) >= SLOT_DELAYED && !slots::is_of_member(slot);
    let seconds = age(slot.restart).as_secs();
    let problem = Problem::SlotBehind { slot: name, retained_mb, seconds, cause, is_near_limit };
    Ok((is_near_limit || is_delayed).then_some(problem))
}

/// Drops the slot of a member. The next probe creates it again, at the present position.
async fn give_up(
    postgres: &LocalPostgres,
    session: &Session,
    probe: &Probe,
    slot: &Slot,
) -> Result<(), RequestError> {
    if !probe.in_recovery {
        postgres.context.problems.add(Detector::SlotLost, Problem::SlotLost(slot.name.clone()));
    }
    slots::change(session, &[SlotChange::Drop(slot.name.clone())]).await?;
    // Only a checkpoint removes WAL. It continues after the time limit.
    let _ = session.checkpoint(Duration::from_secs(1)).await;
    Ok(())
}

/// Finds the logical slots that have lost their WAL, or that have remained on a standby when the leader changed.
pub(super) fn logical_slots(postgres: &LocalPostgres, probe: &Probe) -> Vec<Problem> {
    let state = postgres.state();
    let of_leader = state
        .held()
        .and_then(|record| postgres.context.cluster.copied_slots(&record.holder))
        .unwrap_or_default();
    let is_copy = |slot: &Slot| {
        let is_permanent = state.kept_slot(&slot.name).is_some()
            || state.settings_history.slots.contains_key(&slot.name);
        slot.synced || is_permanent || slot.failover && of_leader.contains(&slot.name)
    };
    // When the leader drops its last logical slot, PostgreSQL 19 can invalidate the copy before it has removed it. That copy
    // retains nothing, and cannot be dropped on a standby.
    let is_obsolete = |slot: &Slot| {
        probe.in_recovery && slot.synced && slot.is_lost() && !of_leader.contains(&slot.name)
    };
    let unused =
        probe.slots.iter().filter(|slot| !slot.physical && !slot.active && !is_obsolete(slot));
    let unusable = unused.filter(|slot| slot.is_lost() || probe.in_recovery && !is_copy(slot));
    let on_standby = probe.in_recovery;
    unusable
        .map(|slot| Problem::LogicalSlotUnusable { slot: slot.name.clone(), on_standby })
        .collect()
}
