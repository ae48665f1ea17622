//! Reads pages of WAL: finds the segment file and checks the page header. A recycled segment still
//! has its old contents, which the old addresses in its headers reveal.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use howdah_core::{Lsn, Timeline};

use super::{WalScan, WalScanError};
use crate::versions::overwritten_record_flag;

/// The page starts with the rest of a record.
pub(super) const FIRST_IS_CONTRECORD: u16 = 1;
const LONG_HEADER: u16 = 2;
pub(super) const SHORT_LEN: usize = 24;
pub(super) const LONG_LEN: usize = 40;

pub(super) enum Stop {
    /// The end of the valid WAL, with the reason.
    End(String),
    /// The end cannot be determined.
    Failed(WalScanError),
}

pub(super) fn end<T>(why: impl Into<String>) -> Result<T, Stop> {
    Err(Stop::End(why.into()))
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("a slice of four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("a slice of eight bytes"))
}

fn u16_at(bytes: &[u8], at: usize) -> u16 {
    u16::from_le_bytes(bytes[at..at + 2].try_into().expect("a slice of two bytes"))
}

struct Segment {
    number: u64,
    timeline: Timeline,
    file: File,
    path: PathBuf,
}

/// Reads one page at a time.
pub(super) struct Reader<'a> {
    scan: &'a WalScan<'a>,
    /// The timelines to follow, each with its start, oldest first.
    chain: Vec<(Timeline, u64)>,
    segment: Option<Segment>,
    /// Bytes per page.
    block: usize,
    page: Vec<u8>,
    /// Address of the loaded page.
    page_at: Option<u64>,
    /// Identifies the WAL format of a major version. All pages must have the same one.
    magic: Option<u16>,
    /// The newest timeline of a page so far. Later pages must not have an older one.
    newest: Timeline,
    /// Number of segment files that were opened.
    opened: u32,
    /// The reading has ended because a segment has no file.
    pub(super) lacks_segment: bool,
}

impl<'a> Reader<'a> {
    pub(super) fn new(scan: &'a WalScan<'a>) -> Self {
        Self {
            scan,
            chain: scan.chain(),
            segment: None,
            block: 0,
            page: Vec::new(),
            page_at: None,
            magic: None,
            newest: Timeline(0),
            opened: 0,
            lacks_segment: false,
        }
    }

    pub(super) fn segments_read(&self) -> u32 {
        self.opened
    }

    pub(super) fn segment_size(&self) -> u64 {
        self.scan.segment_size
    }

    /// Bytes per page, known after a page was loaded.
    pub(super) fn block(&self) -> usize {
        self.block
    }

    pub(super) fn page(&self) -> &[u8] {
        &self.page
    }

    /// Flags of the loaded page.
    pub(super) fn info(&self) -> u16 {
        u16_at(&self.page, 2)
    }

    /// Whether the record that reached the previous page's end was aborted, and will never be completed.
    pub(super) fn overwrites_record(&self) -> bool {
        self.info() & overwritten_record_flag(u16_at(&self.page, 0)) != 0
    }

    /// Remaining length of the record that continues on this page.
    pub(super) fn remaining_length(&self) -> u32 {
        u32_at(&self.page, 16)
    }

    pub(super) fn header_len(&self) -> usize {
        if self.info() & LONG_HEADER == 0 { SHORT_LEN } else { LONG_LEN }
    }

    /// The timeline that wrote the bytes before `lsn` in the current segment. The page header does
    /// not always show it: the page with the fork point is a copy that names the parent timeline,
    /// even if the new timeline wrote the rest of the page.
    pub(super) fn timeline_at(&self, lsn: u64) -> Timeline {
        let limit = self.segment.as_ref().map_or(self.scan.timeline, |s| s.timeline);
        let fits = self.chain.iter().rev().find(|(t, begin)| *t <= limit && *begin < lsn);
        fits.map_or(limit, |(timeline, _)| *timeline)
    }

    /// Loads the page that contains `lsn` and returns its address.
    pub(super) fn load_containing(&mut self, lsn: u64) -> Result<u64, Stop> {
        self.open_segment(lsn / self.scan.segment_size)?;
        let address = lsn - lsn % self.block as u64;
        self.load(address)?;
        Ok(address)
    }

    /// Loads the page at this address.
    pub(super) fn load(&mut self, address: u64) -> Result<(), Stop> {
        self.open_segment(address / self.scan.segment_size)?;
        if self.page_at == Some(address) {
            return Ok(());
        }
        self.page_at = None;
        let segment = self.segment.as_ref().expect("the segment was just opened");
        let mut page = std::mem::take(&mut self.page);
        page.resize(self.block, 0);
        let read = read_at(segment, &mut page, address % self.scan.segment_size);
        self.page = page;
        read?;
        self.newest = self.check_page(address, segment.timeline)?;
        self.page_at = Some(address);
        Ok(())
    }

    /// If several timelines have this segment, opens that of the newest one: it starts with a copy
    /// of the parent's WAL up to the fork point.
    fn open_segment(&mut self, number: u64) -> Result<(), Stop> {
        if self.segment.as_ref().is_some_and(|s| s.number == number) {
            return Ok(());
        }
        let segment_end = (number + 1).saturating_mul(self.scan.segment_size);
        for &(timeline, begin) in self.chain.iter().rev() {
            if begin >= segment_end {
                continue;
            }
            let path = self.scan.wal_dir.join(super::segment_name(
                timeline,
                number,
                self.scan.segment_size,
            ));
            match File::open(&path) {
                Ok(file) => {
                    let segment = Segment { number, timeline, file, path };
                    return self.enter(segment);
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(source) => return Err(Stop::Failed(WalScanError::Read { path, source })),
            }
        }
        self.lacks_segment = true;
        end(format!("no segment file for {}", Lsn(number * self.scan.segment_size)))
    }

    /// Makes this the current segment. First checks the long header at its start, as PostgreSQL
    /// does before it reads any page.
    fn enter(&mut self, segment: Segment) -> Result<(), Stop> {
        self.opened += 1;
        let mut head = [0; LONG_LEN];
        read_at(&segment, &mut head, 0)?;
        let name = segment.path.display().to_string();
        self.check_header(&head, segment.number * self.scan.segment_size, segment.timeline)?;
        if u32_at(&head, 32) != u32::try_from(self.scan.segment_size).unwrap_or(u32::MAX) {
            return end(format!("{name} has a different segment size"));
        }
        let block = u32_at(&head, 36) as usize;
        if !block.is_power_of_two() || !(1 << 10..=1 << 16).contains(&block) {
            return end(format!("{name} has a page size of {block}"));
        }
        if self.block != 0 && self.block != block {
            return end(format!("{name} has a different page size"));
        }
        let id = u64_at(&head, 24);
        if self.scan.system_identifier.is_some_and(|expected| expected != id) {
            return end(format!("{name} has the system identifier {id}"));
        }
        self.magic.get_or_insert(u16_at(&head, 0));
        self.block = block;
        self.page_at = None;
        self.segment = Some(segment);
        Ok(())
    }

    /// Checks the loaded page, and returns its timeline.
    fn check_page(&self, address: u64, limit: Timeline) -> Result<Timeline, Stop> {
        let timeline = self.check_header(&self.page, address, limit)?;
        if timeline < self.newest {
            return end(format!("the page at {} is from an older timeline", Lsn(address)));
        }
        Ok(timeline)
    }

    /// Checks the header of the page at this address, and returns its timeline, which must not be
    /// newer than `limit`.
    fn check_header(&self, page: &[u8], address: u64, limit: Timeline) -> Result<Timeline, Stop> {
        let at = Lsn(address);
        let magic = u16_at(page, 0);
        let info = u16_at(page, 2);
        if magic == 0 || self.magic.is_some_and(|m| m != magic) {
            return end(format!("the page at {at} contains no WAL of this version"));
        }
        if info >= 2 * overwritten_record_flag(magic) {
            return end(format!("the page at {at} has unknown flags {info:#x}"));
        }
        if (info & LONG_HEADER != 0) != address.is_multiple_of(self.scan.segment_size) {
            return end(format!("the page at {at} has the wrong type of header"));
        }
        if u64_at(page, 8) != address {
            return end(format!("the page at {at} has the address {}", Lsn(u64_at(page, 8))));
        }
        let timeline = Timeline(u32_at(page, 4));
        if timeline > limit || !self.chain.iter().any(|(t, _)| *t == timeline) {
            return end(format!("the page at {at} is from timeline {timeline}"));
        }
        Ok(timeline)
    }
}

fn read_at(segment: &Segment, buffer: &mut [u8], offset: u64) -> Result<(), Stop> {
    match segment.file.read_exact_at(buffer, offset) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            end(format!("{} is too short", segment.path.display()))
        }
        Err(source) => Err(Stop::Failed(WalScanError::Read { path: segment.path.clone(), source })),
    }
}
