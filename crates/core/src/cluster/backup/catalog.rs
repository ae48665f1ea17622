//! What the store contains, and what follows from it: the backup for a target, gaps, and retention.

use std::collections::BTreeMap;

use super::Target;
use super::wal::WalPath;
use crate::ids::{Lsn, Position, WallTime};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backup {
    pub label: String,
    pub is_full: bool,
    pub member: String,
    pub start: Lsn,
    /// A restored server is consistent from here on.
    pub stop: Position,
    /// Not before the time at which `stop` was written.
    pub ended_at: WallTime,
    pub bytes: u64,
    pub stored_bytes: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// The starts of the archived segments, and when they were archived.
    pub segments: BTreeMap<Position, WallTime>,
}

/// The WAL that can be replayed after a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reach {
    /// Consecutive segments, from the start of the backup on.
    pub segments: Vec<Position>,
    /// The first missing segment, if a later one exists.
    pub gap: Option<Position>,
}

impl Catalog {
    pub fn reach(&self, path: &WalPath, from: Lsn) -> Reach {
        let has = |segment: &Position| self.segments.contains_key(segment);
        let segments: Vec<Position> = path.segments_from(from).take_while(has).collect();
        let missing = segments.last().map_or(path.segment(from), |last| path.after(*last));
        let is_later = |it: &Position| it.lsn > missing.lsn && path.segment(it.lsn) == *it;
        Reach { segments, gap: self.segments.keys().any(is_later).then_some(missing) }
    }

    /// The backups of this history whose own WAL is archived, newest first.
    pub fn usable<'a>(&'a self, path: &'a WalPath) -> impl Iterator<Item = &'a Backup> {
        self.backups.iter().rev().filter(move |backup| {
            let mut own =
                path.segments_from(backup.start).take_while(|it| it.lsn < backup.stop.lsn);
            path.contains(backup.stop) && own.all(|segment| self.segments.contains_key(&segment))
        })
    }

    /// The newest backup that ends before the target. The position of a restore point is unknown.
    pub fn backup_for<'a>(&'a self, path: &'a WalPath, target: &Target) -> Option<&'a Backup> {
        self.usable(path).find(|backup| backup.precedes(target))
    }

    /// The earliest time from which every later one can be restored.
    pub fn recoverable_since(&self, path: &WalPath) -> Option<WallTime> {
        let mut usable = self.usable(path);
        let mut oldest = usable.next().filter(|it| self.reach(path, it.start).gap.is_none())?;
        for backup in usable {
            let mut between =
                path.segments_from(backup.start).take_while(|it| it.lsn < oldest.start);
            if !between.all(|segment| self.segments.contains_key(&segment)) {
                break;
            }
            oldest = backup;
        }
        Some(oldest.ended_at)
    }

    /// The backups that are not needed to restore any time from `since` on. They are the oldest ones.
    pub fn expired(&self, path: &WalPath, since: WallTime) -> &[Backup] {
        let base = self.usable(path).find(|it| it.is_full && it.ended_at <= since);
        let count = self.backups.iter().position(|backup| Some(backup) == base);
        &self.backups[..count.unwrap_or(0)]
    }
}

impl Backup {
    pub fn precedes(&self, target: &Target) -> bool {
        match target {
            Target::Time(micros) => self.ended_at.0 <= micros / 1000,
            Target::Lsn(lsn) => self.stop.lsn <= *lsn,
            Target::Name(_) | Target::Latest => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::wal::tests::{at, path};
    use super::*;

    /// Each backup ends at the time of its position. `lost` was taken after the fork point of timeline 1.
    fn catalog() -> Catalog {
        let backup = |(label, is_full, stop): (&str, bool, Position)| Backup {
            label: label.to_owned(),
            is_full,
            start: Lsn(stop.lsn.0 - 10),
            stop,
            ended_at: WallTime(stop.lsn.0),
            ..Backup::default()
        };
        let backups = [
            ("a", true, at(1, 120)),
            ("lost", true, at(1, 330)),
            ("b", false, at(4, 420)),
            ("c", true, at(5, 620)),
        ];
        let abandoned = [at(1, 200), at(1, 300), at(1, 900)];
        let segments = path()
            .segments_from(Lsn(100))
            .take(7)
            .chain(abandoned)
            .map(|it| (it, WallTime(0)))
            .collect();
        Catalog { backups: backups.map(backup).into(), segments }
    }

    #[test]
    fn a_backup_from_an_abandoned_branch_or_after_the_target_is_not_chosen() {
        let (catalog, path) = (catalog(), path());
        for (target, expected) in [
            (Target::Time(119_999), None),
            (Target::Time(400_000), Some("a")),
            (Target::Lsn(Lsn(420)), Some("b")),
            (Target::Latest, Some("c")),
        ] {
            let found = catalog.backup_for(&path, &target).map(|it| it.label.as_str());
            assert_eq!(found, expected, "{target:?}");
        }
    }

    #[test]
    fn a_missing_segment_is_a_gap_only_before_the_end_of_the_archive() {
        let (mut catalog, path) = (catalog(), path());
        assert_eq!(catalog.reach(&path, Lsn(110)).gap, None);
        assert_eq!(catalog.recoverable_since(&path), Some(WallTime(120)));
        catalog.segments.remove(&at(4, 300));
        let reach = Reach { segments: vec![at(1, 100), at(4, 200)], gap: Some(at(4, 300)) };
        assert_eq!(catalog.reach(&path, Lsn(110)), reach);
        assert_eq!(catalog.recoverable_since(&path), Some(WallTime(420)));
        catalog.segments.remove(&at(5, 600));
        assert_eq!(catalog.recoverable_since(&path), None);
    }

    #[test]
    fn retention_keeps_a_usable_full_backup_from_before_its_beginning() {
        for (since, expired) in [(100, 0), (500, 0), (620, 3)] {
            assert_eq!(catalog().expired(&path(), WallTime(since)).len(), expired, "{since}");
        }
    }
}
