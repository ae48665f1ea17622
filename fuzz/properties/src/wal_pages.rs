//! The scan for the end of the WAL on disk, which a member states in an election.

use std::fs::File;
use std::io::Write;
use std::ops::ControlFlow;

use howdah_core::{Lsn, Position, Timeline};
use howdah_pgdata::wal::walscan::{Meaning, Record, RecordCursor, WalScan, WalScanError};

use crate::draw::Draw;

const SEGMENT: u64 = 1 << 20;
const PAGE: u64 = 8192;
const SYSTEM_IDENTIFIER: u64 = 77;
/// Size of the header of a segment's first page, which the first record follows.
const LONG_HEADER: u64 = 40;

/// Input: bytes from which a WAL segment, its records and its damage are derived.
///
/// The scan reaches at least the end of the last record before the damage, and at most the end of
/// the segment.
pub fn wal_pages(bytes: &[u8]) -> bool {
    let mut draw = Draw(bytes);
    // The last possible segment, one near it, or one near the beginning.
    let last = u64::MAX / SEGMENT;
    let number = match draw.byte() % 8 {
        0 => last,
        1 => last - u64::from(draw.byte()),
        _ => 1 + u64::from(draw.byte()),
    };
    let mut writer = Writer { base: number * SEGMENT, bytes: Vec::new(), at: 0, prev: 0 };
    let mut ends = Vec::new();
    let count = 1 + draw.byte() % 6;
    for _ in 0..count {
        let long = draw.flag();
        let length = usize::from(draw.byte()) * if long { 64 } else { 1 };
        let (rmgr, info) = (draw.byte() % 6, draw.byte());
        // Most records that are decoded begin with the header of their main data.
        let main = draw.flag().then_some([255, 0]).into_iter().flatten();
        let body: Vec<u8> = main.chain(bytes.iter().copied().cycle()).take(length).collect();
        ends.push(writer.record(&body, rmgr, info));
    }
    let damaged_at = damage(&mut draw, &mut writer.bytes);
    let Some(end) = scan(number, &writer.bytes) else {
        // There is no valid record only if the first one is damaged, or is a switch in the last
        // possible segment.
        let damaged =
            damaged_at.is_some_and(|at| at < ends[0]) || (number == last && ends[0] == SEGMENT);
        assert!(damaged, "the first record is intact: {damaged_at:?} {ends:?}");
        return false;
    };
    // After a switch in the last possible segment, there is no next position.
    let all = ends.iter().copied().take_while(|end| number < last || *end < SEGMENT);
    let intact = all.filter(|end| damaged_at.is_none_or(|at| at >= *end)).max().unwrap_or(0);
    assert!(
        (intact..=SEGMENT).contains(&end),
        "the scan ended at {end}, but records are intact up to {intact}"
    );
    if damaged_at.is_none() && number < last {
        assert_eq!(end, intact);
    }
    true
}

/// Decoding ends where the scan does, also after the locations of tablespaces are removed.
fn check_records(scan: &WalScan<'_>, from: Position, end: Lsn) {
    for is_patched in [false, true] {
        let (mut cursor, mut patches) = (RecordCursor::new(from.lsn), Vec::new());
        let visit = |record: Record| {
            if let Meaning::CreateTablespace { location, .. } = &record.meaning {
                assert!(!is_patched || location.as_os_str().is_empty(), "{record:?}");
            }
            patches.extend(record.patches);
            ControlFlow::Continue(())
        };
        scan.records(&mut cursor, (Lsn(u64::MAX), 18), visit).expect("readable");
        assert_eq!(cursor.at, end);
        for patch in patches {
            patch.write(patch.new, (&scan.wal_dir, from.timeline), SEGMENT).expect("written");
        }
    }
}

/// The end of the valid WAL, relative to the beginning of the segment, if there is any.
fn scan(number: u64, bytes: &[u8]) -> Option<u64> {
    let dir = tempfile::tempdir().expect("a directory");
    let per_id = 0x1_0000_0000 / SEGMENT;
    let name = format!("{:08X}{:08X}{:08X}", 1, number / per_id, number % per_id);
    let mut file = File::create(dir.path().join(name)).expect("a file");
    file.write_all(bytes).expect("written");
    // Extends the file with zeros, without using disk space.
    file.set_len(SEGMENT).expect("a hole");
    let scan = WalScan {
        wal_dir: dir.path().to_owned(),
        segment_size: SEGMENT,
        system_identifier: Some(SYSTEM_IDENTIFIER),
        history: &[],
        timeline: Timeline(1),
    };
    let base = number * SEGMENT;
    let from = Position { timeline: Timeline(1), lsn: Lsn(base + LONG_HEADER) };
    match scan.disk_end(from) {
        Ok(end) => {
            assert_eq!(end.position.timeline, Timeline(1));
            assert!(end.last_record < end.position.lsn && !end.why.is_empty(), "{end:?}");
            check_records(&scan, from, end.position.lsn);
            Some(end.position.lsn.0 - base)
        }
        Err(WalScanError::BadStart { start, why }) => {
            assert_eq!((start, why.is_empty()), (from, false));
            None
        }
        Err(other) => panic!("{other}"),
    }
}

/// Damages the data, and returns the position of the first byte that may have changed.
fn damage(draw: &mut Draw<'_>, bytes: &mut [u8]) -> Option<u64> {
    let mut first = None;
    while !draw.is_empty() {
        let what = draw.byte();
        let at = (usize::from(draw.byte()) << 8 | usize::from(draw.byte())) % bytes.len();
        match what % 4 {
            0 => bytes[at..].fill(0),
            1 => bytes[at] ^= draw.byte() | 1,
            _ => {
                let replacement = draw.bytes(32);
                let end = (at + replacement.len()).min(bytes.len());
                bytes[at..end].copy_from_slice(&replacement[..end - at]);
            }
        }
        first = Some(first.map_or(at as u64, |known: u64| known.min(at as u64)));
    }
    first
}

/// Writes records in PostgreSQL's format.
struct Writer {
    base: u64,
    bytes: Vec<u8>,
    at: u64,
    prev: u64,
}

impl Writer {
    fn put(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.at += bytes.len() as u64;
    }

    /// Begins a page. `rest` is the remaining length of the previous record.
    fn page(&mut self, rest: u32) {
        let (long, continues) = (self.at.is_multiple_of(SEGMENT), rest > 0);
        let mut header = Vec::new();
        header.extend(0xD110_u16.to_le_bytes());
        header.extend((u16::from(continues) | u16::from(long) << 1).to_le_bytes());
        header.extend(1_u32.to_le_bytes());
        header.extend((self.base + self.at).to_le_bytes());
        header.extend(rest.to_le_bytes());
        header.extend([0; 4]);
        if long {
            header.extend(SYSTEM_IDENTIFIER.to_le_bytes());
            header.extend((SEGMENT as u32).to_le_bytes());
            header.extend((PAGE as u32).to_le_bytes());
        }
        self.put(&header);
    }

    /// Writes a record, and returns the position of the next one.
    fn record(&mut self, body: &[u8], rmgr: u8, info: u8) -> u64 {
        if self.at.is_multiple_of(PAGE) {
            self.page(0);
        }
        let start = self.base + self.at;
        let mut record = Vec::new();
        record.extend((24 + body.len() as u32).to_le_bytes());
        record.extend(0_u32.to_le_bytes());
        record.extend(self.prev.to_le_bytes());
        record.extend([info, rmgr, 0, 0]);
        let crc = crc32c::crc32c_append(crc32c::crc32c(body), &record);
        record.extend(crc.to_le_bytes());
        record.extend(body);
        let mut rest = &record[..];
        while !rest.is_empty() {
            if self.at.is_multiple_of(PAGE) {
                self.page(rest.len() as u32);
            }
            let room = (PAGE - self.at % PAGE) as usize;
            let (now, later) = rest.split_at(room.min(rest.len()));
            self.put(now);
            rest = later;
        }
        self.prev = start;
        let pad = self.at.next_multiple_of(8) - self.at;
        self.put(&vec![0; pad as usize]);
        // After a switch, the rest of the segment is unused.
        if rmgr == 0 && info & 0xF0 == 0x40 { SEGMENT } else { self.at }
    }
}
