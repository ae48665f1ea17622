//! Which timeline a time belongs to.
//!
//! After a restore, the archive has two branches. The history file of the restored timeline therefore has a comment
//! that states when the restore happened, and which timeline was current until then. PostgreSQL copies the comment to
//! the history files of all later timelines, so the archive alone answers the question.

use howdah_core::backup::wal::WalPath;
use howdah_core::{Timeline, WallTime};
use howdah_postgres::history;

use crate::{BackupError, Contents, Engine, Result};

const MARK: &str = "# restored by Howdah at ";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    pub at: WallTime,
    pub previous: Timeline,
}

impl Restored {
    pub fn comment(self) -> String {
        format!("{MARK}{} ms instead of timeline {}\n", self.at.0, self.previous)
    }

    fn last_in(history: &str) -> Option<Self> {
        let mut words = history.lines().rev().find_map(|line| line.strip_prefix(MARK))?.split(' ');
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
        let restored = Restored::last_in(&text).filter(|it| it.previous < timeline);
        Ok(Self {
            path: WalPath { ancestors, timeline, segment_size: contents.segment_size },
            restored,
        })
    }

    /// The branch on which the cluster has written last. A history file is archived only when its timeline is in use.
    pub async fn newest(engine: &impl Engine, contents: &Contents) -> Result<Self> {
        Self::of(engine, contents, contents.history_files.last().copied().unwrap_or(Timeline(1)))
            .await
    }

    /// The branch that was current at this time.
    pub async fn at(
        mut self,
        engine: &impl Engine,
        contents: &Contents,
        time: WallTime,
    ) -> Result<Self> {
        while let Some(restored) = self.restored.filter(|it| it.at > time) {
            self = Self::of(engine, contents, restored.previous).await?;
        }
        Ok(self)
    }
}
