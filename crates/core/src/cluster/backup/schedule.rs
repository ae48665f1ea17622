//! Which task is due, and which member runs it.

use super::{Archive, BACKUP, Backups, Task};
use crate::cluster::ClusterState;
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
    pub task: Task,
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
    let all =
        stores.filter_map(|(archive, slots)| Some((archive, due(backups, archive, slots, now)?)));
    all.filter(|_| backups.running.is_none()).min_by_key(|(archive, due)| {
        let last = backups.results_in(&archive.destination, &due.task).next();
        (due.task == Task::Drill, last.map(|ended| ended.run.id))
    })
}

/// All times that were missed, for example while the cluster was stopped, cause one backup.
fn due(backups: &Backups, archive: &Archive, slots: Slots, now: WallTime) -> Option<Due> {
    let last = backups
        .results_in(&archive.destination, &BACKUP)
        .next()
        .filter(|ended| ended.result.is_err());
    let is_open = |slot: Option<WallTime>| slot > Some(archive.backup_slot);
    if is_open(slots.full.max(slots.incremental)) {
        let lacks_full =
            last.is_some_and(|ended| ended.run.task == BACKUP && ended.run.attempt > 0);
        let full = is_open(slots.full) || archive.needs_backup || lacks_full;
        return Some(Due {
            task: Task::Backup { full },
            slot: slots.full.max(slots.incremental),
            attempt: 1,
        });
    }
    let again = |task: Task, attempt: u32| Some(Due { task, slot: None, attempt });
    let has_waited = |ms: u64| last.is_none_or(|ended| now.0.abs_diff(ended.at.0) >= ms);
    match last.map(|ended| &ended.run) {
        Some(run) if (1..ATTEMPTS).contains(&run.attempt) => {
            // A flaw of an earlier backup can make each incremental one fail.
            let task = if run.attempt + 1 == ATTEMPTS { BACKUP } else { run.task.clone() };
            again(task, run.attempt + 1).filter(|_| has_waited(RETRY_PAUSE_MS))
        }
        failed if archive.needs_backup => {
            let is_exhausted = failed.is_some_and(|run| run.attempt > 0);
            again(BACKUP, 1)
                .filter(|_| has_waited(if is_exhausted { LONG_PAUSE_MS } else { RETRY_PAUSE_MS }))
        }
        _ if slots.drill > Some(archive.drill_slot) => {
            Some(Due { task: Task::Drill, slot: slots.drill, attempt: 1 })
        }
        _ => None,
    }
}

/// A standby that streams, is not delayed, and can use the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Standby {
    pub is_synchronous: bool,
    pub lag_bytes: u64,
    pub name: MemberName,
}

/// Commits wait for a synchronous standby, so the others come first. The last attempt is that of the leader, which
/// needs no other member. A standby that is not fit to lead could store damaged pages, or fail a drill.
pub fn runner(
    state: &ClusterState,
    mut standbys: Vec<Standby>,
    leader: &MemberName,
    attempt: u32,
) -> MemberName {
    standbys.retain(|standby| state.is_fit(&standby.name));
    standbys.sort();
    let nth = attempt.saturating_sub(1) as usize;
    let standby = standbys.get(nth).filter(|_| attempt < ATTEMPTS);
    standby.map_or(leader, |standby| &standby.name).clone()
}
