//! Simulated power failures: at random moments, a copy of the store is reduced to what the disk can contain, and
//! opened.
//!
//! Synced data survives. Of later writes, any set of pages or sectors can survive, or only the first ones, and the file
//! can have its old or its new length. `HOWDAH_TEST_POWER_CUTS` sets the number of power failures.

// tier: gate

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use openraft::RaftLogReader;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::TypeConfigExt;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};
use redb::{BackendError, StorageBackend};

use super::files::Files;
use super::open::{Opened, open_with};
use super::tests::{append, entries, entry, id, vote};
use crate::types::{SnapshotMeta, Types};

const CUTS: usize = 300;

#[derive(Clone, Debug, Default)]
struct Contents {
    now: Vec<u8>,
    synced: Vec<u8>,
    /// The writes since the last sync. A change of the length is a write without data.
    pending: Vec<(usize, Vec<u8>)>,
}

impl Contents {
    fn after_power_cut(&self, rng: &mut StdRng) -> Self {
        let mut disk = self.synced.clone();
        let unit = if rng.random_ratio(1, 4) { 512 } else { 4096 };
        let in_order = rng.random_ratio(1, 4);
        let first = rng.random_range(0..=self.pending.len());
        for (at, (offset, data)) in self.pending.iter().enumerate() {
            for (part, bytes) in data.chunks(unit).enumerate() {
                if if in_order { at < first } else { rng.random() } {
                    write(&mut disk, offset + part * unit, bytes);
                }
            }
        }
        let len = if rng.random() { self.synced.len() } else { self.now.len() };
        disk.resize(len, 0);
        Self { now: disk.clone(), synced: disk, pending: Vec::new() }
    }
}

fn write(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    let end = offset + bytes.len();
    if file.len() < end {
        file.resize(end, 0);
    }
    file[offset..end].copy_from_slice(bytes);
}

#[derive(Debug)]
struct State {
    files: BTreeMap<String, Contents>,
    rng: StdRng,
    /// Number of changes since the last operation of the store began.
    changes: u32,
    /// The change at which the power fails.
    cut_at: Option<u32>,
    /// What the disk contains after the power failure.
    cut: Option<BTreeMap<String, Contents>>,
}

/// A disk with the files of one store, by name.
#[derive(Clone, Debug)]
struct Disk(Arc<Mutex<State>>);

#[derive(Debug)]
struct File {
    disk: Disk,
    name: String,
}

impl Disk {
    fn new(files: BTreeMap<String, Contents>, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed);
        Self(Arc::new(Mutex::new(State { files, rng, changes: 0, cut_at: None, cut: None })))
    }
}

impl Files for Disk {
    type File = File;

    fn open(&self, path: &Path, _create: bool) -> io::Result<File> {
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        self.0.lock().unwrap().files.entry(name.clone()).or_default();
        Ok(File { disk: self.clone(), name })
    }
}

impl File {
    fn change<T>(&self, change: impl FnOnce(&mut Contents) -> T) -> T {
        let mut state = self.disk.0.lock().unwrap();
        let state = &mut *state;
        let result = change(state.files.get_mut(&self.name).unwrap());
        state.changes += 1;
        if state.cut_at.take_if(|at| *at <= state.changes).is_some() {
            let files = state.files.iter();
            let rng = &mut state.rng;
            let after = files.map(|(name, file)| (name.clone(), file.after_power_cut(rng)));
            state.cut = Some(after.collect());
        }
        result
    }
}

impl StorageBackend for File {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.disk.0.lock().unwrap().files[&self.name].now.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.disk.0.lock().unwrap();
        let file = &state.files[&self.name].now;
        let bytes = file.get(offset as usize..offset as usize + out.len());
        out.copy_from_slice(bytes.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.change(|file| {
            file.now.resize(len as usize, 0);
            file.pending.push((len as usize, Vec::new()));
        });
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        // The power can fail before the sync has an effect.
        self.change(|_| ());
        self.change(|file| {
            file.synced.clone_from(&file.now);
            file.pending.clear();
        });
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.change(|file| {
            write(&mut file.now, offset as usize, data);
            file.pending.push((offset as usize, data.to_vec()));
        });
        Ok(())
    }
}

/// What the store has acknowledged.
#[derive(Clone, Debug, Default, PartialEq)]
struct Acknowledged {
    /// Term of each log entry, by index.
    log: BTreeMap<u64, u64>,
    vote: u64,
}

async fn read(opened: &mut Opened) -> Acknowledged {
    let found = entries(&mut opened.log, ..).await;
    let vote = opened.log.get_log_reader().await.read_vote().await.unwrap();
    Acknowledged {
        log: found.iter().map(|entry| (entry.log_id.index, entry.log_id.leader_id.term)).collect(),
        vote: vote.map_or(0, |vote| vote.leader_id.term),
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Operation {
    Append,
    CatchUp,
    Purge,
    Vote,
    Truncate,
}

struct Workload {
    opened: Opened,
    disk: Disk,
    dir: tempfile::TempDir,
    rng: StdRng,
    state: Acknowledged,
    /// How many changes each operation made the last time.
    changes: BTreeMap<Operation, u32>,
}

impl Workload {
    fn new(seed: u64) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::new(BTreeMap::new(), seed);
        let opened = open_with(&disk, dir.path(), "demo", "n1").unwrap();
        let rng = StdRng::seed_from_u64(seed + 1);
        Self { opened, disk, dir, rng, state: Acknowledged::default(), changes: BTreeMap::new() }
    }

    fn next_index(&self) -> u64 {
        self.state.log.last_key_value().map_or(0, |(last, _)| last + 1)
    }

    /// Appends entries, as a follower does that catches up: it does not wait for each message.
    async fn append(&mut self, messages: u64, per_message: u64) {
        let first = self.next_index();
        let term = self.state.vote;
        let mut flushed = Vec::new();
        for message in 0..messages {
            let from = first + message * per_message;
            let (tx, rx) = Types::oneshot();
            let entries: Vec<_> = (from..from + per_message).map(|at| entry(term, at)).collect();
            self.opened.log.append(entries, IOFlushed::signal(tx)).await.unwrap();
            flushed.push(rx);
        }
        for rx in flushed {
            rx.await.unwrap().unwrap();
        }
        self.state.log.extend((first..first + messages * per_message).map(|at| (at, term)));
    }

    /// Votes in the next term, in which later entries are written.
    async fn elect(&mut self) {
        self.state.vote += 1;
        self.opened.log.save_vote(&vote(self.state.vote)).await.unwrap();
    }

    /// Deletes the last entries, as when a new leader replaces them.
    async fn truncate(&mut self) {
        let removed = self.rng.random_range(1..4);
        let Some((last, term)) = self.state.log.iter().rev().nth(removed) else { return };
        let last = *last;
        let term = *term;
        self.opened.log.truncate_after(Some(id(term, last))).await.unwrap();
        self.state.log.retain(|index, _| *index <= last);
    }

    /// Deletes all entries except the last ones, as after a snapshot.
    async fn purge(&mut self) {
        let Some((upto, term)) = self.state.log.iter().rev().nth(100) else { return };
        let upto = id(*term, *upto);
        let meta = SnapshotMeta { last_log_id: Some(upto), ..SnapshotMeta::default() };
        self.opened.machine.install_snapshot(&meta, b"{}".to_vec()).await.unwrap();
        self.opened.log.purge(upto).await.unwrap();
        self.state.log.retain(|index, _| *index > upto.index);
    }

    /// Runs a random operation, and checks a copy of the disk whose power failed during the operation. Returns `None`
    /// if the operation ended before the power failure.
    async fn step(&mut self) -> Option<Operation> {
        let before = self.state.clone();
        let operation = match self.rng.random_range(0..10) {
            0 | 1 => Operation::CatchUp,
            2 | 3 => Operation::Purge,
            4 => Operation::Vote,
            5 => Operation::Truncate,
            _ => Operation::Append,
        };
        let expected = self.changes.get(&operation).copied().unwrap_or(1).max(1);
        let cut_at = Some(self.rng.random_range(1..=expected));
        {
            let mut disk = self.disk.0.lock().unwrap();
            (disk.changes, disk.cut_at) = (0, cut_at);
        }
        match operation {
            Operation::Append => {
                let count = self.rng.random_range(1..4);
                self.append(1, count).await;
            }
            Operation::CatchUp => self.append(20, 64).await,
            Operation::Purge => self.purge().await,
            Operation::Vote => self.elect().await,
            Operation::Truncate => self.truncate().await,
        }
        let files = {
            let mut disk = self.disk.0.lock().unwrap();
            self.changes.insert(operation, disk.changes);
            disk.cut.take()
        };
        check(self.dir.path(), files?, &before, &self.state).await;
        Some(operation)
    }
}

/// Opens the store after a power failure. It must contain everything that was acknowledged `before` the operation that
/// was interrupted, except for what the operation has deleted, and accept new entries.
async fn check(
    live: &Path,
    files: BTreeMap<String, Contents>,
    before: &Acknowledged,
    after: &Acknowledged,
) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("db-redb")).unwrap();
    for item in fs::read_dir(live).unwrap().map(Result::unwrap) {
        if item.file_name().to_str().unwrap().starts_with("snap-") {
            fs::copy(item.path(), dir.path().join(item.file_name())).unwrap();
        }
    }
    let disk = Disk::new(files, 0);
    let open = || open_with(&disk, dir.path(), "demo", "n1");
    let mut opened = open().unwrap_or_else(|error| panic!("the store was rejected: {error}"));
    let found = read(&mut opened).await;
    for (index, term) in &before.log {
        let is_kept = after.log.get(index) == Some(term);
        assert!(!is_kept || found.log.get(index) == Some(term), "entry {index} is missing");
    }
    for (index, term) in &found.log {
        let is_known = [before, after].iter().any(|state| state.log.get(index) == Some(term));
        assert!(is_known, "entry {index} of term {term} was never written, or had been replaced");
    }
    assert!(found.vote == before.vote || found.vote == after.vote, "vote {}", found.vote);

    let next = opened.log.get_log_state().await.unwrap().last_log_id.map_or(0, |id| id.index + 1);
    append(&mut opened.log, vec![entry(after.vote + 1, next)]).await;
    opened.handle.close().await.unwrap();
    drop(opened);
    let mut expected = found;
    expected.log.insert(next, after.vote + 1);
    assert_eq!(read(&mut open().unwrap()).await, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_data_survives_a_power_failure_at_any_moment() {
    let wanted = std::env::var("HOWDAH_TEST_POWER_CUTS").ok();
    let wanted = wanted.map_or(CUTS, |text| text.parse().unwrap());
    let mut cuts = BTreeMap::new();
    let mut seed = 0;
    while cuts.values().sum::<usize>() < wanted {
        let mut workload = Workload::new(seed);
        for _ in 0..100 {
            if let Some(operation) = workload.step().await {
                *cuts.entry(operation).or_default() += 1;
            }
        }
        workload.opened.handle.close().await.unwrap();
        seed += 1;
    }
    println!("{cuts:?}");
    let large = cuts[&Operation::CatchUp] + cuts[&Operation::Purge];
    assert!(large * 3 >= wanted, "too few power failures during large operations: {cuts:?}");
}
