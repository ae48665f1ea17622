//! Copies the data of a running server, except the pages that the receiver has.
//!
//! The source begins a base backup, and lists its files. For each piece of a file, the receiver offers the pages that it has, and
//! the source answers with the others. It sends its WAL in between. When the requests end, it sends the control file, ends
//! the backup, and sends the rest of the WAL. [`proof`] says which pages need not be sent.

pub mod proof;
mod receiver;
mod rows;
mod source;
mod source_backup;
mod source_files;
mod stage;
mod writer;

use std::ffi::OsString;

use howdah_core::Lsn;
use howdah_pgdata::data::kept_pages::{PIECE_PAGES, PageSet};
use howdah_pgdata::data::page::PAGE_BYTES;
use serde::{Deserialize, Serialize};

pub use receiver::{Receiver, Totals, discard, receive};
pub use source::{Source, serve};
pub use stage::{is_interrupted, remove_interrupted};

use self::proof::{Offer, SourceFacts};
use crate::listing::Entry;
use crate::message;

/// A source refuses an order with another one, and the receiver then uses `pg_basebackup`.
const VERSION: u32 = 1;
const PIECE_BYTES: u64 = PIECE_PAGES * PAGE_BYTES as u64;
/// Each side reads this many pieces at a time.
const JOBS: usize = 4;

/// The first message of the receiver.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Order {
    version: u32,
    /// Chosen at random, so that no client can prepare two pages with the same digest.
    seed: u64,
    spreads_checkpoint: bool,
    verifies_checksums: bool,
}

/// A part of a file, which begins at a multiple of [`PIECE_BYTES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Piece {
    /// The index in the listing.
    file: usize,
    offset: u64,
}

/// Each further message of the receiver.
#[derive(Debug, Serialize, Deserialize)]
struct Request {
    piece: Piece,
    /// One for each page from the beginning of the piece on.
    offers: Vec<Option<Offer>>,
    /// The offers that come from the present data, and not from an interrupted copy.
    of_present: PageSet,
}

/// A message of the source.
#[derive(Debug, Serialize, Deserialize)]
enum Answer {
    /// A part of the listing.
    Entries(Vec<Entry>),
    /// The listing is complete.
    Begun(SourceFacts),
    /// The body has the `sent` pages of a relation, or all bytes of this piece of another file.
    Piece { piece: Piece, sent: PageSet, of_present: PageSet },
    /// The file was removed after the listing.
    Gone(usize),
    /// This page of this file has a wrong checksum. The copy ends.
    Damaged { file: String, page: u32 },
    /// The body is a part of a file that is not in the listing.
    Extra { name: OsString, offset: u64 },
    /// The WAL up to here was sent.
    WalSent(Lsn),
    /// The copy is complete, and consistent at this position.
    Ended(Lsn),
}

impl Entry {
    /// The offsets of its pieces. An empty file has one, too.
    fn offsets(&self) -> impl Iterator<Item = u64> + use<> {
        (0..self.bytes.max(1)).step_by(PIECE_BYTES as usize)
    }

    fn bytes_at(&self, offset: u64) -> u64 {
        self.bytes.saturating_sub(offset).min(PIECE_BYTES)
    }
}

pub(crate) fn is_valid_answer(bytes: Vec<u8>) -> bool {
    message::decode::<Answer>(bytes).is_ok()
}
