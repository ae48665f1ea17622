//! A restore of the whole cluster: it begins, is decided, and is finished (docs/protocol.md, "Backups").

use super::{archive, end, running};
use crate::cluster::backup::{BackupConflict, Done, Restoring, StoreTask};
use crate::cluster::earlier::Earlier;
use crate::cluster::history::event::ChangeReason;
use crate::cluster::lineage::{HistoryConflict, TimelineRecord};
use crate::cluster::rules::apply::{Entry, change_of, grant};
use crate::cluster::{ChangeKind, ClusterState, Rejection, SyncState};
use crate::ids::{HistoryEntry, Incarnation, Lsn, MemberName, Position, WallTime};
use crate::safety_rules::safety_rules;

/// Begins a restore: reserves a timeline number for the restored data, and fences all members.
pub(super) fn begin(state: &mut ClusterState) {
    let timeline = state.timelines.next_free();
    state.timelines.reserved.insert(timeline, state.epoch());
    state.switchover = None;
    // After a cancellation, the runner must not win with the ballot for data that it has replaced.
    if let Some(election) = &mut state.election {
        election.ballots.clear();
    }
    let fenced_before =
        std::mem::replace(&mut state.fenced, state.members.keys().cloned().collect());
    state.backups.restoring = Some(Restoring { timeline, fenced_before, is_decided: false });
}

/// The runner and the progress of the task `id`, if it is a running restore.
fn restoring(state: &ClusterState, id: u64) -> Result<(MemberName, Restoring), Rejection> {
    let runner = running(state, id)?.runner.clone();
    let restoring = state.backups.restoring.clone();
    Ok((runner, restoring.ok_or(Rejection::Backup(BackupConflict::NotRunning))?))
}

pub(super) fn may_cancel(state: &ClusterState, id: u64) -> Result<(), Rejection> {
    let (runner, restoring) = restoring(state, id)?;
    // After the decision, the runner may have replaced its data, which can have been the only current data.
    if restoring.is_decided && safety_rules().restore_decided {
        return Err(Rejection::Backup(BackupConflict::RestoreDecided(runner)));
    }
    Ok(())
}

pub(super) fn decide(state: &mut ClusterState, id: u64) -> Result<(), Rejection> {
    let (_, restoring) = restoring(state, id)?;
    // While a member holds the lease, its PostgreSQL could still accept writes, so the runner must not replace its data yet.
    if state.held().is_some() && safety_rules().restore_after_release {
        return Err(Rejection::Backup(BackupConflict::LeaseHeld));
    }
    state.backups.restoring = Some(Restoring { is_decided: true, ..restoring });
    Ok(())
}

/// Records the timeline of the restored data, and grants the lease to the runner. As after a bootstrap, the new leader
/// continues the timeline of its data. The data of the other members has diverged from this timeline, or precedes it.
pub(super) fn finish(
    state: &mut ClusterState,
    entry: Entry,
    id: u64,
    incarnation: Incarnation,
    parent: HistoryEntry,
    wal_end: Lsn,
    at: WallTime,
) -> Result<(), Rejection> {
    let (runner, Restoring { timeline, is_decided, .. }) = restoring(state, id)?;
    if !is_decided {
        return Err(Rejection::Backup(BackupConflict::Outdated));
    }
    if !state.timelines.recorded.contains_key(&parent.timeline) || parent.timeline >= timeline {
        return Err(Rejection::History(HistoryConflict::Rootless(timeline)));
    }
    let position = Position { timeline, lsn: parent.end };
    let store = running(state, id)?.store.clone();
    let source = archive(state, store.as_deref())?.destination.clone();
    let foremost = state.backups.foremost().map(|archive| archive.next);
    for archive in state.backups.archives_mut() {
        // The store that was read and the one that is furthest ahead continue with the segment of the fork point. Another
        // store that is behind keeps its position, because it may still lack WAL from before the fork point.
        if archive.destination == source || Some(archive.next) == foremost {
            archive.next =
                Position { timeline, lsn: Lsn(parent.end.0 - parent.end.0 % archive.segment_size) };
        }
        archive.leader_lacks_next = false;
        archive.gap = None;
        archive.needs_backup = true;
    }

    let keeps_closed =
        matches!(&running(state, id)?.task, StoreTask::Restore(plan) if plan.keeps_closed);
    state.backups.is_closed |= keeps_closed;

    let mut change =
        change_of(state, ChangeKind::Restore, &runner, at, ChangeReason::Restore { position });
    change.timeline = Some((timeline, parent.end));
    change.synchronous = false;
    let epoch = grant(state, runner.clone(), incarnation);
    // The grant has reserved a number for a promotion. The restored data has its timeline already, so that number is given
    // back, and the restored timeline belongs to the new epoch.
    state.timelines.reserved.retain(|number, _| *number <= timeline);
    state.timelines.reserved.insert(timeline, epoch);
    state.timelines.recorded.insert(timeline, TimelineRecord { epoch, parent: Some(parent) });
    if let Some(record) = state.leader.as_mut() {
        record.reserved = timeline;
        record.wal_lsn = wal_end;
    }
    // The quorum and the acknowledged position refer to the replaced data, so synchronous replication begins again.
    state.sync = SyncState::Async { since: epoch, generation: state.sync.generation() + 1 };
    state.acknowledged = None;
    state.timelines.continued = None;
    if !state.replays(Earlier::RecoveryOutlastsRestore) {
        state.end_recovery();
    }
    state.record_change(change);
    end(state, entry, Ok(Done::Restored { position }), at);
    state.fenced.remove(&runner);
    Ok(())
}
