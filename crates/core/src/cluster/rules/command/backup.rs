//! The archive, and the tasks of backups (docs/protocol.md, "Backups").

mod restore;
mod stores;

use super::{Apply, Rejection};
use crate::cluster::backup::{
    Archive, BACKUP, BackupCommand, BackupConflict, Done, Ended, Run, StoreTask,
};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::{Entry, held_record};
use crate::cluster::{ClusterState, EventDetail};
use crate::ids::{MemberName, WallTime};
use crate::text::{Diagnostic, clip};

const RESULTS_KEPT: usize = 20;
/// This text is part of the replicated state, so all releases must use the same one.
const ENDED_BY_RESTORE: &str = "a restore has begun";

impl Apply for BackupCommand {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        let Self::Begin(run) = self else { return None };
        Some(ActivityRequest::for_task(&run.task))
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        match self {
            BackupCommand::SetKey(key) => _ = state.backups.key.get_or_insert(key),
            BackupCommand::KeyExported => state.backups.key_exported = state.backups.key.is_some(),
            BackupCommand::Open { epoch, destination, segment_size, from, beside, at } => {
                held_record(state, epoch)?;
                let new = stores::opened(destination, segment_size, from, at);
                stores::open(&mut state.backups, new, beside.as_deref())?;
            }
            BackupCommand::Relocate { epoch, destination, store } => {
                held_record(state, epoch)?;
                stores::relocate(state, store.as_deref(), &destination)?;
            }
            BackupCommand::Close { epoch, destination } => {
                held_record(state, epoch)?;
                stores::close(&mut state.backups, &destination)?;
            }
            BackupCommand::AvoidTimeline { epoch, timeline } => {
                held_record(state, epoch)?;
                stores::avoid_timeline(state, timeline);
            }
            BackupCommand::Archived { epoch, seen, next, how, store, at } => {
                if let Some(event) =
                    stores::advance(state, epoch, store.as_deref(), seen..next, how, at)?
                {
                    entry.record(state, at, &MemberName::default(), event);
                }
            }
            BackupCommand::Checked { epoch, destination, recoverable_since } => {
                held_record(state, epoch)?;
                archive(state, Some(&destination))?.recoverable_since = Some(recoverable_since);
            }
            BackupCommand::SetRetention { epoch, destination, retention } => {
                held_record(state, epoch)?;
                archive(state, Some(&destination))?.retention = Some(retention);
            }
            BackupCommand::AskFlush => {
                let asked = archive(state, None)?.flushes_asked.saturating_add(1);
                state.backups.archives_mut().for_each(|archive| archive.flushes_asked = asked);
            }
            BackupCommand::Flushed { asked } => {
                let done = archive(state, None)?.flushes_done.max(asked);
                state.backups.archives_mut().for_each(|archive| archive.flushes_done = done);
            }
            BackupCommand::Begin(run) => begin(state, entry, run)?,
            BackupCommand::End { id, result, recoverable_since, at } => {
                let store = running(state, id)?.store.clone();
                let archive = archive(state, store.as_deref())?;
                archive.recoverable_since = recoverable_since.or(archive.recoverable_since);
                end(state, entry, result, at);
            }
            BackupCommand::CancelRestore { id, cause, at } => {
                restore::may_cancel(state, id)?;
                end(state, entry, Err(cause), at);
            }
            BackupCommand::DecideRestore { id } => restore::decide(state, id)?,
            BackupCommand::FinishRestore { id, incarnation, parent, end, at } => {
                restore::finish(state, entry, id, incarnation, parent, end, at)?;
            }
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        if let BackupCommand::End { at, .. } | BackupCommand::FinishRestore { at, .. } = self {
            *at = now;
        }
    }
}

fn archive<'a>(
    state: &'a mut ClusterState,
    store: Option<&str>,
) -> Result<&'a mut Archive, Rejection> {
    let found = state
        .backups
        .archives_mut()
        .find(|archive| store.is_none_or(|name| name == archive.destination));
    found.ok_or(Rejection::Backup(BackupConflict::NoArchive))
}

fn running(state: &ClusterState, id: u64) -> Result<&Run, Rejection> {
    let run = state.backups.running.as_ref().filter(|run| run.id == id);
    run.ok_or(Rejection::Backup(BackupConflict::NotRunning))
}

fn begin(state: &mut ClusterState, entry: Entry, run: Run) -> Result<(), Rejection> {
    let is_restore = matches!(run.task, StoreTask::Restore(_));
    archive(state, run.store.as_deref())?;
    // Another task or another epoch has begun since the proposer saw the state.
    if Some(run.id) != state.backups.begun.checked_add(1) || run.epoch != state.epoch() {
        return Err(Rejection::Backup(BackupConflict::Outdated));
    }
    if !state.members.contains_key(&run.runner) {
        return Err(Rejection::UnknownMember(run.runner));
    }
    // A restore does not wait for a backup, which can take hours.
    if is_restore {
        end(state, entry, Err(Diagnostic(ENDED_BY_RESTORE.to_owned())), run.at);
        restore::begin(state);
    }
    let slot = run.slot.unwrap_or_default();
    for archive in state.backups.archives_mut() {
        // A scheduled time causes one drill, also with two stores.
        if run.task == StoreTask::Drill {
            archive.drill_slot = archive.drill_slot.max(slot);
        } else if run.uses(&archive.destination) {
            archive.backup_slot = archive.backup_slot.max(slot);
        }
    }
    entry.record(state, run.at, &run.runner, EventDetail::BackupTaskBegun(run.task.clone()));
    state.backups.begun = run.id;
    state.backups.running = Some(run);
    Ok(())
}

/// Ends the running task, if there is one.
pub(crate) fn end(
    state: &mut ClusterState,
    entry: Entry,
    mut result: Result<Done, Diagnostic>,
    at: WallTime,
) {
    let Some(run) = state.backups.running.take() else { return };
    if let Err(cause) = &mut result {
        clip(&mut cause.0);
    }
    // A restore has fenced all members. Only those that were fenced before it remain so.
    if let Some(restoring) = state.backups.restoring.take() {
        state.fenced = restoring.fenced_before;
    }
    // The event of a gap does not name its store. With two stores, the position of the gap tells whether the event concerns
    // the store of this task.
    let own_gap = state.backups.archive_in(run.store.as_deref()).and_then(|archive| archive.gap);
    let is_own = |from| !state.backups.has_two_stores() || own_gap == Some(from);
    let gap_at = state
        .events
        .iter()
        .rfind(|event| matches!(event.detail, EventDetail::ArchiveGap { from, .. } if is_own(from)))
        .map(|event| event.index);
    let begun_at = state
        .events
        .iter()
        .rfind(|event| matches!(event.detail, EventDetail::BackupTaskBegun(_)))
        .map(|event| event.index);
    // A successful full backup is a new base for restores, unless a gap was recorded while it ran: that gap can be in the
    // WAL after the backup's start.
    let repairs = run.task == BACKUP && result.is_ok() && (gap_at.is_none() || gap_at < begun_at);
    if repairs && let Ok(archive) = archive(state, run.store.as_deref()) {
        archive.needs_backup = false;
        archive.gap = None;
    }
    let event = EventDetail::BackupTaskEnded { task: run.task.clone(), result: result.clone() };
    entry.record(state, at, &run.runner, event);
    let results = &mut state.backups.results;
    results.push_back(Ended { run, at, result });
    // If there are too many results, the oldest one that has a newer one of its kind is removed. The last success and the
    // last failure of each kind of task in each store thus remain.
    if results.len() > RESULTS_KEPT {
        let kind = |ended: &Ended| {
            (std::mem::discriminant(&ended.run.task), ended.result.is_ok(), ended.run.store.clone())
        };
        let has_successor = |nth: &usize| {
            results.iter().skip(nth + 1).any(|ended| kind(ended) == kind(&results[*nth]))
        };
        let oldest = (0..results.len()).find(has_successor);
        results.remove(oldest.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests;
