//! The header and the checksum of a page of a table or an index.
//!
//! A copy calls these functions for each page. They are inlined, so that they are optimized with its crate.

use howdah_core::Lsn;

pub const PAGE_BYTES: usize = 8192;
/// A relation has one file for each of these.
pub const SEGMENT_BYTES: u64 = 1 << 30;

const CHECKSUM_AT: usize = 8;
const FLAGS_AT: usize = 10;
/// `PD_ALL_VISIBLE`
const ALL_VISIBLE: u16 = 4;
/// The first values of the 32 sums in PostgreSQL's checksum of a page.
const SEEDS: [u32; 32] = [
    0x5B1F36E9, 0xB8525960, 0x02AB50AA, 0x1DE66D2A, 0x79FF467A, 0x9BB9F8A3, 0x217E7CD2, 0x83E13D2C,
    0xF8D4474F, 0xE39EB970, 0x42C6AE16, 0x993216FA, 0x7B093B5D, 0x98DAFF3C, 0xF718902A, 0x0B1C9CDB,
    0xE58F764B, 0x187636BC, 0x5D7B3BB1, 0xE73DE7DE, 0x92BEC979, 0xCCA6C0B2, 0x304A0979, 0x85AA43D4,
    0x783125BB, 0x6CA8EAA2, 0xE407EAC6, 0x4B5CFC3E, 0x9FBF8C76, 0x15CA20BE, 0xF2CA9FD3, 0x959BD756,
];
const PRIME: u32 = 16_777_619;
/// Each sum takes one word of such a row.
const ROW_BYTES: usize = 4 * SEEDS.len();

#[inline]
fn field<const N: usize>(page: &[u8], at: usize) -> [u8; N] {
    page.get(at..).and_then(<[u8]>::first_chunk).copied().unwrap_or([0; N])
}

/// The end of the last WAL record that has changed the page.
#[inline]
pub fn lsn(page: &[u8]) -> Lsn {
    let half = |at| u64::from(u32::from_ne_bytes(field(page, at)));
    Lsn(half(0) << 32 | half(4))
}

pub fn is_all_visible(page: &[u8]) -> bool {
    u16::from_ne_bytes(field(page, FLAGS_AT)) & ALL_VISIBLE != 0
}

/// Whether the page was added, but never written. It then has no checksum.
#[inline]
pub fn is_empty(page: &[u8; PAGE_BYTES]) -> bool {
    *page == [0; PAGE_BYTES]
}

/// `block` is the number of the page in its relation.
#[inline]
pub fn has_right_checksum(page: &[u8], block: u32) -> bool {
    field(page, CHECKSUM_AT) == checksum(page, block)
}

pub fn set_checksum(page: &mut [u8], block: u32) {
    let checksum = checksum(page, block);
    page[CHECKSUM_AT..CHECKSUM_AT + 2].copy_from_slice(&checksum);
}

#[inline]
fn checksum(page: &[u8], block: u32) -> [u8; 2] {
    let mut first: [u8; ROW_BYTES] = field(page, 0);
    first[CHECKSUM_AT..CHECKSUM_AT + 2].fill(0);
    let mut sums = SEEDS;
    mix(&mut sums, &first);
    for row in page.as_chunks().0.iter().skip(1) {
        mix(&mut sums, row);
    }
    // Two rows of zeros follow the page.
    mix(&mut sums, &[0; ROW_BYTES]);
    mix(&mut sums, &[0; ROW_BYTES]);
    let folded = sums.into_iter().fold(block, |all, sum| all ^ sum);
    ((folded % 65_535 + 1) as u16).to_ne_bytes()
}

#[inline]
fn mix(sums: &mut [u32; 32], row: &[u8; ROW_BYTES]) {
    for (sum, word) in sums.iter_mut().zip(row.as_chunks().0) {
        let mixed = *sum ^ u32::from_ne_bytes(*word);
        *sum = mixed.wrapping_mul(PRIME) ^ (mixed >> 17);
    }
}
