//! Finds the place in the archived WAL at which a recovery will end.

use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range, RangeInclusive};

use howdah_core::cluster::backup::Target;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{Lsn, WallTime};

use super::reader::Reader;
use super::sample::Sample;

use crate::{Engine, Result};

/// At most this many consecutive segments are read to find a commit.
const SEARCHED: u64 = 16;
/// By default, the leader commits and ends its segment within half of this time.
const USUAL_STEP_MICROS: u64 = 120_000_000;

#[derive(Clone, Copy, Debug, Default)]
pub struct End {
    /// The number of the last segment that the recovery needs.
    pub segment: u64,
    /// The time and the position of the last commit that it replays; `None` if that was not found.
    pub last_commit: Option<(u64, Lsn)>,
    /// See `Sample::last_timed`.
    pub last_timed: Option<Lsn>,
    /// The record at which it stops, if the WAL reaches the target.
    pub stop: Option<Lsn>,
    /// The WAL is known to end before the target.
    pub falls_short: bool,
}

impl End {
    /// For a position in the segment with this number. It has no last commit.
    pub(super) fn at(number: u64, numbers: &RangeInclusive<u64>) -> Self {
        let (first, last) = numbers.clone().into_inner();
        Self { segment: number.clamp(first, last), falls_short: number > last, ..Self::default() }
    }
}

/// `numbers` are those of the segments from the start of the backup to the first gap, or to the end of the archive.
pub(super) async fn find(
    reader: &Reader<'_, impl Engine>,
    (path, target): (&WalPath, &Target),
    numbers: RangeInclusive<u64>,
    backup_ended: WallTime,
) -> Result<End> {
    let (first, last) = numbers.clone().into_inner();
    let mut end = End { segment: last, ..End::default() };
    match target {
        Target::Name(_) => {
            return find_restore_point(reader, (path, target), numbers, backup_ended).await;
        }
        Target::Latest => {}
        Target::Lsn(lsn) => end = End::at(lsn.0 / path.segment_size, &numbers),
        Target::Time(micros) => {
            let mut search = Search { reader, path, target, known: BTreeMap::new() };
            end.segment = search.bisect(first, last).await;
            let times = backup_ended.0.saturating_mul(1000)..*micros;
            while let Some(corrected) = search.after_jump(end.segment..=last, &times).await {
                end.segment = search.bisect(corrected, last).await;
            }
            // The target can be before a damaged segment.
            let mut needed =
                search.known.into_iter().take_while(|(number, _)| *number <= end.segment);
            needed.try_for_each(|(_, sample)| sample.map(drop))?;
        }
    }
    // A recovery to a time ends with the last transaction before it, however far back that is.
    let is_time = matches!(target, Target::Time(_));
    let lowest = if is_time { first } else { first.max(end.segment.saturating_sub(SEARCHED - 1)) };
    let visit = |_, sample: Sample| {
        end.last_timed = end.last_timed.or(sample.last_timed);
        (end.stop, end.last_commit) = (sample.stop.or(end.stop), sample.last_commit);
        if end.last_commit.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    reader.backwards((path, target), (lowest..=end.segment, 1), visit).await?;
    end.falls_short |= is_time && end.stop.is_none();
    Ok(end)
}

/// A restore point is usually recent, so the search begins at the end.
async fn find_restore_point(
    reader: &Reader<'_, impl Engine>,
    (path, target): (&WalPath, &Target),
    numbers: RangeInclusive<u64>,
    backup_ended: WallTime,
) -> Result<End> {
    let mut end = End { segment: *numbers.end(), falls_short: true, ..End::default() };
    let visit = |segment, sample: Sample| {
        if sample.stop.is_none() {
            return ControlFlow::Continue(());
        }
        end = End { segment, stop: sample.stop, falls_short: false, ..end };
        ControlFlow::Break(())
    };
    reader.backwards((path, target), (numbers.clone(), reader.site.jobs), visit).await?;
    let Some(point) = end.stop else { return Ok(end) };
    let at_point =
        Box::pin(find(reader, (path, &Target::Lsn(point)), numbers, backup_ended)).await?;
    Ok(End { last_commit: at_point.last_commit, ..end })
}

/// Reads each segment at most once.
struct Search<'a, E> {
    reader: &'a Reader<'a, E>,
    path: &'a WalPath,
    target: &'a Target,
    known: BTreeMap<u64, Result<Sample>>,
}

impl<E: Engine> Search<'_, E> {
    /// Whether the segment passes the target; `None` if no transaction ends in it, or if it cannot be read.
    async fn passes(&mut self, number: u64) -> Option<bool> {
        if !self.known.contains_key(&number) {
            self.known.insert(number, self.reader.sample(self.path, number, self.target).await);
        }
        let sample = self.known[&number].as_ref().ok()?;
        sample.has_times.then_some(sample.stop.is_some())
    }

    /// If the times at the end of the first segment are long after the target: a later one that has a time before the target again.
    /// `times` reach from the end of the backup to the target.
    async fn after_jump(
        &mut self,
        numbers: RangeInclusive<u64>,
        times: &Range<u64>,
    ) -> Option<u64> {
        let first = *numbers.start();
        self.passes(first).await;
        let earlier =
            self.known.range(..=first).filter_map(|(_, sample)| sample.as_ref().ok()?.last_commit);
        let last_commit = earlier.map(|(at, _)| at).max().unwrap_or(times.start);
        // A clock that was corrected before the target cannot have been ahead for longer than this.
        let longest_jump = times.end.saturating_sub(last_commit);
        let mut previous = None;
        let (mut elapsed, mut jumps) = (0, 0);
        for number in numbers {
            self.passes(number).await;
            let sample = self.known[&number].as_ref().ok()?;
            if number > first && sample.last_timed.is_some() {
                return Some(number);
            }
            let Some(at) = sample.stop_micros else { continue };
            // A long step may be a further jump, and then says nothing about the time that has passed.
            match previous.replace(at) {
                Some(before)
                    if (before..before.saturating_add(USUAL_STEP_MICROS)).contains(&at) =>
                {
                    elapsed += at - before
                }
                _ => jumps += 1,
            }
            if !sample.may_be_jump || elapsed > longest_jump || jumps > SEARCHED {
                return None;
            }
        }
        None
    }

    /// The first segment with a transaction that ends after the target; `high` if there is none.
    async fn bisect(&mut self, mut low: u64, mut high: u64) -> u64 {
        let mut found = high;
        while low <= high {
            let middle = low.midpoint(high);
            // A long transaction can fill many segments.
            let mut number = middle;
            while number < high.min(middle + SEARCHED) && self.passes(number).await.is_none() {
                number += 1;
            }
            let passes = self.passes(number).await;
            if passes == Some(true) {
                found = number;
            }
            match middle.checked_sub(1) {
                _ if passes == Some(false) => low = number + 1,
                Some(before) if passes == Some(true) || number == high => high = before,
                _ => low = number + 1,
            }
        }
        found
    }
}
