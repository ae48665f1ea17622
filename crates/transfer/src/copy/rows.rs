//! Separates the rows in a page of a table from the bytes that replay does not reproduce.

use howdah_pgdata::data::page::PAGE_BYTES;

const FLAGS_AT: usize = 10;
/// `PD_HAS_FREE_LINES` and `PD_PAGE_FULL`. With an unknown flag, PostgreSQL refuses to read the page.
const PAGE_HINTS: u16 = 0x0003;
/// `pd_lower`, `pd_upper` and `pd_special`, and then the version.
const BOUNDS: std::ops::Range<usize> = 12..20;
const ITEMS_AT: usize = 24;
/// `LP_NORMAL`
const HAS_ROW: u32 = 1;
/// `t_cid` matters only to the transaction that has written the row.
const COMMAND_ID: std::ops::Range<usize> = 8..12;
const INFOMASK_AT: usize = 20;
/// `HEAP_MOVED`. In such a row from before PostgreSQL 9.0, a transaction id takes the place of `t_cid`.
const MOVED: u16 = 0xC000;
/// `HEAP_COMBOCID`
const COMBINED_COMMAND_ID: u16 = 0x0020;
/// `HEAP_XMIN_COMMITTED` and `HEAP_XMIN_INVALID`. Both together are no hint: the row is frozen.
const XMIN_HINTS: u16 = 0x0300;
/// `HEAP_XMAX_COMMITTED` and `HEAP_XMAX_INVALID`
const XMAX_HINTS: u16 = 0x0C00;

pub(super) struct Rows {
    /// The page with zeros in place of its hints, its unused space, its LSN and its checksum.
    pub content: [u8; PAGE_BYTES],
    /// The hint bits of each row.
    pub hints: Vec<u8>,
}

fn number(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_ne_bytes(*bytes.get(at..)?.first_chunk()?))
}

impl Rows {
    /// `None` if this is no valid page of a table. The pages of indexes and sequences have a special space.
    pub fn of(page: &[u8; PAGE_BYTES]) -> Option<Self> {
        let items_end = usize::from(number(page, BOUNDS.start)?);
        let special_at = usize::from(number(page, BOUNDS.start + 4)?);
        if special_at != PAGE_BYTES || cfg!(target_endian = "big") {
            return None;
        }
        let items = page.get(ITEMS_AT..items_end)?;
        let mut rows = Self { content: [0; PAGE_BYTES], hints: Vec::new() };
        let flags = number(page, FLAGS_AT)? & !PAGE_HINTS;
        rows.content[FLAGS_AT..BOUNDS.start].copy_from_slice(&flags.to_ne_bytes());
        rows.content[BOUNDS].copy_from_slice(&page[BOUNDS]);
        rows.content[ITEMS_AT..items_end].copy_from_slice(items);
        for item in items.as_chunks().0 {
            let item = u32::from_ne_bytes(*item);
            let (start, kind, length) =
                (item as usize & 0x7FFF, item >> 15 & 3, item as usize >> 17);
            if kind != HAS_ROW {
                continue;
            }
            let row = rows.content.get_mut(start..start + length)?;
            row.copy_from_slice(&page[start..start + length]);
            let mask = number(row, INFOMASK_AT)?;
            let is_frozen = mask & XMIN_HINTS == XMIN_HINTS;
            let hints = mask & if is_frozen { XMAX_HINTS } else { XMIN_HINTS | XMAX_HINTS };
            if mask & MOVED == 0 {
                row[COMMAND_ID].fill(0);
            }
            row[INFOMASK_AT..INFOMASK_AT + 2]
                .copy_from_slice(&(mask & !hints & !COMBINED_COMMAND_ID).to_ne_bytes());
            rows.hints.push((hints >> 8) as u8);
        }
        Some(rows)
    }

    /// Whether these rows have each of `hints`. PostgreSQL looks up what a missing hint would say, but a wrong one hides a row, or shows a deleted one.
    pub fn confirm(&self, hints: &[u8]) -> bool {
        self.hints.len() == hints.len()
            && self.hints.iter().zip(hints).all(|(own, other)| other & !own == 0)
    }
}
