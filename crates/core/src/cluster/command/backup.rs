//! The archive, and the tasks of backups (docs/protocol.md, "Backups").

mod restore;

use super::{Apply, Rejection};
use crate::cluster::activity::Activity;
use crate::cluster::activity::Request;
use crate::cluster::apply::{Entry, held_record};
use crate::cluster::backup::{
    Archive, BACKUP, BackupCommand, BackupConflict, Done, Ended, Progress, Run, Task,
};
use crate::cluster::{ClusterState, EventDetail};
use crate::ids::{MemberName, Position, WallTime};
use crate::level::{V0_2_0, Versioned};
use crate::text::{Diagnostic, clip};

const RESULTS_KEPT: usize = 20;
/// This text is part of the replicated state, so all releases must use the same one.
const ENDED_BY_RESTORE: &str = "a restore has begun";

impl Apply for BackupCommand {
    const LEVEL: u32 = V0_2_0;

    fn request(&self, _: &ClusterState) -> Option<Request> {
        let Self::Begin(run) = self else { return None };
        Some(Request::for_task(&run.task))
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        match self {
            BackupCommand::SetKey(key) => _ = state.backups.key.get_or_insert(key),
            BackupCommand::KeyExported => state.backups.key_exported = state.backups.key.is_some(),
            BackupCommand::Open { epoch, destination, segment_size, from, at } => {
                held_record(state, epoch)?;
                if state.backups.archive.as_ref().is_some_and(|it| it.destination == destination) {
                    return Ok(());
                }
                if let Some(run) = &state.backups.running {
                    return Err(Activity::Backup(run.clone()).rejection());
                }
                state.backups.results.clear();
                state.backups.archive = Some(opened(destination, segment_size, from, at));
            }
            BackupCommand::Relocate { epoch, destination } => {
                held_record(state, epoch)?;
                archive(state)?.destination = destination;
            }
            BackupCommand::Archived { epoch, seen, next, how, at } => {
                // After its release, the last leader completes the archive for a restore.
                let is_current = epoch == state.epoch();
                let archive = archive(state)?;
                if !is_current || archive.next != seen {
                    return Err(Rejection::Backup(BackupConflict::Outdated));
                }
                (archive.next, archive.leader_lacks_next) = (next, how == Progress::LeaderLacks);
                if how == Progress::Skipped {
                    (archive.gap, archive.needs_backup) = (Some(seen.lsn), true);
                    entry.record(
                        state,
                        at,
                        &MemberName::default(),
                        EventDetail::ArchiveGap { from: seen.lsn, to: next.lsn },
                    );
                } else if next.lsn > seen.lsn {
                    archive.archived_at = at;
                }
            }
            BackupCommand::AskFlush => {
                let archive = archive(state)?;
                archive.flushes_asked = archive.flushes_asked.saturating_add(1);
            }
            BackupCommand::Flushed { asked } => {
                let archive = archive(state)?;
                archive.flushes_done = archive.flushes_done.max(asked);
            }
            BackupCommand::Begin(run) => begin(state, entry, run)?,
            BackupCommand::End { id, result, recoverable_since, at } => {
                running(state, id)?;
                let archive = archive(state)?;
                archive.recoverable_since = recoverable_since.or(archive.recoverable_since);
                end(state, entry, result, at);
            }
            BackupCommand::CancelRestore { id, cause, at } => {
                restore::may_cancel(state, id)?;
                end(state, entry, Err(cause), at);
            }
            BackupCommand::DecideRestore { id } => restore::decide(state, id)?,
            BackupCommand::FinishRestore { id, incarnation, parent, end, at } => {
                restore::finish(state, entry, id, incarnation, (parent, end), at)?;
            }
        }
        Ok(())
    }

    fn contents(&self) -> impl Versioned {
        self
    }

    fn stamp(&mut self, now: WallTime) {
        if let BackupCommand::End { at, .. } | BackupCommand::FinishRestore { at, .. } = self {
            *at = now;
        }
    }
}

fn opened(destination: String, segment_size: u64, from: Position, at: WallTime) -> Archive {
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
        backup_slot: at,
        drill_slot: at,
    }
}

fn archive(state: &mut ClusterState) -> Result<&mut Archive, Rejection> {
    state.backups.archive.as_mut().ok_or(Rejection::Backup(BackupConflict::NoArchive))
}

fn running(state: &ClusterState, id: u64) -> Result<&Run, Rejection> {
    let run = state.backups.running.as_ref().filter(|run| run.id == id);
    run.ok_or(Rejection::Backup(BackupConflict::NotRunning))
}

fn begin(state: &mut ClusterState, entry: Entry, run: Run) -> Result<(), Rejection> {
    let is_restore = matches!(run.task, Task::Restore(_));
    archive(state)?;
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
    let archive = archive(state)?;
    let slot =
        if run.task == Task::Drill { &mut archive.drill_slot } else { &mut archive.backup_slot };
    *slot = run.slot.unwrap_or_default().max(*slot);
    entry.record(state, run.at, &run.runner, EventDetail::BackupTaskBegun(run.task.clone()));
    (state.backups.begun, state.backups.running) = (run.id, Some(run));
    Ok(())
}

/// Ends the running task, if there is one.
pub(in crate::cluster) fn end(
    state: &mut ClusterState,
    entry: Entry,
    mut result: Result<Done, Diagnostic>,
    at: WallTime,
) {
    let Some(run) = state.backups.running.take() else { return };
    if let Err(cause) = &mut result {
        clip(&mut cause.0);
    }
    if let Some(restoring) = state.backups.restoring.take() {
        state.fenced = restoring.fenced_before;
    }
    let gap_at = state
        .events
        .iter()
        .rfind(|it| matches!(it.detail, EventDetail::ArchiveGap { .. }))
        .map(|it| it.index);
    let begun_at = state
        .events
        .iter()
        .rfind(|it| matches!(it.detail, EventDetail::BackupTaskBegun(_)))
        .map(|it| it.index);
    // A gap that arose during the backup can be after its start.
    let repairs = run.task == BACKUP && result.is_ok() && (gap_at.is_none() || gap_at < begun_at);
    if let Some(archive) = state.backups.archive.as_mut().filter(|_| repairs) {
        (archive.needs_backup, archive.gap) = (false, None);
    }
    let event = EventDetail::BackupTaskEnded { task: run.task.clone(), result: result.clone() };
    entry.record(state, at, &run.runner, event);
    let results = &mut state.backups.results;
    results.push_back(Ended { run, at, result });
    if results.len() > RESULTS_KEPT {
        let kind = |it: &Ended| (std::mem::discriminant(&it.run.task), it.result.is_ok());
        let has_successor =
            |nth: &usize| results.iter().skip(nth + 1).any(|it| kind(it) == kind(&results[*nth]));
        let oldest = (0..results.len()).find(has_successor);
        results.remove(oldest.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests;
