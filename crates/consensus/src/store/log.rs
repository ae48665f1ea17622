//! Vote and log, with the interface that openraft requires.
//!
//! An appended entry can be read when `append` returns; openraft is notified when it is durable. Vote and log pass
//! through one queue, so that they become durable in the order in which openraft wrote them. After the first error,
//! the store can no longer be used; see `writer`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{LogState, OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::checksum::{RecordError, decode_record, encode_record};
use super::database::{Database, Record};
use super::format::EntryForm;
use super::writer::{Job, Queue};
use crate::types::{Entry, LogId, Types, Vote};

/// Maximum number of entries that are read at once for replication.
const READ_ENTRIES: u64 = 64;
/// Maximum size of these entries, which is well below `MAX_MESSAGE_BYTES`. A larger entry is read alone.
const READ_BYTES: usize = 4 * 1024 * 1024;

/// Where the log begins and ends, and the vote. `last` and `committed` can be newer than on disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    pub last: Option<LogId>,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
}

/// Shared by the log store, its readers and the writer.
pub(super) struct Shared {
    pub database: Database,
    /// Entries that were appended, but are not in the database yet.
    pub tail: Mutex<BTreeMap<u64, Record>>,
    pub facts: Mutex<Facts>,
    /// The first error, after which the store can no longer be used.
    pub failed: watch::Sender<Option<String>>,
}

impl Shared {
    pub fn facts(&self) -> MutexGuard<'_, Facts> {
        // Fields are only assigned under the lock, so the facts are consistent even after a panic.
        self.facts.lock()
    }

    pub fn tail(&self) -> MutexGuard<'_, BTreeMap<u64, Record>> {
        self.tail.lock()
    }

    pub fn check_usable(&self) -> io::Result<()> {
        self.failed.borrow().as_ref().map_or(Ok(()), |why| Err(io::Error::other(why.clone())))
    }

    /// Reads encoded entries, ordered by index.
    fn read(&self, from: Bound<u64>, to: Bound<u64>) -> io::Result<BTreeMap<u64, Record>> {
        self.check_usable()?;
        // The tail is read first, because entries can move from it to the database between the two reads.
        let tail: BTreeMap<u64, Record> =
            self.tail().range((from, to)).map(|(index, record)| (*index, record.clone())).collect();
        if matches!(from, Bound::Included(first) if tail.contains_key(&first)) {
            return Ok(tail);
        }
        let stored = self.database.read(from, to)?;
        let mut records: BTreeMap<u64, Record> =
            stored.into_iter().map(|(index, record)| (index, record.into())).collect();
        records.extend(tail);
        Ok(records)
    }
}

/// The key that goes into the checksum of a log record. It contains the index, so that the checksum covers it, too.
pub(super) fn log_key(index: u64) -> [u8; 12] {
    let mut key = *b"log:\0\0\0\0\0\0\0\0";
    key[4..].copy_from_slice(&index.to_be_bytes());
    key
}

#[derive(Debug, thiserror::Error)]
pub(super) enum EntryError {
    #[error("log entry {index}: {why}")]
    Record { index: u64, why: RecordError },
    #[error("log entry {index}: its contents are those of entry {found}")]
    OtherIndex { index: u64, found: u64 },
}

pub(super) fn decode_entry(index: u64, record: &[u8]) -> Result<Entry, EntryError> {
    let invalid = |why| EntryError::Record { index, why };
    let form: EntryForm = decode_record(&log_key(index), record).map_err(invalid)?;
    let entry = form.into_entry().map_err(|why| invalid(why.into()))?;
    match entry.log_id.index {
        found if found == index => Ok(entry),
        found => Err(EntryError::OtherIndex { index, found }),
    }
}

#[derive(Clone)]
pub struct LogReader {
    shared: Arc<Shared>,
}

impl LogReader {
    /// The last entry, even if a snapshot has replaced it.
    pub fn last(&self) -> Option<LogId> {
        self.shared.facts().last
    }
}

impl RaftLogReader<Types> for LogReader {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let from = range.start_bound().cloned();
        let to = range.end_bound().cloned();
        let records = self.shared.read(from, to)?;
        let entries = records.iter().map(|(index, record)| decode_entry(*index, record));
        entries.collect::<Result<_, _>>().map_err(io::Error::other)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.shared.facts().vote)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let end = end.min(start.saturating_add(READ_ENTRIES));
        let records = self.shared.read(Bound::Included(start), Bound::Excluded(end))?;
        let mut entries = Vec::with_capacity(records.len());
        let mut bytes = 0;
        for (index, record) in &records {
            bytes += record.len();
            if bytes > READ_BYTES && !entries.is_empty() {
                break;
            }
            entries.push(decode_entry(*index, record).map_err(io::Error::other)?);
        }
        Ok(entries)
    }
}

pub struct LogStore {
    shared: Arc<Shared>,
    queue: Queue,
}

impl LogStore {
    pub(super) fn new(shared: Arc<Shared>, queue: Queue) -> Self {
        Self { shared, queue }
    }

    pub fn reader(&self) -> LogReader {
        LogReader { shared: Arc::clone(&self.shared) }
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = LogReader;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let facts = self.shared.facts();
        Ok(LogState { last_purged_log_id: facts.purged, last_log_id: facts.last })
    }

    async fn get_log_reader(&mut self) -> LogReader {
        self.reader()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = *vote;
        self.queue.submit(|done| Job::Vote(vote, done)).await?;
        self.shared.facts().vote = Some(vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // The next transaction writes it to disk. If an older value is on disk, this node learns again after a restart
        // that later entries are committed.
        self.shared.facts().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let facts = self.shared.facts();
        Ok(facts.committed.min(facts.last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.shared.check_usable()?;
        let mut records: Vec<(u64, Record)> = Vec::new();
        let mut last = None;
        for entry in entries {
            let index = entry.log_id.index;
            let record = encode_record(&log_key(index), &EntryForm::from(&entry));
            records.push((index, record?.into()));
            last = Some(entry.log_id);
        }
        if let Some(last) = last {
            self.shared.tail().extend(records.iter().cloned());
            self.shared.facts().last = Some(last);
        }
        self.queue.push(Job::Append(records, callback))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let Facts { last: present, purged, .. } = *self.shared.facts();
        let last = last.min(present).max(purged);
        let index = last.map(|id| id.index);
        self.shared.tail().retain(|entry, _| Some(*entry) <= index);
        self.queue.submit(|done| Job::Truncate(index, done)).await?;
        self.shared.facts().last = last;
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.shared.tail().retain(|entry, _| *entry > upto.index);
        self.queue.submit(|done| Job::Purge(upto, done)).await?;
        let mut facts = self.shared.facts();
        facts.purged = facts.purged.max(Some(upto));
        facts.last = facts.last.max(Some(upto));
        Ok(())
    }
}
