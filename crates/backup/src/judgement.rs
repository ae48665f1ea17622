//! Which times a store can restore. `howdah backup list`, `howdah doctor` and the metrics all show this one result, and a
//! restore follows the same branches.

use howdah_core::cluster::backup::BackupProblem;
use howdah_core::cluster::backup::catalog::{Catalog, Flaw};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{ClusterState, EventDetail, Timeline, WallTime};

use crate::branches::Branch;
use crate::{Contents, Engine, Result, file_name};

#[derive(Clone, Debug)]
pub struct Judgement {
    /// Each time from this one on can be restored.
    pub recoverable_since: Option<WallTime>,
    /// What the operator must act on.
    pub problem: Option<BackupProblem>,
}

/// `path` is the cluster's history according to its log, and `state` says when its leader has changed.
pub async fn judge(
    engine: &impl Engine,
    contents: &Contents,
    (state, path): (&ClusterState, &WalPath),
) -> Result<Judgement> {
    let unusable = |problem| Ok(Judgement { recoverable_since: None, problem: Some(problem) });
    if let Some(timeline) = contents.lost_history() {
        return unusable(BackupProblem::HistoryMissing(timeline));
    }
    let branch = Branch::newest(engine, contents).await?;
    if let Some(timeline) =
        contents.log_to_compare().and_then(|log| log.first_difference(&branch.path))
    {
        return unusable(BackupProblem::HistoryDiffers(timeline));
    }
    let recoverable_since = match contents.catalog.recoverable_since(path) {
        Some(since) => {
            Branches { engine, contents, state }.recoverable_since(branch, since).await?
        }
        None => None,
    };
    Ok(Judgement { recoverable_since, problem: problem(&contents.catalog, path) })
}

/// A time before a restore or a failover can belong to a branch that the cluster has left, which needs a backup and its WAL,
/// too.
struct Branches<'a, E> {
    engine: &'a E,
    contents: &'a Contents,
    state: &'a ClusterState,
}

impl<E: Engine> Branches<'_, E> {
    /// `since` is the result for the present `branch` alone.
    async fn recoverable_since(
        &self,
        mut branch: Branch,
        mut since: WallTime,
    ) -> Result<Option<WallTime>> {
        loop {
            let Some(after_failovers) = self.with_failovers(&branch, since).await? else {
                return Ok(None);
            };
            since = after_failovers;
            let Some(restored) = branch.restored.filter(|restored| restored.at > since) else {
                return Ok(Some(since));
            };
            if !self.contents.has_history(restored.previous) {
                return Ok(Some(restored.at));
            }
            branch = branch.replaced(self.engine, self.contents, restored).await?;
            since = since.max(self.of_left(&branch, restored.at));
        }
    }

    async fn with_failovers(
        &self,
        branch: &Branch,
        mut since: WallTime,
    ) -> Result<Option<WallTime>> {
        for (fork, child) in branch.forks().collect::<Vec<_>>() {
            let began = self.began(child);
            if branch.is_restored_at(fork, child) || began.is_some_and(|began| began <= since) {
                break;
            }
            let Some(previous) = Branch::left_at(self.contents, (fork, child)) else { continue };
            let of_left = match self.contents.has_history(previous) {
                true => {
                    let left =
                        branch.before_failover(self.engine, self.contents, (fork, child)).await?;
                    let Some(left) = left else { continue };
                    self.contents.catalog.recoverable_since(&left.path)
                }
                false => None,
            };
            let Some(earliest) = of_left.into_iter().chain(began).min() else { return Ok(None) };
            since = since.max(earliest);
        }
        Ok(Some(since))
    }

    /// The earliest time from which this branch can be restored, or else the time at which it was left.
    fn of_left(&self, branch: &Branch, left_at: WallTime) -> WallTime {
        let since = branch.catalog(self.contents).recoverable_since(&branch.path);
        since.map_or(left_at, |since| since.min(left_at))
    }

    /// A time at which this timeline had begun. The log keeps only the last changes of leader.
    fn began(&self, timeline: Timeline) -> Option<WallTime> {
        let started = self.state.events.iter().find_map(|event| match event.detail {
            EventDetail::TimelineStarted { timeline: own, .. } if own == timeline => Some(event.at),
            _ => None,
        });
        let mut backups = self.contents.catalog.backups.iter();
        started.or_else(|| {
            backups.find(|backup| backup.stop.timeline >= timeline).map(|backup| backup.ended_at)
        })
    }
}

/// What would prevent a restore of the present state.
fn problem(catalog: &Catalog, path: &WalPath) -> Option<BackupProblem> {
    if let Some(missing) = catalog.backups.iter().rfind(|backup| backup.flaw == Some(Flaw::Missing))
    {
        return Some(BackupProblem::BackupMissing(missing.label.clone()));
    }
    let Some(newest) = catalog.good(path).next() else { return Some(BackupProblem::NoGoodBackup) };
    let gap = catalog.reach(path, newest.start).gap?;
    Some(BackupProblem::SegmentMissing(file_name(gap, path.segment_size)))
}
