//! Which WAL segments belong to a history.
//!
//! The segment in which a timeline ends belongs to the next timeline, which begins with a copy of it. The former leader
//! may have archived its own version and further segments. They are never read.

use std::ops::Range;

use crate::cluster::Timelines;
use crate::ids::{HistoryEntry, Lsn, Position, Timeline};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalPath {
    /// Oldest first.
    pub ancestors: Vec<HistoryEntry>,
    pub timeline: Timeline,
    pub segment_size: u64,
}

impl WalPath {
    /// The history of the cluster; `None` before it has data.
    pub fn current(timelines: &Timelines, segment_size: u64) -> Option<Self> {
        let chain = timelines.chain();
        let entry = |(timeline, end): &(Timeline, Option<Lsn>)| {
            Some(HistoryEntry { timeline: *timeline, end: (*end)? })
        };
        let ancestors = chain.iter().filter_map(entry).collect();
        Some(Self { ancestors, timeline: chain.last()?.0, segment_size: segment_size.max(1) })
    }

    pub fn segment_start(&self, lsn: Lsn) -> Lsn {
        Lsn(lsn.0 - lsn.0 % self.segment_size)
    }

    /// The segment that contains `lsn`, as the position of its start.
    pub fn segment(&self, lsn: Lsn) -> Position {
        let lsn = self.segment_start(lsn);
        let ended = self.ancestors.partition_point(|entry| self.segment_start(entry.end) <= lsn);
        Position {
            timeline: self.ancestors.get(ended).map_or(self.timeline, |entry| entry.timeline),
            lsn,
        }
    }

    pub fn after(&self, segment: Position) -> Position {
        self.segment(Lsn(segment.lsn.0.saturating_add(self.segment_size)))
    }

    /// The segments from the one that contains `lsn` on, without an end.
    pub fn segments_from(&self, lsn: Lsn) -> impl Iterator<Item = Position> + '_ {
        std::iter::successors(Some(self.segment(lsn)), |segment| Some(self.after(*segment)))
    }

    /// The positions whose segments belong to this timeline; none if it is not a part of the history.
    pub fn segments_of(&self, timeline: Timeline) -> Range<Lsn> {
        let parent = self.ancestors.iter().rfind(|entry| entry.timeline < timeline);
        let [start, end] = [parent.map(|entry| entry.end), self.end_of(timeline)]
            .map(|lsn| self.segment_start(lsn.unwrap_or_default()));
        start..end
    }

    /// Where a timeline of this history ends: `Lsn(u64::MAX)` for the last one.
    fn end_of(&self, timeline: Timeline) -> Option<Lsn> {
        if let Some(ancestor) = self.ancestors.iter().find(|entry| entry.timeline == timeline) {
            return Some(ancestor.end);
        }
        (timeline == self.timeline).then_some(Lsn(u64::MAX))
    }

    /// The same history until `timeline` ends; `None` if that is not a part of it.
    pub fn up_to(&self, timeline: Timeline) -> Option<Self> {
        let ancestors = self.ancestors.iter().copied().filter(|entry| entry.timeline < timeline);
        self.end_of(timeline).map(|_| Self { ancestors: ancestors.collect(), timeline, ..*self })
    }

    /// Oldest first.
    pub fn timelines(&self) -> impl DoubleEndedIterator<Item = Timeline> + '_ {
        self.ancestors.iter().map(|entry| entry.timeline).chain([self.timeline])
    }

    pub fn contains(&self, position: Position) -> bool {
        self.end_of(position.timeline).is_some_and(|end| position.lsn <= end)
    }

    /// The next segment to archive if an earlier leader has got to `next`, which can be past a fork point.
    pub fn resume(&self, timelines: &Timelines, mut next: Position) -> Position {
        // Parents have lower numbers, so the loop ends.
        loop {
            if let Some(end) = self.end_of(next.timeline) {
                return self.segment(next.lsn.min(end));
            }
            // The timeline of `next` is not a part of this history. Only the WAL before its fork point can be, so the search
            // continues on its parent.
            let parent = timelines.recorded.get(&next.timeline).and_then(|record| record.parent);
            match parent.filter(|parent| parent.timeline < next.timeline) {
                Some(fork) => {
                    next = Position { timeline: fork.timeline, lsn: next.lsn.min(fork.end) }
                }
                None => return self.segment(next.lsn),
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::ids::Epoch;

    pub fn at(timeline: u32, lsn: u64) -> Position {
        Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
    }

    fn entry(timeline: u32, end: u64) -> HistoryEntry {
        HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) }
    }

    /// Timeline 1 ends within a segment, timeline 2 in the same one, and timeline 4 between two.
    pub fn path() -> WalPath {
        let ancestors = vec![entry(1, 250), entry(2, 270), entry(4, 500)];
        WalPath { ancestors, timeline: Timeline(5), segment_size: 100 }
    }

    #[test]
    fn the_segment_of_a_fork_point_belongs_to_the_newest_timeline() {
        let segments: Vec<Position> = path().segments_from(Lsn(150)).take(5).collect();
        assert_eq!(segments, [at(1, 100), at(4, 200), at(4, 300), at(4, 400), at(5, 500)]);
    }

    #[test]
    fn a_new_leader_archives_again_from_the_fork_point() {
        let mut timelines = Timelines::default();
        timelines.begin_with(Epoch(1), Timeline(3), &[entry(1, 250), entry(2, 380)]);
        for (next, expected) in [
            (at(1, 100), at(1, 100)),
            (at(1, 900), at(4, 200)),
            // Timeline 3 is not a part of the history.
            (at(3, 700), at(4, 200)),
            (at(5, 700), at(5, 700)),
        ] {
            assert_eq!(path().resume(&timelines, next), expected, "{next}");
        }
    }
}
