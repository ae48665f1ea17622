//! Which task is due, and which member runs it.

use crate::cluster::ClusterState;
use crate::cluster::backup::{Archive, BACKUP, Backups, StoreTask};
use crate::ids::{MemberName, WallTime};

/// A backup that fails is tried this often, by different members.
pub const ATTEMPTS: u32 = 3;
const RETRY_PAUSE_MS: u64 = 5000;
/// The pause between further attempts, while the archive has no full backup.
const LONG_PAUSE_MS: u64 = 600_000;

/// The last scheduled times that are not in the future.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slots {
    pub full: Option<WallTime>,
    pub incremental: Option<WallTime>,
    pub drill: Option<WallTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Due {
    pub task: StoreTask,
    pub slot: Option<WallTime>,
    pub attempt: u32,
}

/// The next task among these stores. Backups precede drills. Otherwise, the store that has waited longer comes first, so
/// drills alternate.
pub fn next<'a>(
    backups: &Backups,
    stores: impl Iterator<Item = (&'a Archive, Slots)>,
    now: WallTime,
) -> Option<(&'a Archive, Due)> {
    if backups.running.is_some() {
        return None;
    }
    let all =
        stores.filter_map(|(archive, slots)| Some((archive, due(backups, archive, slots, now)?)));
    all.min_by_key(|(archive, due)| {
        let last = backups.results_in(&archive.destination, &due.task).next();
        (due.task == StoreTask::Drill, last.map(|ended| ended.run.id))
    })
}

/// All times that were missed, for example while the cluster was stopped, cause one backup.
fn due(backups: &Backups, archive: &Archive, slots: Slots, now: WallTime) -> Option<Due> {
    let last_backup = backups.results_in(&archive.destination, &BACKUP).next();
    let failure = last_backup.filter(|ended| ended.result.is_err());
    let failed_run = failure.map(|ended| &ended.run);
    let has_waited = |ms: u64| failure.is_none_or(|ended| now.0.abs_diff(ended.at.0) >= ms);

    // A time of the schedule has come.
    let is_open = |slot: Option<WallTime>| slot > Some(archive.backup_slot);
    let slot = slots.full.max(slots.incremental);
    if is_open(slot) {
        let full_has_failed = failed_run.is_some_and(|run| run.task == BACKUP && run.attempt > 0);
        let full = is_open(slots.full) || archive.needs_backup || full_has_failed;
        return Some(Due { task: StoreTask::Backup { full }, slot, attempt: 1 });
    }

    // The last backup has failed, and has attempts left.
    if let Some(run) = failed_run
        && (1..ATTEMPTS).contains(&run.attempt)
    {
        let attempt = run.attempt + 1;
        // A flaw of an earlier backup can make each incremental one fail, so the last attempt is a full one.
        let task = if attempt == ATTEMPTS { BACKUP } else { run.task.clone() };
        return has_waited(RETRY_PAUSE_MS).then_some(Due { task, slot: None, attempt });
    }

    // The store needs a new base, for example after a gap in its WAL.
    if archive.needs_backup {
        // A failed run with attempts left was handled above, so an automatic one has used all of them.
        let is_exhausted = failed_run.is_some_and(|run| run.attempt > 0);
        let pause_ms = if is_exhausted { LONG_PAUSE_MS } else { RETRY_PAUSE_MS };
        return has_waited(pause_ms).then_some(Due { task: BACKUP, slot: None, attempt: 1 });
    }

    if slots.drill > Some(archive.drill_slot) {
        return Some(Due { task: StoreTask::Drill, slot: slots.drill, attempt: 1 });
    }
    None
}

/// A standby that streams, is not delayed, and can use the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunnerCandidate {
    pub is_synchronous: bool,
    pub lag_bytes: u64,
    pub name: MemberName,
}

/// Chooses the member that runs this attempt of a task. Each attempt goes to the next standby. Commits wait for a
/// synchronous standby, so the others come first. The leader makes the last attempt, because it needs no other member, and
/// any attempt for which no standby is left.
pub fn runner(
    state: &ClusterState,
    mut standbys: Vec<RunnerCandidate>,
    leader: &MemberName,
    attempt: u32,
) -> MemberName {
    // A standby that is not fit to lead could store damaged pages, or fail a drill.
    standbys.retain(|standby| state.is_fit(&standby.name));
    standbys.sort();
    let nth = attempt.saturating_sub(1) as usize;
    match standbys.get(nth) {
        Some(standby) if attempt < ATTEMPTS => standby.name.clone(),
        _ => leader.clone(),
    }
}
