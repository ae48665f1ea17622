//! The high-water mark: a file with the number of the last transaction that this node has acknowledged.
//!
//! It reveals that a store has lost its last transactions: after damage, redb can open an earlier state of its file.
//! The mark is written after the transaction is on disk and before it is acknowledged.
//!
//! The file has two slots, which are written in turn. The valid slot with the higher sequence number is used. If a
//! write is interrupted, the other slot is still valid, and the contents of the incomplete one were never
//! acknowledged.

use std::io;

use redb::StorageBackend;
use serde::{Deserialize, Serialize};

use super::format1;

const MAGIC: &[u8; 8] = b"HWDHMARK";
const FORMAT: u32 = 3;
/// The same layout, while the database alone has all transactions. Version 0.2.0 reads only this, and would otherwise take a
/// store with transactions in the file `recent` for damaged.
const FORMAT_WITHOUT_RECENT: u32 = 2;
/// Size of a slot in bytes.
pub(super) const SLOT: usize = 512;
/// Positions of the slots in the file. They are far apart, so that an interrupted write damages only one slot.
const OFFSETS: [u64; 2] = [0, 4096];

/// Encoded without field names, so the order of the fields is part of the file format; see `format`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct HighWaterMark {
    /// Number of writes to this file.
    pub seq: u64,
    pub node_id: u64,
    /// The last transaction that this node has acknowledged.
    pub transaction: u64,
}

/// The contents of a slot.
#[derive(Debug)]
pub enum Slot {
    Current(HighWaterMark),
    Format1(format1::Mark),
}

impl Slot {
    fn seq(&self) -> u64 {
        match self {
            Slot::Current(mark) => mark.seq,
            Slot::Format1(mark) => mark.seq,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum MarkError {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Written by a newer version of Howdah.
    #[error("it has format {0}, but this version of Howdah reads format {FORMAT} and older ones")]
    Newer(u32),
    #[error("both of its slots are damaged")]
    Damaged,
}

/// Encodes a slot: magic number, format, length, mark (postcard), zeros, and a CRC-32 at the end.
pub(super) fn encode(mark: &HighWaterMark, is_recent: bool) -> io::Result<[u8; SLOT]> {
    let format = if is_recent { FORMAT } else { FORMAT_WITHOUT_RECENT };
    let payload = postcard::to_vec(mark).map_err(io::Error::other)?;
    let mut slot = [0; SLOT];
    slot[..8].copy_from_slice(MAGIC);
    slot[8..12].copy_from_slice(&format.to_le_bytes());
    let len = u32::try_from(payload.len()).map_err(io::Error::other)?;
    slot[12..16].copy_from_slice(&len.to_le_bytes());
    slot[16..16 + payload.len()].copy_from_slice(&payload);
    let sum = crc32fast::hash(&slot[..SLOT - 4]);
    slot[SLOT - 4..].copy_from_slice(&sum.to_le_bytes());
    Ok(slot)
}

fn read_u32(slot: &[u8; SLOT], at: usize) -> u32 {
    let mut bytes = [0; 4];
    bytes.copy_from_slice(&slot[at..at + 4]);
    u32::from_le_bytes(bytes)
}

pub(super) fn decode(slot: &[u8; SLOT]) -> Result<Slot, MarkError> {
    if &slot[..8] != MAGIC || crc32fast::hash(&slot[..SLOT - 4]) != read_u32(slot, SLOT - 4) {
        return Err(MarkError::Damaged);
    }
    let len = read_u32(slot, 12) as usize;
    let payload = slot.get(16..16 + len).ok_or(MarkError::Damaged)?;
    let (decoded, rest) = match read_u32(slot, 8) {
        1 => postcard::take_from_bytes(payload).map(|(mark, rest)| (Slot::Format1(mark), rest)),
        FORMAT_WITHOUT_RECENT | FORMAT => {
            postcard::take_from_bytes(payload).map(|(mark, rest)| (Slot::Current(mark), rest))
        }
        newer => return Err(MarkError::Newer(newer)),
    }
    .map_err(|_| MarkError::Damaged)?;
    if rest.is_empty() { Ok(decoded) } else { Err(MarkError::Damaged) }
}

/// Position of the slot for the mark with this sequence number.
fn offset(seq: u64) -> u64 {
    if seq.is_multiple_of(2) { OFFSETS[0] } else { OFFSETS[1] }
}

/// Reads the valid slot with the higher sequence number.
pub fn read(file: &dyn StorageBackend) -> Result<Slot, MarkError> {
    let len = file.len().map_err(io::Error::from)?;
    let mut newest: Option<Slot> = None;
    for offset in OFFSETS.into_iter().filter(|offset| offset + SLOT as u64 <= len) {
        let mut bytes = [0; SLOT];
        file.read(offset, &mut bytes).map_err(io::Error::from)?;
        match decode(&bytes) {
            Ok(slot) if newest.as_ref().is_none_or(|known| known.seq() < slot.seq()) => {
                newest = Some(slot);
            }
            Ok(_) => {}
            Err(MarkError::Damaged) => {
                tracing::warn!(offset, "a slot of the high-water mark is damaged");
            }
            Err(error) => return Err(error),
        }
    }
    newest.ok_or(MarkError::Damaged)
}

#[derive(Debug)]
pub struct MarkFile {
    file: Box<dyn StorageBackend>,
    mark: HighWaterMark,
}

impl MarkFile {
    /// `mark` is what the file contains, or what the first [`MarkFile::write_both`] is to write.
    pub fn new(file: impl StorageBackend, mark: HighWaterMark) -> Self {
        Self { file: Box::new(file), mark }
    }

    pub fn mark(&self) -> &HighWaterMark {
        &self.mark
    }

    /// Raises the mark to this transaction, and makes it durable. It `is_recent` if it is not in the database. After an error,
    /// the store must no longer be used.
    pub fn raise(&mut self, transaction: u64, is_recent: bool) -> io::Result<()> {
        let mark = HighWaterMark { seq: self.mark.seq + 1, transaction, ..self.mark };
        self.file.write(offset(mark.seq), &encode(&mark, is_recent)?)?;
        self.file.sync_data()?;
        self.mark = mark;
        Ok(())
    }

    /// Writes the mark to both slots.
    pub fn write_both(&mut self) -> io::Result<()> {
        self.raise(self.mark.transaction, false)?;
        self.raise(self.mark.transaction, false)
    }
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;

    use super::*;

    fn file_with(transactions: u64) -> MarkFile {
        let mark = HighWaterMark { node_id: 9, ..HighWaterMark::default() };
        let mut file = MarkFile::new(InMemoryBackend::new(), mark);
        file.file.set_len(OFFSETS[1] + SLOT as u64).unwrap();
        file.write_both().unwrap();
        for transaction in 1..=transactions {
            file.raise(transaction, transaction % 2 == 0).unwrap();
        }
        file
    }

    fn read_transaction(file: &MarkFile) -> Result<u64, MarkError> {
        match read(&*file.file)? {
            Slot::Current(mark) => Ok(mark.transaction),
            Slot::Format1(_) => unreachable!("the file was written in the current format"),
        }
    }

    #[test]
    fn with_one_damaged_slot_the_other_is_used_and_with_two_the_file_is_rejected() {
        for transactions in [4, 5] {
            let file = file_with(transactions);
            assert_eq!(read_transaction(&file).unwrap(), transactions);
            let latest = file.mark.seq;
            file.file.write(offset(latest), &[0xFF; 100]).unwrap();
            assert_eq!(read_transaction(&file).unwrap(), transactions - 1);
            file.file.write(offset(latest + 1), &[0xFF; 100]).unwrap();
            assert!(matches!(read_transaction(&file), Err(MarkError::Damaged)));
        }
    }
}
