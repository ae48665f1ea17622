//! Which timeline a time belongs to.
//!
//! After a restore, the archive has two branches. The history file of the restored timeline therefore has a comment
//! that states when the restore happened, and which timeline was current until then. PostgreSQL copies the comment to
//! the history files of all later timelines, so the archive alone answers the question.
//!
//! A recovery that lacks archived WAL creates a second branch, too. Only the archive's copy of the history file of its
//! first timeline has the comment. A failover that lacks archived WAL needs none, because its time is in the WAL.

use howdah_core::cluster::backup::catalog::Catalog;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::recovery::TIMELINES_SKIPPED;
use howdah_core::{HistoryEntry, Lsn, Timeline, WallTime};
use howdah_pgdata::wal::history;

use crate::{BackupError, Contents, Engine, Result};

const MARK: &str = "# restored by Howdah at ";
const RECOVERY_MARK: &str = "# recovered by Howdah at ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    pub at: WallTime,
    pub previous: Timeline,
    /// A store has received the WAL of that timeline before this position. Version 0.5.0 did not record it.
    pub archived: Option<Lsn>,
}

impl Restored {
    /// Earlier versions read only the first and the last number.
    pub fn comment(self) -> String {
        let archived = self.archived.map(|lsn| format!(" after {lsn}")).unwrap_or_default();
        format!("{MARK}{} ms{archived} instead of timeline {}\n", self.at.0, self.previous)
    }

    /// The comment for a recovery at this time.
    pub fn comment_of_recovery(self) -> String {
        self.comment().replace(MARK, RECOVERY_MARK)
    }

    fn last_in(history: &str, mark: &str) -> Option<Self> {
        let mut words = history.lines().rev().find_map(|line| line.strip_prefix(mark))?.split(' ');
        Some(Self {
            at: WallTime(words.next()?.parse().ok()?),
            previous: Timeline(words.next_back()?.parse().ok()?),
            archived: words.find_map(|word| word.parse().ok()),
        })
    }
}

/// A timeline with its ancestors.
#[derive(Clone, Debug)]
pub struct Branch {
    pub path: WalPath,
    /// The restore with which the branch begins.
    pub restored: Option<Restored>,
    /// Set if the cluster is known to have left the branch.
    pub left: Option<Left>,
}

#[derive(Clone, Copy, Debug)]
pub struct Left {
    /// No WAL of this timeline or a higher one was written while the branch was current.
    pub successor: Timeline,
    /// See [`Restored::archived`].
    pub archived: Option<Lsn>,
}

impl Branch {
    pub async fn of(engine: &impl Engine, contents: &Contents, timeline: Timeline) -> Result<Self> {
        let text = match contents.history_files.contains(&timeline) {
            true => engine.history_file(timeline).await?,
            false if timeline == Timeline(1) => String::new(),
            false => {
                return Err(BackupError(format!(
                    "the archive lacks the history of timeline {timeline}"
                )));
            }
        };
        let ancestors = history::parse(&history::file_name(timeline), &text)?;
        let restored =
            Restored::last_in(&text, MARK).filter(|restored| restored.previous < timeline);
        let path = WalPath { ancestors, timeline, segment_size: contents.segment_size };
        Ok(Self { path, restored, left: None })
    }

    /// The branch on which the cluster has written last.
    pub async fn newest(engine: &impl Engine, contents: &Contents) -> Result<Self> {
        Self::of(engine, contents, contents.newest_timeline()).await
    }

    /// The branch that a restore or a recovery in this branch has replaced.
    pub async fn replaced(
        &self,
        engine: &impl Engine,
        contents: &Contents,
        mark: Restored,
    ) -> Result<Self> {
        let successor = self.path.timelines().find(|timeline| *timeline > mark.previous);
        let left = successor.map(|successor| Left { successor, archived: mark.archived });
        Ok(Self { left, ..Self::of(engine, contents, mark.previous).await? })
    }

    /// The catalog, in which the WAL that this branch is known to have had counts as a gap if it is missing.
    pub fn catalog(&self, contents: &Contents) -> Catalog {
        let mut catalog = contents.catalog.clone();
        if let Some(archived) = self.left.and_then(|left| left.archived) {
            catalog.archived_until = Some(self.path.segment(archived));
        }
        catalog
    }

    /// The fork points, newest first, each with the timeline that begins there.
    pub fn forks(&self) -> impl Iterator<Item = (HistoryEntry, Timeline)> + '_ {
        self.path.ancestors.iter().rev().copied().zip(self.path.timelines().rev())
    }

    /// The branch that was current at this time, as far as restores and recoveries have changed that.
    pub async fn at(
        mut self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Self> {
        loop {
            let restored = self.restored.filter(|restored| restored.at > time);
            let marks = [self.recovery_after(engine, contents, time).await?, restored];
            let Some(mark) = marks.into_iter().flatten().max_by_key(|mark| mark.previous) else {
                return Ok(self);
            };
            self = self.replaced(engine, contents, mark).await?;
        }
    }

    /// The last recovery after `time` before which the archive has WAL that this branch lacks.
    async fn recovery_after(
        &self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Option<Restored>> {
        for (fork, child) in self.forks().collect::<Vec<_>>() {
            if !skips_numbers(fork, child) || !contents.history_files.contains(&child) {
                continue;
            }
            let mark = Restored::last_in(&engine.history_file(child).await?, RECOVERY_MARK);
            let has_other_wal = |mark: &Restored| {
                mark.previous > fork.timeline
                    || contents.catalog.segments.continue_after(fork.timeline, fork.end)
            };
            let mark = mark.filter(|mark| mark.at > time && mark.previous < child);
            if let Some(mark) = mark.filter(has_other_wal) {
                return Ok(Some(mark));
            }
        }
        Ok(None)
    }

    /// Whether the last restore of this branch has begun `child` at `fork`.
    pub fn is_restored_at(&self, fork: HistoryEntry, child: Timeline) -> bool {
        self.restored.is_some_and(|restored| (fork.timeline..child).contains(&restored.previous))
    }

    /// The timeline that was current until `child` began at `fork`, if the archive has WAL of it that `child` lacks.
    pub fn left_at(
        contents: &Contents,
        (fork, child): (HistoryEntry, Timeline),
    ) -> Option<Timeline> {
        // Skipped numbers can be those of a copy of the cluster.
        let last =
            if skips_numbers(fork, child) { fork.timeline.0 } else { child.0.checked_sub(1)? };
        (fork.timeline.0..=last).map(Timeline).rfind(|timeline| {
            let shared = if *timeline == fork.timeline { fork.end } else { Lsn(0) };
            contents.catalog.segments.continue_after(*timeline, shared)
        })
    }

    /// The branch of [`Self::left_at`].
    pub async fn before_failover(
        &self,
        engine: &impl Engine,
        contents: &Contents,
        fork: (HistoryEntry, Timeline),
    ) -> Result<Option<Self>> {
        let Some(previous) = Self::left_at(contents, fork) else { return Ok(None) };
        let branch = Self::of(engine, contents, previous).await?;
        // After a snapshot of all machines, the store can have another timeline with the parent's number.
        Ok(Some(branch)
            .filter(|branch| self.path.up_to(previous).is_none_or(|own| own == branch.path)))
    }
}

/// A recovery skips numbers, and so does a cluster that has found the timeline of a copy.
fn skips_numbers(fork: HistoryEntry, child: Timeline) -> bool {
    child.0.saturating_sub(fork.timeline.0) > TIMELINES_SKIPPED
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_comment_of_a_restore_is_read_with_and_without_the_end_of_the_archive() {
        let old = Restored { at: WallTime(17), previous: Timeline(4), archived: None };
        let of_0_5_0 = "1\t0/30\tx\n# restored by Howdah at 17 ms instead of timeline 4\n";
        assert_eq!(Restored::last_in(of_0_5_0, MARK), Some(old));
        let new = Restored { archived: Some(Lsn(0x1_0500_0000)), ..old };
        assert_eq!(Restored::last_in(&new.comment(), MARK), Some(new));
    }
}
