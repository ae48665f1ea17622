//! Reads WAL records and checks length, back link and checksum, across pages and segments.

use howdah_core::Lsn;

use super::page::{FIRST_IS_CONTRECORD, Reader, Stop, end, u32_at, u64_at};

pub(super) const HEADER: usize = 24;
/// Offset of the checksum in the header. The checksum covers the header only up to here.
pub(super) const CRC_AT: usize = 20;
/// Maximum length of a record in PostgreSQL.
const MAX_LENGTH: usize = 1020 << 20;
/// Resource manager and type of the record after which the rest of a segment is unused.
const XLOG_RMGR: u8 = 0;
const XLOG_SWITCH: u8 = 0x40;
const XLOG_CHECKPOINT_SHUTDOWN: u8 = 0x00;

pub(super) fn is_shutdown_checkpoint(header: &[u8; HEADER]) -> bool {
    header[17] == XLOG_RMGR && header[16] & 0xF0 == XLOG_CHECKPOINT_SHUTDOWN
}

pub(super) enum Next {
    Record {
        /// Its first byte, after any page header.
        start: u64,
        /// Where the next record may start.
        end: u64,
        header: [u8; HEADER],
    },
    /// An aborted record. The WAL continues at the page `resume`.
    Overwritten { resume: u64 },
}

/// Position inside a record.
struct Cursor {
    /// Address of the page.
    page: u64,
    /// Offset in the page.
    offset: usize,
    /// Remaining bytes of the record.
    left: usize,
}

/// The record that is being read was aborted. The WAL continues at the page `resume`.
struct Aborted {
    resume: u64,
}

impl Reader<'_> {
    /// The first byte of the record at `at`, if the record has a valid length.
    pub(super) fn record_start(&mut self, at: u64) -> Result<u64, Stop> {
        self.begin(at).map(|cursor| cursor.page + cursor.offset as u64)
    }

    /// The first byte of the first record that begins on the page with `lsn`; `None` if an earlier record fills the page.
    pub(super) fn first_record_of_page(&mut self, lsn: u64) -> Result<Option<u64>, Stop> {
        let page = self.load_containing(lsn)?;
        let continues = self.info() & FIRST_IS_CONTRECORD != 0;
        let rest = if continues { u64::from(self.remaining_length()) } else { 0 };
        let offset = self.header_len() as u64 + rest.next_multiple_of(8);
        Ok((offset < self.block() as u64).then(|| page + offset))
    }

    fn begin(&mut self, at: u64) -> Result<Cursor, Stop> {
        let page = self.load_containing(at)?;
        let mut offset = (at - page) as usize;
        if offset == 0 {
            if self.info() & FIRST_IS_CONTRECORD != 0 {
                return end(format!("the page at {} continues another record", Lsn(page)));
            }
            offset = self.header_len();
        }
        if offset < self.header_len() || !offset.is_multiple_of(8) {
            return end(format!("no record can start at {}", Lsn(at)));
        }
        let start = page + offset as u64;
        let total = u32_at(self.page(), offset) as usize;
        if total == 0 {
            return end(format!("nothing was written at {}", Lsn(start)));
        }
        if !(HEADER..=MAX_LENGTH).contains(&total) {
            return end(format!("the record at {} has a length of {total}", Lsn(start)));
        }
        Ok(Cursor { page, offset, left: total })
    }

    /// Reads the record at `at`, and passes its header and the pieces of its data to `sink`. `prev`
    /// is the start of the previous record, if it was read.
    pub(super) fn record(
        &mut self,
        at: u64,
        prev: Option<u64>,
        mut sink: impl FnMut(&[u8; HEADER], &[u8]),
    ) -> Result<Next, Stop> {
        let mut cursor = self.begin(at)?;
        let start = cursor.page + cursor.offset as u64;
        let total = cursor.left;
        let mut header = [0; HEADER];
        let mut filled = 0;
        let aborted = self.take(&mut cursor, HEADER, |part| {
            header[filled..filled + part.len()].copy_from_slice(part);
            filled += part.len();
        })?;
        if let Some(Aborted { resume }) = aborted {
            return Ok(Next::Overwritten { resume });
        }
        let back = u64_at(&header, 8);
        if prev.map_or(back >= start, |prev| prev != back) {
            return end(format!("the record at {} links back to {}", Lsn(start), Lsn(back)));
        }
        let mut crc = 0;
        let body = total - HEADER;
        let aborted = self.take(&mut cursor, body, |part| {
            crc = crc32c::crc32c_append(crc, part);
            sink(&header, part);
        })?;
        if let Some(Aborted { resume }) = aborted {
            return Ok(Next::Overwritten { resume });
        }
        if crc32c::crc32c_append(crc, &header[..CRC_AT]) != u32_at(&header, CRC_AT) {
            return end(format!("the record at {} has an invalid checksum", Lsn(start)));
        }
        let next = cursor.page.checked_add(cursor.offset as u64);
        let mut next = next.and_then(|next| next.checked_next_multiple_of(8));
        if header[17] == XLOG_RMGR && header[16] & 0xF0 == XLOG_SWITCH {
            next = next.and_then(|next| next.checked_next_multiple_of(self.segment_size()));
        }
        match next {
            Some(end) => Ok(Next::Record { start, end, header }),
            None => end(format!("no address is left after the record at {}", Lsn(start))),
        }
    }

    /// Like [`Self::record`], but continues after an aborted record. The later page on which the WAL
    /// continues is part of the valid WAL only if it contains a record.
    pub(super) fn next_record(
        &mut self,
        at: u64,
        prev: Option<u64>,
        data: &mut Vec<u8>,
        wanted_bytes: impl Fn(&[u8; HEADER]) -> usize,
    ) -> Result<(u64, u64, [u8; HEADER]), Stop> {
        let mut at = at;
        for _ in 0..2 {
            data.clear();
            let keep = |header: &[u8; HEADER], part: &[u8]| {
                let room = wanted_bytes(header).saturating_sub(data.len());
                data.extend_from_slice(&part[..room.min(part.len())]);
            };
            match self.record(at, prev, keep)? {
                Next::Record { start, end, header } => return Ok((start, end, header)),
                Next::Overwritten { resume } => at = resume,
            }
        }
        end("two aborted records in a row")
    }

    /// Passes the next `count` bytes of a record to `sink`, in pieces.
    fn take(
        &mut self,
        cursor: &mut Cursor,
        mut count: usize,
        mut sink: impl FnMut(&[u8]),
    ) -> Result<Option<Aborted>, Stop> {
        while count > 0 {
            if cursor.offset == self.block() {
                let Some(page) = cursor.page.checked_add(self.block() as u64) else {
                    return end(format!("no address is left after {}", Lsn(cursor.page)));
                };
                cursor.page = page;
                self.load(cursor.page)?;
                let info = self.info();
                if self.overwrites_record() {
                    return Ok(Some(Aborted { resume: cursor.page }));
                }
                let rest = self.remaining_length() as usize;
                if info & FIRST_IS_CONTRECORD == 0 || rest != cursor.left {
                    return end(format!(
                        "the page at {} does not continue the record before it",
                        Lsn(cursor.page)
                    ));
                }
                cursor.offset = self.header_len();
            }
            let here = count.min(self.block() - cursor.offset);
            sink(&self.page()[cursor.offset..cursor.offset + here]);
            cursor.offset += here;
            cursor.left -= here;
            count -= here;
        }
        Ok(None)
    }
}
