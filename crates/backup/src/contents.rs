//! What an archive contains, and what the cluster's log says that it should contain.

use std::collections::BTreeSet;

use howdah_core::cluster::backup::catalog::Catalog;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::safety_rules::safety_rules;
use howdah_core::{Lsn, Position, Timeline};

/// Which segments are listed. In a bucket, each 4 GB of WAL take one more request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// None; only the backups and the history files.
    Outline,
    All,
    /// Those from this position on. The earlier ones are assumed to exist.
    From(Position),
    /// All if that takes only a moment, and otherwise the newest ones. The others are assumed to exist.
    Quick,
}

#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// The major version of PostgreSQL.
    pub major: Option<u32>,
    pub system_identifier: u64,
    pub catalog: Catalog,
    pub history_files: BTreeSet<Timeline>,
    pub segment_size: u64,
    /// Some segments or backups were not examined, and are assumed to exist.
    pub is_partial: bool,
    /// `None` if the log is not available.
    pub log: Option<Logged>,
}

/// What the cluster's log said before the store was listed.
#[derive(Clone, Debug)]
pub struct Logged {
    /// The present history, oldest first, with the end of each timeline as far as it is known.
    pub chain: Vec<(Timeline, Option<Lsn>)>,
    /// A store has received the WAL of this history before this position.
    pub archived: Lsn,
}

impl Contents {
    /// The timeline on which the cluster has archived last. A history file is archived only when its timeline is in use, but
    /// a copy of the cluster can have added a higher one.
    pub fn newest_timeline(&self) -> Timeline {
        let is_own = |timeline: &&Timeline| {
            self.log.as_ref().is_none_or(|log| log.index_of(**timeline).is_some())
        };
        self.history_files.iter().rfind(is_own).copied().unwrap_or(Timeline(1))
    }

    pub fn has_history(&self, timeline: Timeline) -> bool {
        timeline == Timeline(1) || self.history_files.contains(&timeline)
    }

    /// The log, if the store is to be compared with it.
    pub(crate) fn log_to_compare(&self) -> Option<&Logged> {
        self.log.as_ref().filter(|_| safety_rules().store_matches_log)
    }

    /// The newest timeline of which the store has received a segment, if it lacks the history file of that timeline.
    pub fn lost_history(&self) -> Option<Timeline> {
        let (log, next) = self.log_to_compare().zip(self.catalog.archived_until)?;
        let has_segment = |pair: &&[(Timeline, Option<Lsn>)]| {
            let begins_before = |fork: Lsn| fork.0 - fork.0 % self.segment_size < next.lsn.0;
            pair[1].0 <= next.timeline && pair[0].1.is_some_and(begins_before)
        };
        let last = log.chain.windows(2).rfind(has_segment)?[1].0;
        (!self.history_files.contains(&last) && !self.catalog.backups.is_empty()).then_some(last)
    }
}

impl Logged {
    fn index_of(&self, timeline: Timeline) -> Option<usize> {
        self.chain.iter().position(|(own, _)| *own == timeline)
    }

    pub fn newest(&self) -> Timeline {
        self.chain.last().map_or(Timeline(1), |(timeline, _)| *timeline)
    }

    /// The first timeline of a store's history that has the number of one of the cluster's, but begins elsewhere.
    pub fn first_difference(&self, stored: &WalPath) -> Option<Timeline> {
        let children = stored.timelines().skip(1);
        stored.ancestors.iter().zip(children).find_map(|(fork, child)| {
            let (parent, end) = self.chain[self.index_of(child)?.checked_sub(1)?];
            (parent != fork.timeline || end.is_some_and(|end| end != fork.end)).then_some(child)
        })
    }

    /// Whether the WAL before this position is known to be part of the present history.
    pub fn contains(&self, position: Position) -> bool {
        let end = self.index_of(position.timeline).and_then(|index| self.chain[index].1);
        position.timeline == self.newest() || Some(position.lsn) <= end
    }

    /// Whether the cluster has left this timeline before this position.
    pub fn has_left(&self, position: Position) -> bool {
        let end = self.index_of(position.timeline).and_then(|index| self.chain[index].1);
        end.is_some_and(|end| end < position.lsn)
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::HistoryEntry;
    use howdah_core::cluster::backup::catalog::Backup;

    use super::*;

    /// Timeline 3 begins at 250.
    fn log() -> Logged {
        Logged { chain: vec![(Timeline(1), Some(Lsn(250))), (Timeline(3), None)], archived: Lsn(0) }
    }

    #[test]
    fn a_history_file_is_lost_only_after_a_segment_of_its_timeline_was_archived() {
        for (timeline, lsn, is_lost) in [(1, 900, false), (3, 200, false), (3, 300, true)] {
            let mut contents =
                Contents { segment_size: 100, log: Some(log()), ..Contents::default() };
            contents.catalog.backups.push(Backup::default());
            contents.catalog.archived_until =
                Some(Position { timeline: Timeline(timeline), lsn: Lsn(lsn) });
            assert_eq!(contents.lost_history(), is_lost.then_some(Timeline(3)), "{timeline} {lsn}");
            contents.history_files.insert(Timeline(3));
            assert_eq!(contents.lost_history(), None);
        }
    }

    #[test]
    fn a_timeline_with_another_fork_point_is_not_the_clusters() {
        for (parent, end, differs) in [(1, 250, false), (1, 400, true), (2, 250, true)] {
            let ancestors = vec![HistoryEntry { timeline: Timeline(parent), end: Lsn(end) }];
            let stored = WalPath { ancestors, timeline: Timeline(3), segment_size: 100 };
            assert_eq!(log().first_difference(&stored), differs.then_some(Timeline(3)));
        }
    }
}
