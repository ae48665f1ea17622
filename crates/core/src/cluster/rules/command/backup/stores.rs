//! Opens, advances, moves and closes the archives.

use std::ops::Range;

use super::archive;
use crate::cluster::backup::{Archive, ArchiveProgress, BackupConflict, Backups, Run};
use crate::cluster::earlier::Earlier;
use crate::cluster::recovery::TIMELINES_SKIPPED;
use crate::cluster::rules::activity::Activity;
use crate::cluster::{ClusterState, EventDetail, Rejection};
use crate::ids::{Epoch, Position, Timeline, WallTime};

const OUTDATED: Rejection = Rejection::Backup(BackupConflict::Outdated);
/// Each skipped number needs a history file, so a stray file with an absurd number must not be followed.
const MAX_TIMELINES_AVOIDED: u32 = 1000;

pub(super) fn opened(
    destination: String,
    segment_size: u64,
    from: Position,
    at: WallTime,
) -> Archive {
    Archive {
        destination,
        segment_size: segment_size.max(1),
        opened_at: at,
        first_timeline: from.timeline,
        next: from,
        archived_at: WallTime::default(),
        leader_lacks_next: false,
        gap: None,
        needs_backup: true,
        flushes_asked: 0,
        flushes_done: 0,
        recoverable_since: None,
        retention: None,
        backup_slot: at,
        drill_slot: at,
    }
}

/// The new archive replaces all others, except the one in the store `beside`.
pub(super) fn open(
    backups: &mut Backups,
    new: Archive,
    beside: Option<&str>,
) -> Result<(), Rejection> {
    if backups.archive_in(Some(&new.destination)).is_some() {
        return Ok(());
    }
    let kept = beside.and_then(|name| backups.archive_in(Some(name))).cloned();
    keep_only(backups, kept)?;
    match &backups.archive {
        // Another archive stays, so the new one begins at its position. A later position would release WAL that neither
        // store has.
        Some(Archive { next, flushes_asked, flushes_done, .. }) => {
            backups.other_archive = Some(Archive {
                next: *next,
                first_timeline: next.timeline.min(new.first_timeline),
                flushes_asked: *flushes_asked,
                flushes_done: *flushes_done,
                ..new
            });
        }
        None => backups.archive = Some(new),
    }
    Ok(())
}

/// Forgets the archive in one of two stores. The only archive of a cluster cannot be closed.
pub(super) fn close(backups: &mut Backups, destination: &str) -> Result<(), Rejection> {
    backups.archive_in(Some(destination)).ok_or(OUTDATED)?;
    let kept = backups.archives().find(|archive| archive.destination != destination).cloned();
    keep_only(backups, Some(kept.ok_or(OUTDATED)?))
}

/// Forgets all other archives, and the results of their tasks.
fn keep_only(backups: &mut Backups, kept: Option<Archive>) -> Result<(), Rejection> {
    let store = kept.as_ref().map(|archive| archive.destination.clone());
    let stays = |run: &Run| store.as_ref().is_some_and(|store| run.uses(store));
    // An archive cannot be forgotten while a task uses its store.
    if let Some(run) = backups.running.as_ref().filter(|run| !stays(run)) {
        return Err(Activity::Backup(run.clone()).rejection());
    }
    backups.results.retain(|ended| stays(&ended.run));
    // Tasks from before feature level 5 name no store, and would count for every store. They get the name of the one that
    // stays.
    runs(backups).for_each(|run| run.store.clone_from(&store));
    backups.archive = kept;
    backups.other_archive = None;
    Ok(())
}

fn runs(backups: &mut Backups) -> impl Iterator<Item = &mut Run> {
    backups.results.iter_mut().map(|ended| &mut ended.run).chain(&mut backups.running)
}

/// Changes the destination of the archive in `store`, also in the tasks that name it.
pub(super) fn relocate(
    state: &mut ClusterState,
    store: Option<&str>,
    destination: &str,
) -> Result<(), Rejection> {
    if store.is_some() && state.backups.archive_in(Some(destination)).is_some() {
        return Err(OUTDATED);
    }
    let old = std::mem::replace(&mut archive(state, store)?.destination, destination.to_owned());
    for run in runs(&mut state.backups).filter(|run| run.store.as_ref() == Some(&old)) {
        run.store = Some(destination.to_owned());
    }
    Ok(())
}

/// Moves the position of the archive in `store` from `seen` to `next`. Returns the event for a gap, or for WAL that a
/// failover has left behind.
pub(super) fn advance(
    state: &mut ClusterState,
    epoch: Epoch,
    store: Option<&str>,
    Range { start: seen, end: next }: Range<Position>,
    how: ArchiveProgress,
    at: WallTime,
) -> Result<Option<EventDetail>, Rejection> {
    // The epoch must be the present one, but its lease need not be held: after its release, the last leader completes the
    // archive for a restore.
    let is_current = epoch == state.epoch();
    // The position of the other store, if that store is further ahead.
    let ahead =
        state.archived_anywhere().filter(|ahead| *ahead > seen && state.backups.has_two_stores());
    // The position goes back if an earlier leader has archived WAL past the fork point. Only the store that is furthest
    // ahead reports this.
    let is_foremost = state.backups.foremost().is_some_and(|archive| archive.next == seen);
    let goes_back =
        is_foremost && next.lsn < seen.lsn && !state.replays(Earlier::HidesWalLeftInArchive);
    let left_behind = if goes_back { state.bytes_left_behind(seen) } else { None };
    let archive = archive(state, store)?;
    if !is_current || archive.next != seen {
        return Err(OUTDATED);
    }
    archive.next = next;
    archive.leader_lacks_next = how == ArchiveProgress::LeaderLacks;
    if how == ArchiveProgress::Skipped {
        // A gap that passed the other store would release segments which that store may still get from a standby.
        archive.next = ahead.map_or(next, |ahead| ahead.min(next));
        archive.gap = Some(seen.lsn);
        archive.needs_backup = true;
        return Ok(Some(EventDetail::ArchiveGap { from: seen.lsn, to: archive.next.lsn }));
    }
    if next.lsn > seen.lsn {
        archive.archived_at = at;
    }
    Ok(left_behind.map(|bytes| EventDetail::ArchiveLeftBehind { bytes }))
}

/// Keeps the cluster from using the number of a timeline that a copy of it has written to an archive. The copy may still run
/// and fail over, so the numbers after its timeline are skipped, too.
pub(super) fn avoid_timeline(state: &mut ClusterState, timeline: Timeline) {
    let last = timeline.0.saturating_add(TIMELINES_SKIPPED);
    let free = state.timelines.next_free().0;
    if last.saturating_sub(free) > MAX_TIMELINES_AVOIDED {
        return;
    }
    state.backups.foreign_timeline = state.backups.foreign_timeline.max(Some(timeline));
    if last >= free {
        state.timelines.reserved.insert(Timeline(last), state.epoch());
    }
}
