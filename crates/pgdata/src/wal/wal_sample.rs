//! Compares a part of the local WAL with that of a primary.
//!
//! Streaming, copies and rewinds preserve WAL byte by byte. If two servers have different bytes at one position of a
//! timeline, both have written on this timeline, and neither can follow the other.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use howdah_core::{HistoryEntry, Lsn, Timeline};

use crate::files::{FileError, IoContext as _};
use crate::session::{Session, SessionError, get};
use crate::wal::walscan::segment_name;

/// At most this many bytes are compared.
const MAX_BYTES: u64 = 1 << 20;

/// The last WAL before a position, within one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    segment_size: u64,
    start: u64,
    end: u64,
}

impl Sample {
    /// `None` if there is no WAL before `end`.
    pub fn before(end: Lsn, segment_size: u64) -> Option<Self> {
        let last = end.0.checked_sub(1)?;
        let segment_start = last - last.checked_rem(segment_size)?;
        let start = segment_start.max(end.0.saturating_sub(MAX_BYTES));
        Some(Self { segment_size, start, end: end.0 })
    }

    /// The file that contains the sample, on a server with this history. A timeline begins with a copy of its parent's
    /// last segment, and the parent's own file may have been renamed, so the newest timeline is used.
    fn file(&self, history: &[HistoryEntry], timeline: Timeline) -> String {
        let number = self.start / self.segment_size;
        let ends_later = |entry: &&HistoryEntry| entry.end.0 / self.segment_size > number;
        let timeline = history.iter().find(ends_later).map_or(timeline, |entry| entry.timeline);
        format!("pg_wal/{}", segment_name(timeline, number, self.segment_size))
    }

    /// Reads the sample from a data directory; `None` if its segment no longer exists.
    pub fn read(
        &self,
        data_dir: &Path,
        history: &[HistoryEntry],
        timeline: Timeline,
    ) -> Result<Option<Vec<u8>>, FileError> {
        let path = data_dir.join(self.file(history, timeline));
        let file = match File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.context("open", &path)?,
        };
        let mut bytes = vec![0; (self.end - self.start) as usize];
        file.read_exact_at(&mut bytes, self.start % self.segment_size).context("read", &path)?;
        Ok(Some(bytes))
    }

    /// Whether a primary with this history has the same bytes; `None` if it has removed the segment. Fails if the server
    /// is in recovery.
    pub async fn matches(
        &self,
        own: &[u8],
        primary: &Session,
        history: &[HistoryEntry],
        timeline: Timeline,
    ) -> Result<Option<bool>, SessionError> {
        let sql = "SELECT pg_current_wal_flush_lsn() >= $1::text::pg_lsn, pg_read_binary_file($2, $3, $4, true)";
        let end = Lsn(self.end).to_string();
        let file = self.file(history, timeline);
        let offset = (self.start % self.segment_size).cast_signed();
        let length = (self.end - self.start).cast_signed();
        let rows = primary.query(sql, &[&end, &file, &offset, &length]).await?;
        let what = "the comparison of WAL";
        let row = rows.first().ok_or(SessionError::Answer { what, detail: "no row".to_owned() })?;
        if !get::<bool>(row, 0, what)? {
            return Ok(Some(false));
        }
        Ok(get::<Option<&[u8]>>(row, 1, what)?.map(|bytes| bytes == own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = 16 << 20;

    #[test]
    fn sample_is_within_one_segment() {
        for (end, start) in
            [(0x0300_0148, 0x0300_0000), (0x0380_0000, 0x0370_0000), (0x0400_0000, 0x03F0_0000)]
        {
            let expected = Sample { segment_size: SEGMENT, start, end };
            assert_eq!(Sample::before(Lsn(end), SEGMENT), Some(expected));
        }
        assert_eq!(Sample::before(Lsn(0), SEGMENT), None);
        assert_eq!(Sample::before(Lsn(1), 0), None);
    }

    #[test]
    fn sample_is_read_from_the_newest_timeline_that_has_its_segment() {
        let history = [(1, 0x0400_0000), (2, 0x0500_0100)]
            .map(|(timeline, end)| HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) });
        for (end, file) in [
            (0x0400_0000, "000000010000000000000003"),
            (0x0400_0100, "000000020000000000000004"),
            (0x0500_0080, "000000070000000000000005"),
        ] {
            let sample = Sample::before(Lsn(end), SEGMENT).unwrap();
            assert_eq!(sample.file(&history, Timeline(7)), format!("pg_wal/{file}"));
        }
    }
}
