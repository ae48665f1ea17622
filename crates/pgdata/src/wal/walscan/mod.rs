//! Finds the disk end: the end of the valid WAL in pg_wal.
//!
//! Ballots state this position, because after a crash neither the replay position, nor the last
//! report of the WAL receiver, nor the control file shows how far the acknowledged WAL reaches. The
//! scan starts at a valid record, the checkpoint of the control file. It follows the records by
//! length, back link and checksum, also past the replay position, and ends where recovery would
//! end.
//!
//! The scan blocks, so run it on a blocking thread. The server must be stopped or have made a
//! promise: while a WAL receiver is running, the result is outdated immediately, though never too
//! high. The scan only reads, and whatever the files contain, it ends without a panic. If the first
//! record is not valid, the result is an error, not an end.

mod decode;
mod detail;
mod fork;
mod page;
mod record;
mod records;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use howdah_core::{HistoryEntry, Lsn, Position, Timeline};

use crate::data::control::ControlData;
pub use decode::Meaning;
pub use detail::{Detail, Effects, Invalidation, RelationFile};
use page::{Reader, Stop};
use record::Next;
pub use records::{Halt, Patch, Record, RecordCursor};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskEnd {
    /// End of the last valid record, aligned to 8 bytes, on the timeline that wrote it.
    pub position: Position,
    /// Start of the last valid record.
    pub last_record: Lsn,
    /// Number of segment files that were opened.
    pub segments_read: u32,
    /// Why the scan ended here.
    pub why: String,
}

/// After this error, the end of the WAL on disk is unknown, and a ballot must state this.
#[derive(Debug, thiserror::Error)]
pub enum WalScanError {
    #[error("cannot read {}: {source}", path.display())]
    Read { path: PathBuf, source: std::io::Error },
    #[error(
        "the checkpoint record at {start} is missing or invalid: {why}; \
            replace the data with `howdah reinit`"
    )]
    BadStart { start: Position, why: String },
    /// The segment size is not a power of two from 1 MiB to 1 GiB.
    #[error("invalid WAL segment size of {0} bytes; the control file is corrupt")]
    SegmentSize(u64),
}

#[derive(Clone, Debug)]
pub struct WalScan<'a> {
    /// Directory of the segments.
    pub wal_dir: PathBuf,
    /// From the control file, in bytes.
    pub segment_size: u64,
    /// If set, segments of other clusters are invalid.
    pub system_identifier: Option<u64>,
    /// Ancestors of `timeline`, oldest first.
    pub history: &'a [HistoryEntry],
    /// The newest timeline to follow.
    pub timeline: Timeline,
}

impl DiskEnd {
    /// The end of the last record's header, which contains its checksum. Unlike `position`, this is never in the unused
    /// rest of a segment, which a standby may not have received.
    pub fn last_header_end(&self) -> Lsn {
        Lsn(self.last_record.0.saturating_add(record::HEADER as u64))
    }
}

pub fn segment_name(timeline: Timeline, number: u64, segment_size: u64) -> String {
    let per_4_gib = 0x1_0000_0000 / segment_size;
    format!("{:08X}{:08X}{:08X}", timeline.0, number / per_4_gib, number % per_4_gib)
}

impl<'a> WalScan<'a> {
    /// A scan of a data directory along the history of its newest timeline.
    pub fn of(
        data_dir: &Path,
        control: &ControlData,
        history: &'a [HistoryEntry],
        timeline: Timeline,
    ) -> Self {
        Self {
            wal_dir: data_dir.join("pg_wal"),
            segment_size: control.wal_segment_size,
            system_identifier: Some(control.system_identifier),
            history,
            timeline,
        }
    }

    /// Follows the records from `from`, the start of a valid record, to the last valid one.
    /// If several timelines have the same segment, the newest one is read.
    pub fn disk_end(&self, from: Position) -> Result<DiskEnd, WalScanError> {
        self.check_segment_size()?;
        let mut reader = Reader::new(self);
        let mut at = from.lsn.0;
        let mut last = None;
        let why = loop {
            let prev = last.map(|(start, _)| start);
            match reader.next_record(at, prev, &mut Vec::new(), |_| 0) {
                Ok((start, end, _)) => {
                    last = Some((start, reader.timeline_at(end)));
                    at = end;
                }
                Err(Stop::End(why)) => break why,
                Err(Stop::Failed(error)) => return Err(error),
            }
        };
        let Some((last_record, timeline)) = last else {
            return Err(WalScanError::BadStart { start: from, why });
        };
        Ok(DiskEnd {
            position: Position { timeline, lsn: Lsn(at) },
            last_record: Lsn(last_record),
            segments_read: reader.segments_read(),
            why,
        })
    }

    /// Like [`Self::disk_end`], if the WAL up to `valid` is known to be valid. The scan begins with a record before that
    /// position, so that the back link of the next one is checked.
    pub fn disk_end_after(&self, from: Position, valid: Lsn) -> Result<DiskEnd, WalScanError> {
        self.check_segment_size()?;
        let start = self.record_before(valid.0, from.lsn.0);
        let end = start.and_then(|lsn| self.disk_end(Position { lsn: Lsn(lsn), ..from }).ok());
        end.filter(|end| end.position.lsn >= valid).map_or_else(|| self.disk_end(from), Ok)
    }

    /// The first record of the last page on which one begins before `end`, if this is after `lowest`.
    fn record_before(&self, end: u64, lowest: u64) -> Option<u64> {
        let mut before = end;
        while before > lowest {
            // A reader expects its pages in ascending order.
            let mut reader = Reader::new(self);
            // After a switch of the segment, its remaining pages are empty.
            let first = reader.first_record_of_page(before - 1).ok().flatten();
            if let Some(first) = first.filter(|first| *first < end) {
                return (first > lowest).then_some(first);
            }
            before = (before - 1) - (before - 1).checked_rem(reader.block() as u64)?;
        }
        None
    }

    /// The data of the record that starts at `at`; `None` if it is not valid, or cannot be read.
    pub(crate) fn record_data(&self, at: Lsn) -> Option<Vec<u8>> {
        let mut data = Vec::new();
        let read = Reader::new(self).record(at.0, None, |_, part| data.extend_from_slice(part));
        matches!(read, Ok(Next::Record { .. })).then_some(data)
    }

    /// Whether a valid shutdown checkpoint starts at `at`.
    pub fn is_shutdown_checkpoint(&self, at: Lsn) -> bool {
        let read = Reader::new(self).record(at.0, None, |_, _| ());
        matches!(read, Ok(Next::Record { header, .. }) if record::is_shutdown_checkpoint(&header))
    }

    /// The first byte of the record at `at`, if it is incomplete although its first segment is full.
    pub fn torn_record(&self, at: Lsn) -> Option<Lsn> {
        self.check_segment_size().ok()?;
        let mut reader = Reader::new(self);
        let start = reader.record_start(at.0).ok()?;
        reader.load_containing(start | (self.segment_size - 1)).ok()?;
        let read = Reader::new(self).record(at.0, None, |_, _| ());
        matches!(read, Err(Stop::End(_))).then_some(Lsn(start))
    }

    fn check_segment_size(&self) -> Result<(), WalScanError> {
        let size = self.segment_size;
        let is_valid = size.is_power_of_two() && (1 << 20..=1 << 30).contains(&size);
        if is_valid { Ok(()) } else { Err(WalScanError::SegmentSize(size)) }
    }

    /// The timelines to follow, each with its start, oldest first.
    fn chain(&self) -> Vec<(Timeline, u64)> {
        let mut begin = 0;
        let mut chain = Vec::with_capacity(self.history.len() + 1);
        for entry in self.history {
            chain.push((entry.timeline, begin));
            begin = entry.end.0;
        }
        chain.push((self.timeline, begin));
        chain
    }
}
