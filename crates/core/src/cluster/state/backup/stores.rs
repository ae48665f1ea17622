//! The rules for two stores, each of which has an independent archive (docs/protocol.md, "Two stores").

use serde::{Deserialize, Serialize};

use super::wal::WalPath;
use super::{Archive, Backups, Done, Ended, Run, StoreTask};
use crate::cluster::ClusterState;
use crate::ids::{Lsn, Position, Timeline};

/// A store that lacks more segments than this, compared with the other store, is catching up.
const MAX_LAG_SEGMENTS: u64 = 64;

/// The section that configures a store: `backup`, or `backup.second`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreName {
    First,
    Second,
}

impl StoreName {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::First => "first",
            Self::Second => "second",
        }
    }
}

impl Backups {
    pub fn archives(&self) -> impl Iterator<Item = &Archive> {
        self.archive.iter().chain(&self.other_archive)
    }

    pub(crate) fn archives_mut(&mut self) -> impl Iterator<Item = &mut Archive> {
        self.archive.iter_mut().chain(&mut self.other_archive)
    }

    pub fn has_two_stores(&self) -> bool {
        self.other_archive.is_some()
    }

    /// The archive with this destination. Before feature level 5, there is only one, and commands and tasks name none.
    pub fn archive_in(&self, store: Option<&str>) -> Option<&Archive> {
        self.archives().find(|archive| store.is_none_or(|name| name == archive.destination))
    }

    /// The archive that is furthest ahead. The members release the WAL before its position.
    pub fn foremost(&self) -> Option<&Archive> {
        self.archives().max_by_key(|archive| archive.next)
    }

    /// Whether the other store is so far ahead that a backup in this one would wait long for its WAL.
    pub fn catches_up(&self, archive: &Archive) -> bool {
        self.foremost()
            .is_some_and(|ahead| archive.segments_until(ahead.next.lsn) > MAX_LAG_SEGMENTS)
    }

    /// Like [`Self::results_of`], for one store.
    pub fn results_in<'a>(
        &'a self,
        destination: &'a str,
        task: &StoreTask,
    ) -> impl Iterator<Item = &'a Ended> + use<'a> {
        self.results_of(task).filter(move |ended| ended.run.uses(destination))
    }

    /// The last restore that has succeeded, and the timeline that it has begun.
    pub fn last_restore(&self) -> Option<(&Run, Timeline)> {
        self.results.iter().rev().find_map(|ended| match ended.result {
            Ok(Done::Restored { position }) => Some((&ended.run, position.timeline)),
            _ => None,
        })
    }
}

/// The retention of a store, and the two settings from which it has resulted, in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    pub period_s: u64,
    /// What the members' files say about this store.
    pub in_file_s: u64,
    pub cluster_wide_s: Option<u64>,
}

impl Archive {
    /// The retention that applies if the configuration asks for this one. The cluster-wide value overrides only one of the two
    /// sections, so the same settings give another period when the sections are exchanged. That must not shorten it.
    pub fn retention_for(&self, configured: Retention) -> Retention {
        let settings = |retention: Retention| (retention.in_file_s, retention.cluster_wide_s);
        let earlier = self.retention.filter(|earlier| settings(*earlier) == settings(configured));
        earlier.filter(|earlier| earlier.period_s > configured.period_s).unwrap_or(configured)
    }

    /// The number of complete segments before `end` that this archive lacks.
    pub fn segments_until(&self, end: Lsn) -> u64 {
        end.bytes_since(self.next.lsn) / self.segment_size
    }
}

impl Run {
    pub fn uses(&self, destination: &str) -> bool {
        self.store.as_deref().is_none_or(|store| store == destination)
    }
}

impl ClusterState {
    /// The first segment of the cluster's present history that this archive lacks.
    pub fn archived_in(&self, archive: &Archive) -> Position {
        let path = WalPath::current(&self.timelines, archive.segment_size);
        path.map_or(archive.next, |path| path.resume(&self.timelines, archive.next))
    }

    /// The first segment of the cluster's present history that all archives lack.
    pub fn archived_anywhere(&self) -> Option<Position> {
        self.backups.archives().map(|archive| self.archived_in(archive)).max()
    }

    /// How much of the WAL before `next`, an earlier position of the archive, is not part of the present history. The rest of
    /// the last segment does not count, because it has no complete record if a candidate has fetched it.
    pub fn bytes_left_behind(&self, next: Position) -> Option<u64> {
        let segment_size = self.backups.archive.as_ref()?.segment_size;
        let last = Position { lsn: Lsn(next.lsn.0.checked_sub(segment_size)?), ..next };
        let fork = self.timelines.last_on_chain(next, &[]).filter(|fork| *fork <= last)?;
        Some(next.lsn.bytes_since(fork.lsn))
    }

    /// Whether the archive in this store lacks WAL that the other one has.
    pub fn is_store_behind(&self, destination: &str) -> bool {
        let own = self.backups.archive_in(Some(destination));
        own.map(|archive| self.archived_in(archive)) < self.archived_anywhere()
    }

    /// Whether a history file with this number in an archive is known not to be the cluster's.
    pub fn is_foreign_in_archive(&self, timeline: Timeline) -> bool {
        Some(timeline) <= self.backups.foreign_timeline
            && !self.timelines.recorded.contains_key(&timeline)
    }
}
