//! The thread that makes data durable. It takes jobs from a queue, and writes many of them in one transaction.
//!
//! After the transaction, the high-water mark is raised, and only then the jobs are acknowledged, in their order.
//! After the first error, nothing is tried again: all later jobs fail, and `Shared::failed` contains the error.

use std::fs::File;
use std::io;
use std::iter;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

use super::check::{PROGRESS, Progress};
use super::checksum::encode_record;
use super::database::{self, Change, Record};
use super::hwm::MarkFile;
use super::log::Shared;
use super::recent::RecentFile;
use crate::types::{LogId, Types, Vote};

/// Maximum number of jobs in one transaction.
const BATCH_JOBS: usize = 256;

type Done = oneshot::Sender<io::Result<()>>;

pub(super) enum Job {
    /// Write log entries. `Shared::tail` contains them until they are in the database.
    Append(Vec<(u64, Record)>, IOFlushed<Types>),
    Vote(Vote, Done),
    /// Write an encoded record with this name.
    Put(&'static str, Vec<u8>, Done),
    /// Delete all log entries after this index.
    Truncate(Option<u64>, Done),
    /// Delete all log entries up to this one.
    Purge(LogId, Done),
    /// Make everything durable, and end the thread.
    Close(Done),
}

#[derive(Clone)]
pub(super) struct Queue {
    jobs: Sender<Job>,
}

impl Queue {
    pub fn push(&self, job: Job) -> io::Result<()> {
        self.jobs.send(job).map_err(|_| io::Error::other("the Raft store is closed"))
    }

    /// Pushes a job, and waits until it is done.
    pub async fn submit(&self, job: impl FnOnce(Done) -> Job) -> io::Result<()> {
        let (done, result) = oneshot::channel();
        self.push(job(done))?;
        result.await.map_err(|_| io::Error::other("the Raft store is closed"))?
    }
}

pub(super) fn start(
    shared: Arc<Shared>,
    progress: Progress,
    (mark, recent): (MarkFile, RecentFile),
    lock: File,
) -> io::Result<Queue> {
    let (jobs, inbox) = channel();

    let writer = Writer {
        shared,
        stored: progress.transaction,
        progress,
        mark,
        recent,

        recent_entries: Vec::new(),
        _lock: lock,
    };
    std::thread::Builder::new().name("raft-store".into()).spawn(move || {
        if let Some((done, result)) = writer.run(&inbox) {
            // `run` has dropped the writer, so the lock of the store is released before the receiver continues.
            Ack::Done(done).send(result);
        }
    })?;
    Ok(Queue { jobs })
}

struct Writer {
    shared: Arc<Shared>,
    /// As of the last transaction.
    progress: Progress,
    /// The number of the last transaction in the database.
    stored: u64,
    mark: MarkFile,
    recent: RecentFile,

    /// The entries of the transactions after `stored`.
    recent_entries: Vec<(u64, Record)>,
    _lock: File,
}

/// Jobs that are written in one transaction.
struct Batch {
    changes: Vec<Change>,
    progress: Progress,
    acks: Vec<Ack>,
    close: Option<Done>,
}

enum Ack {
    Flush(IOFlushed<Types>),
    Done(Done),
}

impl Ack {
    fn send(self, result: io::Result<()>) {
        match self {
            Ack::Flush(callback) => callback.io_completed(result),
            // This fails if the receiver no longer waits.
            Ack::Done(done) => drop(done.send(result)),
        }
    }
}

impl Batch {
    fn add(&mut self, job: Job) {
        let (change, ack) = match job {
            Job::Append(records, callback) => (Change::Append(records), Ack::Flush(callback)),
            Job::Put(name, record, done) => (Change::Put(name, record), Ack::Done(done)),
            Job::Truncate(last, done) => (Change::Truncate(last), Ack::Done(done)),
            Job::Purge(upto, done) => {
                self.progress.purged = self.progress.purged.max(Some(upto));
                (Change::Purge(upto.index), Ack::Done(done))
            }
            Job::Vote(vote, done) => {
                self.progress.vote = Some(vote);
                return self.acks.push(Ack::Done(done));
            }
            Job::Close(done) => {
                self.close = Some(done);
                return;
            }
        };
        self.changes.push(change);
        self.acks.push(ack);
    }
}

impl Writer {
    /// Runs until the store is closed or the last `Queue` is dropped. Returns the result of closing, and where to send
    /// it.
    fn run(mut self, inbox: &Receiver<Job>) -> Option<(Done, io::Result<()>)> {
        while let Ok(first) = inbox.recv() {
            let progress = self.progress.clone();
            let mut batch = Batch { changes: Vec::new(), progress, acks: Vec::new(), close: None };
            for job in iter::once(first).chain(inbox.try_iter()).take(BATCH_JOBS) {
                batch.add(job);
                if batch.close.is_some() {
                    break;
                }
            }
            let result = self.write(batch.changes, batch.progress, batch.close.is_some());
            let result = result.map_err(|error| self.fail(error));
            let copy = || match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            };
            for ack in batch.acks {
                ack.send(copy());
            }
            if let Some(done) = batch.close {
                return Some((done, result));
            }
        }
        None
    }

    /// After the last transaction, the database alone contains everything.
    fn write(
        &mut self,
        changes: Vec<Change>,
        mut progress: Progress,
        is_last: bool,
    ) -> io::Result<()> {
        self.shared.check_usable()?;
        progress.transaction += 1;
        progress.committed = self.shared.facts().committed;
        let only_appends = changes.iter().all(|change| matches!(change, Change::Append(_)));
        let entries = appended(&changes);
        let may_be_recent = only_appends && !is_last && database::is_synced();
        if may_be_recent && self.recent.write(&progress, &entries, self.stored)? {
            self.recent_entries.extend(entries);
        } else {
            self.commit(changes, &progress)?;
        }
        self.mark.raise(progress.transaction, progress.transaction > self.stored)?;
        self.progress = progress;
        Ok(())
    }

    /// Writes the recent entries and these changes to the database.
    fn commit(&mut self, mut changes: Vec<Change>, progress: &Progress) -> io::Result<()> {
        changes.insert(0, Change::Append(std::mem::take(&mut self.recent_entries)));
        let entries = appended(&changes);
        let record = encode_record(PROGRESS.as_bytes(), progress)?;
        changes.push(Change::Put(PROGRESS, record));
        self.shared.database.commit(changes)?;
        self.stored = progress.transaction;
        let mut tail = self.shared.tail();
        for (index, record) in entries {
            // Another entry can have this index now.
            if tail.get(&index).is_some_and(|present| Arc::ptr_eq(present, &record)) {
                tail.remove(&index);
            }
        }
        Ok(())
    }

    /// Marks the store as failed, and returns the error.
    fn fail(&self, error: io::Error) -> io::Error {
        self.shared.failed.send_if_modified(|failed| {
            let is_first = failed.is_none();
            if is_first {
                tracing::error!(%error, "the Raft store has failed");
                *failed = Some(format!("the Raft store can no longer be written: {error}"));
            }
            is_first
        });
        error
    }
}

fn appended(changes: &[Change]) -> Vec<(u64, Record)> {
    let records = changes.iter().filter_map(|change| match change {
        Change::Append(records) => Some(records),
        _ => None,
    });
    records.flatten().cloned().collect()
}
