//! Reads the records of archived WAL while its segments arrive.

use std::ops::ControlFlow;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use howdah_core::{Lsn, Timeline};

use super::decode::{Meaning, decode, wanted_bytes};
use super::detail::{Detail, detail};
use super::page::{LONG_LEN, Reader, SHORT_LEN, Stop};
use super::record::{CRC_AT, HEADER};
use super::{WalScan, WalScanError, segment_name};
use crate::files::{FileError, IoContext as _};

/// Where the next record is expected.
#[derive(Clone, Copy, Debug)]
pub struct RecordCursor {
    pub at: Lsn,
    prev: Option<u64>,
}

impl RecordCursor {
    /// `at` is the start of a record.
    pub fn new(at: Lsn) -> Self {
        Self { at, prev: None }
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    pub start: Lsn,
    /// Where the next record may start.
    pub end: Lsn,
    /// The transaction that has written it, or 0.
    pub xid: u32,
    pub meaning: Meaning,
    pub detail: Option<Detail>,
    /// For `CreateTablespace`, the changes after which its replay uses the existing link in `pg_tblspc`, instead of the
    /// location. Without them, it would write to the files of the server that uses this location now.
    pub patches: Vec<Patch>,
}

impl Record {
    /// When its transaction has ended or was prepared, in microseconds since 1970.
    pub fn time(&self) -> Option<u64> {
        match self.meaning {
            Meaning::TransactionEnd { at_micros, .. } | Meaning::Prepare { at_micros } => {
                Some(at_micros)
            }
            _ => None,
        }
    }
}

/// Why the reading has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Halt {
    /// The cursor has reached the given position.
    Until,
    ByVisitor,
    /// The next record needs a segment that is not in the directory.
    LacksSegment,
    Invalid(String),
}

/// A change of one byte in the WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Patch {
    pub at: Lsn,
    pub old: u8,
    pub new: u8,
}

impl Patch {
    /// Writes `byte` to this timeline's segment in `dir`, if it exists.
    pub fn write(
        &self,
        byte: u8,
        (dir, timeline): (&Path, Timeline),
        segment_size: u64,
    ) -> Result<(), FileError> {
        let path = dir.join(segment_name(timeline, self.at.0 / segment_size, segment_size));
        match std::fs::OpenOptions::new().write(true).open(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
            file => file
                .and_then(|file| file.write_all_at(&[byte], self.at.0 % segment_size))
                .context("write", &path),
        }
    }
}

impl WalScan<'_> {
    /// The first record that begins in the segment with this start.
    pub fn first_record(&self, segment: Lsn) -> Option<RecordCursor> {
        self.check_segment_size().ok()?;
        let mut reader = Reader::new(self);
        let mut page = segment.0;
        while page - segment.0 < self.segment_size {
            if let Some(first) = reader.first_record_of_page(page).ok()? {
                return Some(RecordCursor::new(Lsn(first)));
            }
            page = page.checked_add(reader.block() as u64)?;
        }
        None
    }

    /// The time of the last commit before `end`, in microseconds since 1970. At most this many segments are read.
    pub fn last_commit(&self, end: Lsn, segments: usize, major: u32) -> Option<u64> {
        let last = end.0.checked_sub(1)?.checked_div(self.segment_size)?;
        (0..=last).rev().take(segments).find_map(|number| {
            let start = number * self.segment_size;
            let mut found = None;
            let until = end.min(Lsn(start.saturating_add(self.segment_size)));
            let visited =
                self.records(&mut self.first_record(Lsn(start))?, (until, major), |record| {
                    if let Meaning::TransactionEnd { at_micros, is_commit: true, .. } =
                        record.meaning
                    {
                        found = Some(at_micros);
                    }
                    ControlFlow::Continue(())
                });
            visited.ok().and(found)
        })
    }

    /// Visits the records that begin before `until`. `major` is the version of the server that wrote them.
    pub fn records(
        &self,
        cursor: &mut RecordCursor,
        (until, major): (Lsn, u32),
        mut visit: impl FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Halt, WalScanError> {
        self.check_segment_size()?;
        let mut reader = Reader::new(self);
        let mut data = Vec::new();
        while cursor.at < until {
            let (start, end, header) =
                match reader.next_record(cursor.at.0, cursor.prev, &mut data, wanted_bytes) {
                    Ok(read) => read,
                    Err(Stop::End(_)) if reader.lacks_segment => return Ok(Halt::LacksSegment),
                    Err(Stop::End(why)) => return Ok(Halt::Invalid(why)),
                    Err(Stop::Failed(error)) => return Err(error),
                };
            *cursor = RecordCursor { at: Lsn(end), prev: Some(start) };
            let meaning = decode(&header, &data, major).unwrap_or(Meaning::Other);
            let patches = match meaning {
                Meaning::CreateTablespace { offset, .. } if offset < data.len() => {
                    let address = |offset| self.address(start, offset, reader.block() as u64);
                    without_location(&header, &mut data, offset, address)
                }
                _ => Vec::new(),
            };
            let xid = super::page::u32_at(&header, 4);
            let (start, end, detail) = (Lsn(start), Lsn(end), detail(&header, &data, major));
            if visit(Record { start, end, xid, meaning, detail, patches }).is_break() {
                return Ok(Halt::ByVisitor);
            }
        }
        Ok(Halt::Until)
    }

    /// The position of a byte of the valid record at `start`, which the headers of pages interrupt.
    fn address(&self, start: u64, offset: usize, block: u64) -> Lsn {
        let mut at = start;
        let mut left = offset as u64;
        while left >= block - at % block {
            left -= block - at % block;
            at += block - at % block;
            at += if at.is_multiple_of(self.segment_size) { LONG_LEN } else { SHORT_LEN } as u64;
        }
        Lsn(at + left)
    }
}

/// An empty location means a tablespace in `pg_tblspc` itself, whose entry PostgreSQL leaves as it is.
fn without_location(
    header: &[u8; HEADER],
    data: &mut [u8],
    offset: usize,
    address: impl Fn(usize) -> Lsn,
) -> Vec<Patch> {
    let old = std::mem::take(&mut data[offset]);
    let crc = crc32c::crc32c_append(crc32c::crc32c(data), &header[..CRC_AT]).to_le_bytes();
    let of_crc =
        (CRC_AT..).zip(crc).map(|(at, new)| Patch { at: address(at), old: header[at], new });
    of_crc.chain([Patch { at: address(HEADER + offset), old, new: 0 }]).collect()
}
