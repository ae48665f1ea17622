//! The lease: renewals, its release, and the timeline that its holder started.

use super::{Entry, held_record};
use crate::command::{Command, Rejection};
use crate::event::{EventDetail, ReleaseReason};
use crate::format1::TYPED_FACTS;
use crate::ids::{Epoch, HistoryEntry, Incarnation, Lsn, Timeline, WallTime};
use crate::record::LeaseState;
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    entry: Entry,
    command: Command,
) -> Result<(), Rejection> {
    match command {
        Command::Renew { epoch, incarnation, nonce, ttl_ms, wal_lsn, paused, seen } => {
            let guards_ttl = state.feature_level >= TYPED_FACTS;
            let record = held_record(state, epoch)?;
            if record.incarnation != incarnation {
                return Err(Rejection::OtherIncarnation(record.incarnation));
            }
            if record.evicted {
                return Err(Rejection::Evicted(epoch));
            }
            let changes_terms = record.paused != paused || (guards_ttl && record.ttl_ms != ttl_ms);
            if changes_terms && record.renewals != seen {
                return Err(Rejection::Stale { epoch, renewals: record.renewals });
            }
            record.renewals += 1;
            record.nonce = nonce;
            record.ttl_ms = ttl_ms;
            record.wal_lsn = record.wal_lsn.max(wal_lsn);
            record.paused = paused;
            // The target of a switchover leads now: the source can no longer reclaim the lease.
            state.transfer = None;
            Ok(())
        }
        Command::Release { epoch, renewals, holder, wal_lsn, reason, at } => {
            // If PostgreSQL ended with the leader's guard, no operator stopped it for maintenance. Maintenance mode is
            // then suspended until a leader accepts clients again.
            let suspends =
                reason == ReleaseReason::GuardEnded && state.feature_level >= TYPED_FACTS;
            let paused = state.pause_wanted && !suspends;
            let record = held_record(state, epoch)?;
            if record.renewals != renewals {
                return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
            }
            if record.holder != holder {
                return Err(Rejection::OtherHolder(record.holder.clone()));
            }
            record.state = LeaseState::Released;
            record.paused = paused;
            if let Some(lsn) = wal_lsn {
                record.wal_lsn = record.wal_lsn.max(lsn);
            }
            state.switchover = None;
            entry.record(state, at, &holder, EventDetail::LeaseReleased { reason });
            Ok(())
        }
        Command::RecordTimeline { epoch, incarnation, timeline, history, at } => {
            record_timeline(state, entry, epoch, incarnation, timeline, &history, at)
        }
        _ => Ok(()),
    }
}

fn record_timeline(
    state: &mut ClusterState,
    entry: Entry,
    epoch: Epoch,
    incarnation: Incarnation,
    timeline: Timeline,
    history: &[HistoryEntry],
    at: WallTime,
) -> Result<(), Rejection> {
    let record = held_record(state, epoch)?;
    if record.incarnation != incarnation {
        return Err(Rejection::OtherIncarnation(record.incarnation));
    }
    if record.reserved != timeline {
        return Err(Rejection::OtherTimeline { given: timeline, reserved: record.reserved });
    }
    let holder = record.holder.clone();
    if state.timelines.recorded.get(&timeline).is_some_and(|known| known.epoch == epoch) {
        return Ok(());
    }
    state.timelines.record(epoch, timeline, history).map_err(Rejection::History)?;
    let fork = history.last().map_or(Lsn(0), |parent| parent.end);
    // WAL that the former leader wrote after the fork is lost. Compared with it, the standbys of the new
    // leader would seem to lag, and none would be eligible in the next election.
    if let Some(record) = state.leader.as_mut() {
        record.wal_lsn = fork;
    }
    if let Some(change) = state.changes.iter_mut().find(|change| change.epoch == epoch) {
        change.timeline = Some((timeline, fork));
    }
    entry.record(state, at, &holder, EventDetail::TimelineStarted { timeline, fork });
    Ok(())
}
