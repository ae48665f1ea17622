//! Generated WAL covers the main reasons why valid WAL can end. `tests/server/wal.rs` compares
//! scans of real WAL with pg_waldump.

use super::*;

const SEGMENT: u64 = 1 << 20;
const PAGE: u64 = 8192;
/// The system identifier.
const SYSTEM: u64 = 77;
/// Ids of the resource managers XLOG and HEAP, and two record types of XLOG.
const XLOG: u8 = 0;
const HEAP: u8 = 10;
const SWITCH: u8 = 0x40;
const OVERWRITE_CONTRECORD: u8 = 0xD0;

/// Writes records in PostgreSQL's format, starting in segment 1.
struct Writer {
    magic: u16,
    timeline: u32,
    bytes: Vec<u8>,
    at: u64,
    prev: u64,
}

impl Writer {
    fn new(timeline: u32) -> Self {
        Self { magic: 0xD110, timeline, bytes: Vec::new(), at: SEGMENT, prev: 0 }
    }

    fn put(&mut self, bytes: &[u8]) {
        let offset = (self.at - SEGMENT) as usize;
        if self.bytes.len() < offset + bytes.len() {
            self.bytes.resize(offset + bytes.len(), 0);
        }
        self.bytes[offset..offset + bytes.len()].copy_from_slice(bytes);
        self.at += bytes.len() as u64;
    }

    /// Starts a page. `rest` is the remaining length of the previous record.
    fn page(&mut self, flags: u16, rest: u32) {
        let long = self.at.is_multiple_of(SEGMENT);
        let mut header = Vec::new();
        header.extend_from_slice(&self.magic.to_le_bytes());
        header.extend_from_slice(&(flags | if long { 2 } else { 0 }).to_le_bytes());
        header.extend_from_slice(&self.timeline.to_le_bytes());
        header.extend_from_slice(&self.at.to_le_bytes());
        header.extend_from_slice(&rest.to_le_bytes());
        header.extend_from_slice(&[0; 4]);
        if long {
            header.extend_from_slice(&SYSTEM.to_le_bytes());
            header.extend_from_slice(&(SEGMENT as u32).to_le_bytes());
            header.extend_from_slice(&(PAGE as u32).to_le_bytes());
        }
        self.put(&header);
    }

    fn encode(&self, body: &[u8], rmgr: u8, info: u8) -> Vec<u8> {
        let mut record = Vec::new();
        record.extend_from_slice(&(24 + body.len() as u32).to_le_bytes());
        record.extend_from_slice(&0_u32.to_le_bytes());
        record.extend_from_slice(&self.prev.to_le_bytes());
        record.extend_from_slice(&[info, rmgr, 0, 0]);
        let crc = crc32c::crc32c_append(crc32c::crc32c(body), &record);
        record.extend_from_slice(&crc.to_le_bytes());
        record.extend_from_slice(body);
        record
    }

    fn record(&mut self, body: &[u8], rmgr: u8, info: u8) -> u64 {
        self.record_cut(body, rmgr, info, usize::MAX)
    }

    /// Writes a record, but stops at the end of the page on which `limit` bytes are reached, as after
    /// a crash.
    fn record_cut(&mut self, body: &[u8], rmgr: u8, info: u8, limit: usize) -> u64 {
        if self.at.is_multiple_of(PAGE) {
            self.page(0, 0);
        }
        let (record, start) = (self.encode(body, rmgr, info), self.at);
        let mut done = 0;
        while done < record.len().min(limit) {
            if self.at.is_multiple_of(PAGE) {
                self.page(page::FIRST_IS_CONTRECORD, (record.len() - done) as u32);
            }
            let room = (PAGE - self.at % PAGE) as usize;
            let piece = room.min(record.len() - done);
            let bytes = record[done..done + piece].to_vec();
            self.put(&bytes);
            done += piece;
        }
        self.at = self.at.next_multiple_of(8);
        if limit == usize::MAX {
            self.prev = start;
        }
        start
    }

    fn save(&self, dir: &Path) {
        for (index, chunk) in self.bytes.chunks(SEGMENT as usize).enumerate() {
            let mut chunk = chunk.to_vec();
            chunk.resize(SEGMENT as usize, 0);
            let name = format!("{:08X}00000000{:08X}", self.timeline, index + 1);
            std::fs::write(dir.join(name), chunk).unwrap();
        }
    }
}

fn scan<'a>(dir: &Path, history: &'a [HistoryEntry], timeline: u32) -> WalScan<'a> {
    WalScan {
        wal_dir: dir.to_owned(),
        segment_size: SEGMENT,
        system_identifier: Some(SYSTEM),
        history,
        timeline: Timeline(timeline),
    }
}

fn position(timeline: u32, lsn: u64) -> Position {
    Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
}

fn end_of(dir: &Path, from: u64) -> DiskEnd {
    scan(dir, &[], 1).disk_end(position(1, from)).unwrap()
}

#[test]
fn follows_records_across_pages_and_segments() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    for size in [3, 8_000, 20_000, 8_121, 600_000, 500_000, 1] {
        writer.record(&vec![size as u8; size], HEAP, 0);
    }
    writer.save(dir.path());
    let end = end_of(dir.path(), first);
    assert_eq!(end.position, position(1, writer.at));
    assert_eq!((end.last_record, end.segments_read), (Lsn(writer.prev), 2));
}

#[test]
fn replayed_wal_is_skipped_and_the_end_is_the_same() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    let mut ends = vec![0, first];
    for size in [3, 8_000, 1_200_000, 8_121, 1_100_000, 50, 20_000, 1] {
        writer.record(&vec![size as u8; size], HEAP, 0);
        ends.push(writer.at);
    }
    writer.save(dir.path());
    let after = |valid| scan(dir.path(), &[], 1).disk_end_after(position(1, first), Lsn(valid));
    // The last position is past the end, as if the disk had lost WAL.
    for valid in ends.into_iter().chain([writer.at + 30_000]) {
        assert_eq!(after(valid).unwrap().position, position(1, writer.at), "after {valid}");
    }
    assert_eq!((after(0).unwrap().segments_read, after(writer.at).unwrap().segments_read), (3, 1));
}

#[test]
fn truncation_and_bit_flips_end_the_wal() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    let middle = writer.record(&[2; 9_000], HEAP, 0);
    writer.record(&[3; 50], HEAP, 0);
    let whole = writer.bytes.clone();
    let from = (middle - SEGMENT) as usize;
    for at in (from..whole.len()).step_by(97) {
        writer.bytes = whole.clone();
        writer.bytes[at] ^= 0x40;
        writer.save(dir.path());
        let end = end_of(dir.path(), first);
        assert!(end.position.lsn.0 <= SEGMENT + at as u64, "flip at {at}: {end:?}");
        assert!(end.position.lsn.0 >= middle, "flip at {at}: {end:?}");
        writer.bytes.truncate(at);
        writer.save(dir.path());
        let end = end_of(dir.path(), first);
        assert!(end.position.lsn.0 <= SEGMENT + at as u64 + 7, "cut at {at}: {end:?}");
    }
}

#[test]
fn record_is_torn_only_if_it_is_incomplete_and_fills_its_segment() {
    // With a first record of 8,128 bytes, the second one begins after a page header.
    for (first, header) in [(100, 0), (8_128, 24)] {
        for (written, is_torn) in
            [(0, false), (20_000, false), (1_100_000, true), (2_200_000, true), (usize::MAX, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let mut writer = Writer::new(1);
            writer.record(&vec![1; first], HEAP, 0);
            let at = writer.at;
            writer.record_cut(&vec![2; 3_000_000], HEAP, 0, written);
            writer.save(dir.path());
            let found = scan(dir.path(), &[], 1).torn_record(Lsn(at));
            assert_eq!(found, is_torn.then_some(Lsn(at + header)), "{first}, {written}");
        }
    }
}

#[test]
fn rest_of_a_segment_after_a_switch_is_skipped() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    writer.record(&[], XLOG, SWITCH);
    writer.save(dir.path());
    assert_eq!(end_of(dir.path(), first).position.lsn, Lsn(2 * SEGMENT));
    writer.at = 2 * SEGMENT;
    writer.record(&[5; 10], HEAP, 0);
    writer.save(dir.path());
    assert_eq!(end_of(dir.path(), first).position.lsn, Lsn(writer.at));
}

#[test]
fn continues_after_an_aborted_record() {
    // From xlog_internal.h of the versions 15, 18 and 19.
    for (magic, flag) in [(0xD110, 8), (0xD118, 8), (0xD122, 4)] {
        abort_and_continue(Writer { magic, ..Writer::new(1) }, flag);
    }
}

fn abort_and_continue(mut writer: Writer, flag: u16) {
    let dir = tempfile::tempdir().unwrap();
    let first = writer.record(&[1; 100], HEAP, 0);
    let aborted = writer.record_cut(&[2; 9_000], HEAP, 0, 5_000);
    writer.save(dir.path());
    assert_eq!(end_of(dir.path(), first).position.lsn, Lsn(aborted));
    writer.at = SEGMENT + PAGE;
    writer.page(flag, 0);
    writer.save(dir.path());
    assert_eq!(end_of(dir.path(), first).position.lsn, Lsn(aborted), "no record follows yet");
    let last = writer.record(&[3; 40], XLOG, OVERWRITE_CONTRECORD);
    writer.save(dir.path());
    let end = end_of(dir.path(), first);
    assert_eq!((end.position.lsn, end.last_record), (Lsn(writer.at), Lsn(last)));
}

#[test]
fn uses_the_newer_timeline_where_it_has_a_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut old = Writer::new(1);
    let first = old.record(&[1; 100], HEAP, 0);
    let mut new = Writer { timeline: 2, bytes: old.bytes.clone(), ..old };
    let fork = old.at;
    old.record(&[9; 700], HEAP, 0);
    old.save(dir.path());
    let history = [HistoryEntry { timeline: Timeline(1), end: Lsn(fork) }];
    // Without a segment of the new timeline, the diverged WAL after the fork point is reported.
    let end = scan(dir.path(), &history, 2).disk_end(position(1, first)).unwrap();
    assert_eq!(end.position, position(1, old.at));
    new.save(dir.path());
    let end = scan(dir.path(), &history, 2).disk_end(position(1, first)).unwrap();
    assert_eq!(end.position, position(1, fork));
    new.record(&[4; 9_000], HEAP, 0);
    new.save(dir.path());
    let end = scan(dir.path(), &history, 2).disk_end(position(1, first)).unwrap();
    assert_eq!(end.position, position(2, new.at));
    // Timelines that are not in the history are ignored.
    assert_eq!(end_of(dir.path(), first).position, position(1, old.at));
}

#[test]
fn wal_ends_at_the_last_possible_address() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    writer.record(&[], XLOG, SWITCH);
    // The same bytes become the last possible segment. The address in its header changes, and the
    // back link of the second record, which is 128 bytes after the first one.
    let base = u64::MAX - (SEGMENT - 1);
    let shift = base - SEGMENT;
    let mut bytes = writer.bytes.clone();
    bytes[8..16].copy_from_slice(&base.to_le_bytes());
    let second = (first - SEGMENT) as usize + 128;
    let mut record = bytes[second..second + 24].to_vec();
    record[8..16].copy_from_slice(&(first + shift).to_le_bytes());
    let crc = crc32c::crc32c(&record[..20]);
    bytes[second..second + 20].copy_from_slice(&record[..20]);
    bytes[second + 20..second + 24].copy_from_slice(&crc.to_le_bytes());
    bytes.resize(SEGMENT as usize, 0);
    std::fs::write(dir.path().join("00000001FFFFFFFF00000FFF"), bytes).unwrap();
    let end = end_of(dir.path(), first + shift);
    assert_eq!(end.position.lsn, Lsn(base + second as u64));
    assert!(end.why.contains("no address is left"), "{}", end.why);
}

#[test]
fn other_clusters_and_invalid_starts_are_errors() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(1);
    let first = writer.record(&[1; 100], HEAP, 0);
    writer.save(dir.path());
    let mut other = scan(dir.path(), &[], 1);
    other.system_identifier = Some(SYSTEM + 1);
    for (scan, from) in [
        (other, first),
        (scan(dir.path(), &[], 1), first + 8),
        (scan(dir.path(), &[], 1), first + 3),
        (scan(dir.path(), &[], 1), SEGMENT + 8),
        (scan(dir.path(), &[], 1), 9 * SEGMENT),
    ] {
        let result = scan.disk_end(position(1, from));
        assert!(matches!(result, Err(WalScanError::BadStart { .. })), "{from}: {result:?}");
    }
    let mut odd = scan(dir.path(), &[], 1);
    odd.segment_size = 12_345;
    assert!(matches!(odd.disk_end(position(1, first)), Err(WalScanError::SegmentSize(12_345))));
}

#[test]
fn an_incomplete_first_segment_of_a_timeline_is_completed_up_to_the_fork() {
    let mut old = Writer::new(1);
    let first = old.record(&[1; 100], HEAP, 0);
    old.record(&[2; 1_100_000], HEAP, 0);
    let checkpoint = old.record(&[3; 50_000], HEAP, 0);
    let fork = old.at;
    old.record(&[9; 700], HEAP, 0);
    let history = [HistoryEntry { timeline: Timeline(1), end: Lsn(fork) }];
    for (received, from) in [(0, first), (30_000, first), (80_000, first), (30_000, checkpoint)] {
        let dir = tempfile::tempdir().unwrap();
        old.save(dir.path());
        let mut bytes = old.bytes[SEGMENT as usize..][..received].to_vec();
        bytes.resize(SEGMENT as usize, 0);
        std::fs::write(dir.path().join(segment_name(Timeline(2), 2, SEGMENT)), bytes).unwrap();
        let (scan, from) = (scan(dir.path(), &history, 2), position(1, from));
        let end = || scan.disk_end(from).map_or(Position::default(), |disk_end| disk_end.position);
        assert!(scan.complete_first_segments(from, end().lsn).unwrap(), "{received}");
        assert_eq!(end(), position(1, fork), "{received}");
        assert!(!scan.complete_first_segments(from, end().lsn).unwrap());
    }
}
