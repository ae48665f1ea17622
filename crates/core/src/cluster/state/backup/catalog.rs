//! What the store contains, and what follows from it: the backup for a target, gaps, and retention.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::Target;
use super::wal::WalPath;
use crate::ids::{Lsn, Position, Timeline, WallTime};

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
    pub duration_ms: u64,
    pub bytes: u64,
    pub stored_bytes: u64,
    pub flaw: Option<Flaw>,
}

/// Why a backup is not good, beginning with the mildest reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Flaw {
    /// A restore compares the checksums itself, so it can be tried without harm.
    FailedVerification,
    /// A version before 0.7.0 has taken it, and has trusted the times of files; or a comparison has found empty pages in it, or on its member.
    MayLackPages,
    /// The member had pages with an invalid checksum. A restore succeeds, and brings them back.
    DamagedPages,
    /// Its files are not in the store, or those of a backup that it depends on.
    Missing,
}

/// The archived segments. Memory grows with the number of gaps and timelines, not with that of the segments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Segments {
    /// The start and the end of each run of consecutive segments.
    runs: BTreeMap<Position, Lsn>,
}

impl Segments {
    /// Adds one segment, or several consecutive ones of which none is there yet.
    pub fn insert(&mut self, first: Position, bytes: u64) {
        // If an earlier run reaches the new segments, they extend that run.
        let (start, end) = self.last_run_from(first).filter(|(_, end)| *end >= first.lsn).unzip();
        let next = Lsn(first.lsn.0.saturating_add(bytes)).max(end.unwrap_or_default());
        // If another run begins right after them, the two are joined.
        let end = self.runs.remove(&Position { lsn: next, ..first }).unwrap_or(next);
        self.runs.insert(start.unwrap_or(first), end);
    }

    pub fn remove(&mut self, segment: Position, segment_size: u64) {
        let run = self.last_run_from(segment).filter(|(_, end)| *end > segment.lsn);
        let Some((start, end)) = run else { return };
        self.runs.remove(&start);
        let next = Position { lsn: Lsn(segment.lsn.0.saturating_add(segment_size)), ..segment };
        // The parts of the run before and after the segment remain, unless they are empty.
        let parts = [(start, segment.lsn), (next, end)];
        self.runs.extend(parts.into_iter().filter(|(start, end)| start.lsn < *end));
    }

    pub fn contains(&self, segment: Position) -> bool {
        self.last_run_from(segment).is_some_and(|(_, end)| end > segment.lsn)
    }

    /// The first of these segments in `range` that `other` lacks.
    pub fn first_missing_in(&self, other: &Self, range: &Range<Position>) -> Option<Position> {
        self.runs.iter().find_map(|(start, end)| {
            // The search begins at the first segment of this run in `range`, and skips what `other` has from there on.
            let mut segment = range.start.max(*start);
            if let Some((_, covered)) = other.last_run_from(segment) {
                segment.lsn = segment.lsn.max(covered);
            }
            let is_in_run = segment.timeline == start.timeline && segment.lsn < *end;
            (is_in_run && segment < range.end).then_some(segment)
        })
    }

    /// Whether a segment of this timeline ends after `lsn`.
    pub fn continue_after(&self, timeline: Timeline, lsn: Lsn) -> bool {
        self.last_run_from(Position { timeline, lsn: Lsn(u64::MAX) })
            .is_some_and(|(_, end)| end > lsn)
    }

    /// The last run on this timeline that begins at the position or before it.
    fn last_run_from(&self, at: Position) -> Option<(Position, Lsn)> {
        let (start, end) = self.runs.range(..=at).next_back()?;
        (start.timeline == at.timeline).then_some((*start, *end))
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// Without the damaged ones.
    pub segments: Segments,
    /// The segments that the last verification could not read.
    pub damaged: BTreeSet<Position>,
    /// `Archive::next` from before the listing. Later segments are stored in parallel, and may appear in any order.
    pub archived_until: Option<Position>,
}

/// The WAL that can be replayed after a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reach {
    /// The start of the first missing segment.
    pub end: Lsn,
    /// That segment, if the archive should have it.
    pub gap: Option<Position>,
}

impl Catalog {
    /// How far the WAL of this history is complete, beginning at `from`.
    pub fn reach(&self, path: &WalPath, from: Lsn) -> Reach {
        let mut missing = path.segment(from);
        // Each iteration skips one run of stored segments. A former leader may have stored segments past the fork point, so
        // a run counts only as far as its timeline belongs to this history.
        while let Some((_, end)) = self.segments.last_run_from(missing)
            && end > missing.lsn
        {
            missing = path.segment(end.min(path.segments_of(missing.timeline).end));
        }
        let is_gap = self.damaged.contains(&missing) || self.continues_after(path, missing);
        Reach { end: missing.lsn, gap: is_gap.then_some(missing) }
    }

    /// Whether later WAL of this history was archived, so that the missing segment is not simply the end of the archive.
    fn continues_after(&self, path: &WalPath, missing: Position) -> bool {
        // If the archive's position is on this history, exactly the segments before it must be in the store. Later ones are
        // stored in any order, so a hole among them is no gap.
        if let Some(until) = self.archived_until
            && path.segment(until.lsn) == until
        {
            return missing.lsn < until.lsn;
        }
        // Without such a position, any stored segment of this history after the missing one shows a gap.
        self.segments.runs.iter().any(|(start, end)| {
            let on_path = path.segments_of(start.timeline);
            start.lsn.max(on_path.start).max(missing.lsn) < on_path.end.min(*end)
        })
    }

    /// The backups of this history, newest first.
    pub fn of_history<'a>(&'a self, path: &'a WalPath) -> impl Iterator<Item = &'a Backup> {
        self.backups.iter().rev().filter(|backup| path.contains(backup.stop))
    }

    /// The backups of this history whose files and whose own WAL are in the store, newest first.
    pub fn usable<'a>(&'a self, path: &'a WalPath) -> impl Iterator<Item = &'a Backup> {
        self.of_history(path).filter(|backup| {
            backup.flaw != Some(Flaw::Missing)
                && self.reach(path, backup.start).end >= backup.stop.lsn
        })
    }

    /// The usable backups without a flaw, newest first.
    pub fn good<'a>(&'a self, path: &'a WalPath) -> impl Iterator<Item = &'a Backup> {
        self.usable(path).filter(|backup| backup.flaw.is_none())
    }

    /// The newest backup that ends before the target, among those with the mildest flaw. The position of a restore
    /// point is unknown.
    pub fn backup_for<'a>(&'a self, path: &'a WalPath, target: &Target) -> Option<&'a Backup> {
        self.usable(path).filter(|backup| backup.precedes(target)).min_by_key(|backup| backup.flaw)
    }

    /// The earliest time from which every later one can be restored.
    pub fn recoverable_since(&self, path: &WalPath) -> Option<WallTime> {
        let has_all_wal = |backup: &&Backup| self.reach(path, backup.start).gap.is_none();
        self.good(path).take_while(has_all_wal).last().map(|oldest| oldest.ended_at)
    }

    /// The backups that are not needed to restore any time from `since` on. They are the oldest ones, and a good full
    /// backup follows them.
    pub fn expired(&self, path: &WalPath, since: WallTime) -> &[Backup] {
        let base = self.good(path).find(|backup| backup.is_full && backup.ended_at <= since);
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
    fn catalog_without(lost: &[Position]) -> Catalog {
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
        let mut segments = Segments::default();
        let all = path().segments_from(Lsn(100)).take(7).chain(abandoned).collect::<Vec<_>>();
        all.into_iter()
            .filter(|segment| !lost.contains(segment))
            .for_each(|segment| segments.insert(segment, 100));
        Catalog { backups: backups.map(backup).into(), segments, ..Catalog::default() }
    }

    fn catalog() -> Catalog {
        catalog_without(&[])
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
            let found = catalog.backup_for(&path, &target).map(|backup| backup.label.as_str());
            assert_eq!(found, expected, "{target:?}");
        }
    }

    #[test]
    fn a_missing_segment_is_a_gap_only_before_the_end_of_the_archive() {
        let path = path();
        assert_eq!(catalog().reach(&path, Lsn(110)), Reach { end: Lsn(800), gap: None });
        assert_eq!(catalog().recoverable_since(&path), Some(WallTime(120)));
        let catalog = catalog_without(&[at(4, 300)]);
        assert_eq!(catalog.reach(&path, Lsn(110)), Reach { end: Lsn(300), gap: Some(at(4, 300)) });
        assert_eq!(catalog.recoverable_since(&path), Some(WallTime(420)));
        assert_eq!(catalog_without(&[at(4, 300), at(5, 600)]).recoverable_since(&path), None);
    }

    #[test]
    fn the_log_decides_whether_one_of_the_last_segments_is_lost_or_not_stored_yet() {
        for (lost, until, is_gap) in [(700, 800, true), (700, 700, false), (600, 600, false)] {
            let catalog =
                Catalog { archived_until: Some(at(5, until)), ..catalog_without(&[at(5, lost)]) };
            assert_eq!(catalog.reach(&path(), Lsn(110)).gap.is_some(), is_gap, "{lost} {until}");
        }
    }

    #[test]
    fn consecutive_segments_are_one_run_in_any_order() {
        let mut segments = Segments::default();
        for number in [3, 1, 1, 5, 2, 4, 3, 0, 5] {
            segments.insert(at(2, number * 100), 100);
        }
        segments.insert(at(3, 600), 100);
        assert_eq!(segments.runs, [(at(2, 0), Lsn(600)), (at(3, 600), Lsn(700))].into());
    }

    #[test]
    fn two_stores_are_compared_within_a_range_of_segments() {
        let (all, range) = (catalog().segments, at(4, 300)..at(5, 700));
        for (lost, missing) in [
            (at(1, 900), None),
            (at(4, 200), None),
            (at(4, 300), Some(at(4, 300))),
            (at(5, 600), Some(at(5, 600))),
            (at(5, 700), None),
        ] {
            let mut other = all.clone();
            other.remove(lost, 100);
            assert_eq!(other, catalog_without(&[lost]).segments);
            assert_eq!(all.first_missing_in(&other, &range), missing, "{lost}");
            assert_eq!(other.first_missing_in(&all, &range), None);
        }
    }

    #[test]
    fn a_backup_with_a_flaw_is_the_last_choice_and_expires_no_good_one() {
        for flaw in [Flaw::FailedVerification, Flaw::DamagedPages, Flaw::Missing] {
            let (mut catalog, path) = (catalog(), path());
            catalog.backups[3].flaw = Some(flaw);
            let chosen =
                |catalog: &Catalog| Some(catalog.backup_for(&path, &Target::Latest)?.label.clone());
            assert_eq!(chosen(&catalog).as_deref(), Some("b"));
            assert_eq!(catalog.expired(&path, WallTime(900)), []);
            catalog.backups.drain(..3);
            assert_eq!(catalog.recoverable_since(&path), None);
            assert_eq!(chosen(&catalog).is_some(), flaw != Flaw::Missing);
        }
    }

    #[test]
    fn retention_keeps_a_usable_full_backup_from_before_its_beginning() {
        for (since, expired) in [(100, 0), (500, 0), (620, 3)] {
            assert_eq!(catalog().expired(&path(), WallTime(since)).len(), expired, "{since}");
        }
    }
}
