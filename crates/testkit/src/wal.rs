//! Models the WAL on a disk, and when PostgreSQL acknowledges a commit, for the simulation.

use std::collections::BTreeMap;

use howdah_core::cluster::sync::{CommitQuorum, Standby};
use howdah_core::{HistoryEntry, Lsn, Position, Timeline};

/// The WAL on a disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Wal {
    pub end: Position,
    /// The end of each earlier timeline, as in a timeline history file.
    pub history: Vec<HistoryEntry>,
    /// Distinguishes copies of a data directory that have run as primaries independently of each other.
    pub writer: u8,
    /// Differs after each major upgrade, like the system identifier.
    pub system: u64,
}

impl Wal {
    /// Whether this WAL contains everything up to `lsn` of `timeline`.
    pub fn holds(&self, timeline: Timeline, lsn: Lsn) -> bool {
        self.end_on(timeline).is_some_and(|end| lsn <= end)
    }

    /// How far this WAL follows `timeline`; `None` if it is not part of its history.
    pub fn end_on(&self, timeline: Timeline) -> Option<Lsn> {
        let earlier = self.history.iter().find(|entry| entry.timeline == timeline);
        (timeline == self.end.timeline).then_some(self.end.lsn).or(earlier.map(|entry| entry.end))
    }

    /// Whether this WAL is a prefix of `other`.
    pub fn is_prefix_of(&self, other: &Wal) -> bool {
        let depth = self.history.len();
        let branch = other.history.get(depth).copied();
        let last = HistoryEntry { timeline: other.end.timeline, end: other.end.lsn };
        // The timeline of `other` on which this WAL ends if it is a prefix.
        let branch = branch.unwrap_or(last);
        (self.writer, self.system) == (other.writer, other.system)
            && depth <= other.history.len()
            && self.history[..] == other.history[..depth]
            && self.end.timeline == branch.timeline
            && self.end.lsn <= branch.end
    }

    /// Starts a new timeline at the end.
    pub fn fork(&mut self, timeline: Timeline) {
        let Position { timeline: parent, lsn } = self.end;
        self.history.push(HistoryEntry { timeline: parent, end: lsn });
        self.end.timeline = timeline;
    }

    /// Removes everything after `fork`.
    pub fn rewind(&mut self, fork: Position) {
        self.history.retain(|entry| entry.timeline < fork.timeline);
        self.end = fork;
    }

    /// The timeline on which the WAL that ends at `position` was written. At the start of a timeline, this is
    /// the nearest ancestor with WAL of its own.
    pub fn written_on(&self, position: Position) -> Timeline {
        let Position { mut timeline, lsn } = position;
        for entry in self.history.iter().rev() {
            if entry.end == lsn && entry.timeline < timeline {
                timeline = entry.timeline;
            }
        }
        timeline
    }
}

/// A WAL sender. It reads changes of `synchronous_standby_names` on its own, later than the postmaster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Sender {
    /// The setting that the WAL sender uses to release commits.
    pub commits: CommitQuorum,
    /// The position up to which the standby has flushed WAL.
    pub flushed: Lsn,
}

/// Whether a commit that ends at `lsn` is acknowledged. `setting` is the commit quorum that the postmaster has
/// read. If it requires no standby, the commit is acknowledged immediately. Otherwise, a WAL sender of a synchronous
/// standby must find that enough standbys have flushed the commit.
pub fn acknowledged(setting: &CommitQuorum, senders: &BTreeMap<Standby, Sender>, lsn: Lsn) -> bool {
    let flushed = || senders.iter().map(|(standby, sender)| (standby, sender.flushed));
    setting.acks == 0
        || senders.iter().any(|(standby, sender)| {
            sender.commits.standbys.contains(standby)
                && sender.flushed >= lsn
                && sender.commits.is_flushed(lsn, flushed())
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wal(timeline: u32, lsn: u64, history: &[(u32, u64)]) -> Wal {
        let entry = |(timeline, end): &(u32, u64)| HistoryEntry {
            timeline: Timeline(*timeline),
            end: Lsn(*end),
        };
        Wal {
            system: 0,
            end: Position { timeline: Timeline(timeline), lsn: Lsn(lsn) },
            history: history.iter().map(entry).collect(),
            writer: 0,
        }
    }

    #[test]
    fn prefix_ends_before_the_other_wal_leaves_the_timeline() {
        let there = wal(2, 30, &[(1, 20)]);
        for (here, is_prefix) in [
            (wal(1, 20, &[]), true),
            (wal(1, 21, &[]), false),
            (wal(2, 30, &[(1, 20)]), true),
            (wal(2, 31, &[(1, 20)]), false),
            (wal(2, 25, &[(1, 19)]), false),
            (wal(3, 25, &[(1, 20)]), false),
            (wal(3, 30, &[(1, 20), (2, 25)]), false),
        ] {
            assert_eq!(here.is_prefix_of(&there), is_prefix, "{here:?}");
        }
    }

    #[test]
    fn wal_at_the_start_of_a_timeline_was_written_on_an_ancestor() {
        let there = wal(3, 30, &[(1, 20), (2, 20)]);
        let at = |lsn| Position { timeline: Timeline(3), lsn: Lsn(lsn) };
        assert_eq!(there.written_on(at(20)), Timeline(1));
        assert_eq!(there.written_on(at(21)), Timeline(3));
        assert!(there.holds(Timeline(1), Lsn(20)) && !there.holds(Timeline(1), Lsn(21)));
    }

    #[test]
    fn rewind_reverses_fork() {
        let before = wal(1, 20, &[]);
        let mut after = before.clone();
        after.fork(Timeline(4));
        assert_eq!(after, wal(4, 20, &[(1, 20)]));
        after.rewind(before.end);
        assert_eq!(after, before);
    }
}
