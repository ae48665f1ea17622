//! Reads the pieces that the receiver requests.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use howdah_core::Lsn;
use howdah_pgdata::data::kept_pages::PageSet;
use howdah_pgdata::data::page::{self, PAGE_BYTES};
use howdah_pgdata::files::IoContext as _;

use super::{Answer, PIECE_BYTES, Request};
use crate::listing::{Entry, Kind, Relation};
use crate::{TransferError, message};

/// A page that is read while it is written can have a wrong checksum, so it is read again.
const READ_ATTEMPTS: u32 = 3;
const REREAD_PAUSE: Duration = Duration::from_millis(50);

/// Reads up to `limit` bytes. `None` if the file does not exist.
pub(super) fn read_part(
    path: &Path,
    offset: u64,
    limit: u64,
) -> Result<Option<Vec<u8>>, TransferError> {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(limit as usize);
        file.take(limit).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    match read() {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        read => Ok(Some(read.context("read", path)?)),
    }
}

pub(super) struct Files {
    pub data_dir: PathBuf,
    pub listing: Vec<Entry>,
    pub seed: u64,
    /// The checksums of pages with a lower LSN are verified. The recovery of the copy replaces the other pages.
    pub verified_below: Lsn,
}

impl Files {
    /// The answer to a request, and its body.
    pub fn answer(&self, request: &Request) -> Result<(Answer, Vec<u8>), TransferError> {
        let piece = request.piece;
        let entry = self.listing.get(piece.file).filter(|entry| entry.kind == Kind::File);
        let entry = entry.ok_or_else(|| message::invalid("no such file"))?;
        let gone = Ok((Answer::Gone(piece.file), Vec::new()));
        let Some(relation) = Relation::of(entry.path()) else {
            // Such a file may have been replaced by a longer one since the listing.
            let path = self.data_dir.join(entry.path());
            let Some(bytes) = read_part(&path, piece.offset, PIECE_BYTES)? else { return gone };
            return Ok((Answer::Piece { piece, sent: 0, of_present: 0 }, bytes));
        };
        let Some(bytes) = self.read_pages(entry, relation, piece.offset)? else { return gone };
        let (mut sent, mut body): (PageSet, _) = (0, Vec::new());
        for (index, page) in bytes.as_chunks().0.iter().enumerate() {
            let offer = request.offers.get(index).and_then(Option::as_ref);
            if !offer.is_some_and(|offer| offer.replaces(page, self.seed)) {
                sent |= 1 << index;
                body.extend_from_slice(page);
            }
        }
        Ok((Answer::Piece { piece, sent, of_present: request.of_present & !sent }, body))
    }

    fn read_pages(
        &self,
        entry: &Entry,
        relation: Relation,
        offset: u64,
    ) -> Result<Option<Vec<u8>>, TransferError> {
        let (path, length) = (self.data_dir.join(entry.path()), entry.bytes_at(offset));
        let first = relation.first_block.wrapping_add((offset / PAGE_BYTES as u64) as u32);
        let mut attempts = 0;
        loop {
            let Some(mut bytes) = read_part(&path, offset, length)? else { return Ok(None) };
            // The WAL has the truncation that has made the file shorter.
            bytes.truncate(bytes.len() / PAGE_BYTES * PAGE_BYTES);
            bytes.resize(length as usize, 0);
            let mut pages = (first..=u32::MAX).zip(bytes.as_chunks().0);
            let Some((page, _)) = pages.find(|(block, page)| self.is_damaged(page, *block)) else {
                return Ok(Some(bytes));
            };
            attempts += 1;
            if attempts == READ_ATTEMPTS {
                return Err(TransferError::Damaged {
                    file: entry.path().display().to_string(),
                    page,
                });
            }
            std::thread::sleep(REREAD_PAUSE);
        }
    }

    fn is_damaged(&self, page: &[u8; PAGE_BYTES], block: u32) -> bool {
        page::lsn(page) < self.verified_below
            && !page::is_empty(page)
            && !page::has_right_checksum(page, block)
    }
}
