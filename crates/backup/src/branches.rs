//! Which timeline a time belongs to.
//!
//! After a restore, the archive has two branches. The history file of the restored timeline therefore has a comment
//! that states when the restore happened, and which timeline was current until then. PostgreSQL copies the comment to
//! the history files of all later timelines, so the archive alone answers the question.
//!
//! A recovery that lacks archived WAL creates a second branch, too. Only the archive's copy of the history file of its
//! first timeline has the comment.

use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::recovery::TIMELINES_SKIPPED;
use howdah_core::{HistoryEntry, Timeline, WallTime};
use howdah_postgres::history;

use crate::{BackupError, Contents, Engine, Result};

const MARK: &str = "# restored by Howdah at ";
const RECOVERY_MARK: &str = "# recovered by Howdah at ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    pub at: WallTime,
    pub previous: Timeline,
}

impl Restored {
    pub fn comment(self) -> String {
        format!("{MARK}{} ms instead of timeline {}\n", self.at.0, self.previous)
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
        })
    }
}

/// A timeline with its ancestors.
#[derive(Clone, Debug)]
pub struct Branch {
    pub path: WalPath,
    /// The restore with which the branch begins.
    pub restored: Option<Restored>,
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
        let restored = Restored::last_in(&text, MARK).filter(|it| it.previous < timeline);
        Ok(Self {
            path: WalPath { ancestors, timeline, segment_size: contents.segment_size },
            restored,
        })
    }

    /// The branch on which the cluster has written last.
    pub async fn newest(engine: &impl Engine, contents: &Contents) -> Result<Self> {
        Self::of(engine, contents, contents.newest_timeline()).await
    }

    /// The branch that was current at this time.
    pub async fn at(
        mut self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Self> {
        loop {
            let restored = self.restored.filter(|it| it.at > time).map(|it| it.previous);
            let Some(previous) = self.before_recovery(engine, contents, time).await?.max(restored)
            else {
                return Ok(self);
            };
            self = Self::of(engine, contents, previous).await?;
        }
    }

    /// The timeline that was current before a recovery after `time`, if the archive has WAL of it that this branch lacks.
    async fn before_recovery(
        &self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Option<Timeline>> {
        for (fork, previous) in self.recoveries_after(engine, contents, time).await? {
            let other = Self::of(engine, contents, previous).await?.path;
            if previous > fork.timeline || contents.catalog.reach(&other, fork.end).end > fork.end {
                return Ok(Some(previous));
            }
        }
        Ok(None)
    }

    /// The recoveries in this branch after `time`, newest first. Each has the point from which the survivors continued, and the
    /// timeline that was current in the archive until then.
    pub async fn recoveries_after(
        &self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Vec<(HistoryEntry, Timeline)>> {
        let (mut child, mut found) = (self.path.timeline, Vec::new());
        for parent in self.path.ancestors.iter().rev() {
            let is_after_gap = child.0.saturating_sub(parent.timeline.0) > TIMELINES_SKIPPED;
            if is_after_gap && contents.history_files.contains(&child) {
                let mark = Restored::last_in(&engine.history_file(child).await?, RECOVERY_MARK);
                let mark = mark.filter(|mark| mark.at > time && mark.previous < child);
                found.extend(mark.map(|mark| (*parent, mark.previous)));
            }
            child = parent.timeline;
        }
        Ok(found)
    }
}
