//! The file `recent`: the last transactions, until they are moved to the database together.
//!
//! A transaction of the database writes about ten pages, even for one renewal of the lease. Here, it writes one. Each
//! transaction has a page of its own, so that an interrupted write damages nothing that was acknowledged. If a page is lost
//! later, the store ends below its high-water mark.

use std::io;

use redb::StorageBackend;
use serde::{Deserialize, Serialize};

use super::check::{PROGRESS, Progress};
use super::checksum::{decode_record, encode_record};
use super::database::{Change, Contents, Record};

const PAGE: usize = 4096;
/// The pages are used in turn.
const PAGES: u64 = 128;

/// A transaction that at most appends entries. It is encoded without field names; see `format`.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Transaction {
    pub progress: Progress,
    pub entries: Vec<(u64, Vec<u8>)>,
}

/// The key in the checksum, so that a page of another node is ignored.
pub(super) fn key(node_id: u64) -> Vec<u8> {
    [&b"recent:"[..], &node_id.to_be_bytes()].concat()
}

fn offset(transaction: u64) -> u64 {
    transaction % PAGES * PAGE as u64
}

#[derive(Debug)]
pub(super) struct RecentFile {
    file: Box<dyn StorageBackend>,
    key: Vec<u8>,
}

impl RecentFile {
    pub fn new(file: impl StorageBackend, node_id: u64) -> Self {
        Self { file: Box::new(file), key: key(node_id) }
    }

    /// Makes a transaction durable, unless it is too large, or the file is full. `stored` is the last one in the database.
    pub fn write(
        &mut self,
        progress: &Progress,
        entries: &[(u64, Record)],
        stored: u64,
    ) -> io::Result<bool> {
        let bytes: usize = entries.iter().map(|(_, record)| record.len()).sum();
        if progress.transaction - stored > PAGES || bytes > PAGE {
            return Ok(false);
        }
        let entries = entries.iter().map(|(index, record)| (*index, record.to_vec())).collect();
        let transaction = Transaction { progress: progress.clone(), entries };
        let record = encode_record(&self.key, &transaction)?;
        let mut page = postcard::to_vec(&record).map_err(io::Error::other)?;
        if page.len() > PAGE {
            return Ok(false);
        }
        page.resize(PAGE, 0);
        self.file.write(offset(progress.transaction), &page)?;
        self.file.sync_data()?;
        Ok(true)
    }

    /// Completes the contents of the database, whose last transaction is `stored`. Returns the changes that it lacks.
    pub fn add_to(&self, contents: &mut Contents, stored: u64) -> io::Result<Vec<Change>> {
        let mut changes = Vec::new();
        for Transaction { progress, entries } in self.read_after(stored)? {
            let record = encode_record(PROGRESS.as_bytes(), &progress)?;
            let shared = entries.iter().map(|(index, entry)| (*index, entry.as_slice().into()));
            changes
                .extend([Change::Append(shared.collect()), Change::Put(PROGRESS, record.clone())]);
            contents.log.extend(entries);
            contents.named.insert(PROGRESS.to_owned(), record);
        }
        Ok(changes)
    }

    fn read_after(&self, stored: u64) -> io::Result<Vec<Transaction>> {
        let len = self.file.len()?;
        let mut page = [0; PAGE];
        let mut found = Vec::new();
        for number in (1..=PAGES).map_while(|count| stored.checked_add(count)) {
            if offset(number) + PAGE as u64 > len {
                break;
            }
            self.file.read(offset(number), &mut page)?;
            let record = postcard::from_bytes::<&[u8]>(&page).unwrap_or_default();
            match decode_record::<Transaction>(&self.key, record) {
                Ok(next) if next.progress.transaction == number => found.push(next),
                _ => break,
            }
        }
        Ok(found)
    }
}
