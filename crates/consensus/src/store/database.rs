//! The database of the store (redb): log entries by index, and a few named records.
//!
//! Each commit is one transaction. After a power failure, the database contains all transactions whose commit has
//! returned, and at most one more.

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound;
use std::sync::Arc;

use redb::{Durability, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const NAMED: TableDefinition<&str, &[u8]> = TableDefinition::new("named");
/// Memory for redb's page cache.
const CACHE_BYTES: usize = 4 * 1024 * 1024;

/// An encoded record. The queue of the writer and the readers share it.
pub type Record = Arc<[u8]>;

#[derive(Clone, Debug)]
pub enum Change {
    Append(Vec<(u64, Record)>),
    Put(&'static str, Vec<u8>),
    /// Deletes the log entries after this index, or all.
    Truncate(Option<u64>),
    /// Deletes the log entries up to this index.
    Purge(u64),
}

/// The records of a store, which are not checked yet.
#[derive(Debug, Default)]
pub struct Contents {
    /// Log entries, ordered by index.
    pub log: Vec<(u64, Vec<u8>)>,
    pub named: BTreeMap<String, Vec<u8>>,
}

pub struct Database(redb::Database);

/// Converts an error of redb. An error of the operating system keeps its code, so that it is not mistaken for damage.
fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        redb::Error::DatabaseAlreadyOpen => io::ErrorKind::WouldBlock.into(),
        other => io::Error::other(other),
    }
}

impl Database {
    /// Opens the database in `file`, or creates one if the file is empty. All pages are checked.
    pub fn open(file: impl StorageBackend) -> io::Result<Self> {
        let mut builder = redb::Builder::new();
        builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
        Ok(Self(builder.create_with_backend(file).map_err(io_error)?))
    }

    /// Makes all changes in one transaction, in their order. They are on disk when this returns.
    pub fn commit(&self, changes: Vec<Change>) -> io::Result<()> {
        self.try_commit(changes).map_err(io_error)
    }

    fn try_commit(&self, changes: Vec<Change>) -> Result<(), redb::Error> {
        let mut transaction = self.0.begin_write()?;
        transaction.set_durability(if is_synced() {
            Durability::Immediate
        } else {
            Durability::None
        })?;
        {
            let mut log = transaction.open_table(LOG)?;
            let mut named = transaction.open_table(NAMED)?;
            for change in changes {
                match change {
                    Change::Append(records) => {
                        for (index, record) in records {
                            log.insert(index, &*record)?;
                        }
                    }
                    Change::Put(name, record) => drop(named.insert(name, record.as_slice())?),
                    Change::Truncate(last) => {
                        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
                        log.retain_in((after, Bound::Unbounded), |_, _| false)?;
                    }
                    Change::Purge(upto) => log.retain_in(..=upto, |_, _| false)?,
                }
            }
        }
        Ok(transaction.commit()?)
    }

    /// Reads log entries, ordered by index.
    pub fn read(&self, from: Bound<u64>, to: Bound<u64>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        self.try_read(from, to).map_err(io_error)
    }

    fn try_read(
        &self,
        from: Bound<u64>,
        to: Bound<u64>,
    ) -> Result<Vec<(u64, Vec<u8>)>, redb::Error> {
        let table = self.0.begin_read()?.open_table(LOG)?;
        let mut records = Vec::new();
        for item in table.range((from, to))? {
            let (index, record) = item?;
            records.push((index.value(), record.value().to_vec()));
        }
        Ok(records)
    }

    pub fn contents(&self) -> io::Result<Contents> {
        let log = match self.try_read(Bound::Unbounded, Bound::Unbounded) {
            // The file was empty or damaged. `check` rejects the store, because its identity is missing.
            Err(redb::Error::TableDoesNotExist(_)) => return Ok(Contents::default()),
            log => log.map_err(io_error)?,
        };
        let table = self.0.begin_read().map_err(io_error)?.open_table(NAMED).map_err(io_error)?;
        let mut named = BTreeMap::new();
        for item in table.iter().map_err(io_error)? {
            let (name, record) = item.map_err(io_error)?;
            named.insert(name.value().to_owned(), record.value().to_vec());
        }
        Ok(Contents { log, named })
    }
}

#[cfg(not(feature = "fault-injection"))]
pub const fn is_synced() -> bool {
    true
}

/// Fault injection switches off syncs, to show that the tests detect a store that acknowledges data before it is on disk.
#[cfg(feature = "fault-injection")]
pub fn is_synced() -> bool {
    std::env::var_os("HOWDAH_TEST_STORE_UNSYNCED").is_none()
}
