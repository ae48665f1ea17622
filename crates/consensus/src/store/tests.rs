//! Tests of the complete store: openraft's test suite, restarts, killed processes, and damaged files.

use std::fs;
use std::io::{self, BufRead, BufReader};
use std::ops::RangeBounds;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command as Process, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use howdah_core::cluster::command::Renew;
use howdah_core::options::raft::SOCKET;
use howdah_core::{Command, Epoch, Incarnation, Lsn, Nonce};
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::vote::leader_id_adv::LeaderId;
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use super::files::Files;
use super::log::LogStore;
use super::open::{Opened, open_with};
use super::{OpenError, StateMachine, open};
use crate::types::{Entry, LogId, Logged, Types, Vote};

pub(super) fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: LeaderId { term, node_id: 1 }, index }
}

fn renewal(number: u64) -> Command {
    Command::from(Renew {
        epoch: Epoch(1),
        incarnation: Incarnation(7),
        nonce: Nonce(number),
        ttl_ms: 5000,
        wal_lsn: Lsn(number * 8192),
        paused: false,
        seen: 0,
        acknowledged: None,
        support: None,
        grace: None,
        at: None,
    })
}

pub(super) fn entry(term: u64, index: u64) -> Entry {
    let payload = EntryPayload::Normal(Logged::new(&renewal(index)).unwrap());
    Entry { log_id: id(term, index), payload }
}

pub(super) fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, node_id: 1 }, committed: true }
}

pub(super) async fn append(log: &mut LogStore, entries: Vec<Entry>) {
    let (tx, rx) = Types::oneshot();
    log.append(entries, IOFlushed::signal(tx)).await.unwrap();
    rx.await.unwrap().unwrap();
}

pub(super) async fn entries(
    log: &mut LogStore,
    range: impl RangeBounds<u64> + Clone + std::fmt::Debug + Send,
) -> Vec<Entry> {
    log.get_log_reader().await.try_get_log_entries(range).await.unwrap()
}

/// Opens the store in `dir`, or creates it.
fn open_store(dir: &Path) -> Result<Opened, OpenError> {
    open(dir, "demo", "n1")
}

async fn close(opened: Opened) {
    opened.handle.close().await.unwrap();
}

struct NewStore;

impl StoreBuilder<Types, LogStore, StateMachine, tempfile::TempDir> for NewStore {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let Opened { log, machine, .. } = open_store(dir.path()).unwrap();
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn openraft_suite() {
    Suite::test_all(NewStore).await.unwrap();
}

#[tokio::test]
async fn vote_log_and_identity_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    let identity = opened.identity.clone();
    opened.log.save_vote(&vote(3)).await.unwrap();
    append(&mut opened.log, (0..10).map(|index| entry(3, index)).collect()).await;
    opened.log.truncate_after(Some(id(3, 6))).await.unwrap();
    append(&mut opened.log, vec![entry(4, 7)]).await;
    opened.log.save_committed(Some(id(3, 5))).await.unwrap();
    close(opened).await;

    let mut opened = open_store(dir.path()).unwrap();
    assert_eq!(opened.identity, identity);
    assert_eq!(opened.log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(3)));
    assert_eq!(opened.log.read_committed().await.unwrap(), Some(id(3, 5)));
    let state = opened.log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (None, Some(id(4, 7))));
    assert_eq!(entries(&mut opened.log, 5..).await, [entry(3, 5), entry(3, 6), entry(4, 7)]);
}

#[tokio::test]
async fn a_purged_log_is_rejected_without_the_snapshot_that_covers_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    let all: Vec<Entry> = (0..20).map(|index| entry(1, index)).collect();
    append(&mut opened.log, all.clone()).await;
    let stream = futures::stream::iter(all.into_iter().take(16).map(|entry| Ok((entry, None))));
    opened.machine.apply(stream).await.unwrap();
    opened.machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
    opened.log.purge(id(1, 12)).await.unwrap();
    close(opened).await;

    let mut opened = open_store(dir.path()).unwrap();
    let state = opened.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(id(1, 12)));
    assert_eq!(state.last_log_id, Some(id(1, 19)));
    assert_eq!(opened.machine.applied_state().await.unwrap().0, Some(id(1, 15)));
    close(opened).await;

    for item in fs::read_dir(dir.path()).unwrap() {
        let path = item.unwrap().path();
        if path.file_name().unwrap().to_str().unwrap().starts_with("snap-") {
            fs::remove_file(path).unwrap();
        }
    }
    assert!(matches!(open_store(dir.path()), Err(OpenError::Corrupt { .. })));
}

#[tokio::test]
async fn an_unknown_command_stops_the_state_machine() {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    let unknown = Logged::from_json(br#"{"FromTheFuture":{}}"#.to_vec());
    let entry = Entry { log_id: id(1, 3), payload: EntryPayload::Normal(unknown) };
    let error = opened.machine.apply(futures::stream::iter([Ok((entry, None))])).await.unwrap_err();
    assert!(error.to_string().contains("log entry 3 contains a command"), "{error}");
    assert_eq!(
        opened.machine.applied_state().await.unwrap().0,
        None,
        "the unknown command was applied"
    );
}

#[tokio::test]
async fn a_store_belongs_to_one_cluster_one_member_and_one_process() {
    let dir = tempfile::tempdir().unwrap();
    let opened = open_store(dir.path()).unwrap();
    assert!(matches!(open_store(dir.path()), Err(OpenError::Locked { .. })));
    // The database remains open until all its readers are dropped.
    opened.handle.close().await.unwrap();
    assert!(matches!(open_store(dir.path()), Err(OpenError::Locked { .. })));
    drop(opened);
    let foreign = open(dir.path(), "other", "n1");
    assert!(matches!(foreign, Err(OpenError::ForeignScope { found, .. }) if found == "demo"));
    let foreign = open(dir.path(), "demo", "n2");
    assert!(matches!(foreign, Err(OpenError::ForeignMember { found, .. }) if found == "n1"));
    fs::create_dir(dir.path().join("lost+found")).unwrap();
    // The socket of a killed agent can still exist.
    std::os::unix::net::UnixListener::bind(dir.path().join(SOCKET)).unwrap();
    close(open_store(dir.path()).unwrap()).await;
    fs::write(dir.path().join("postgresql.conf"), "").unwrap();
    assert!(matches!(open_store(dir.path()), Err(OpenError::ForeignFormat { .. })));
}

#[tokio::test]
async fn an_interrupted_creation_starts_again() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("creating"), "").unwrap();
    fs::create_dir(dir.path().join("db-redb")).unwrap();
    fs::write(dir.path().join("db-redb/db"), "half").unwrap();
    close(open_store(dir.path()).unwrap()).await;
    assert!(!dir.path().join("creating").exists());
    close(open_store(dir.path()).unwrap()).await;
}

/// A file whose syncs fail while `broken` is set. It counts the failures.
#[derive(Debug)]
struct FailingFile {
    file: FileBackend,
    disk: FailingDisk,
}

#[derive(Clone, Debug, Default)]
struct FailingDisk {
    broken: Arc<AtomicBool>,
    failures: Arc<AtomicU32>,
}

impl Files for FailingDisk {
    type File = FailingFile;
    fn open(&self, path: &Path, create: bool) -> io::Result<FailingFile> {
        let mut options = fs::OpenOptions::new();
        let file = options.read(true).write(true).create(create).truncate(false).open(path)?;
        Ok(FailingFile { file: FileBackend::new(file), disk: self.clone() })
    }
}

impl StorageBackend for FailingFile {
    fn len(&self) -> Result<u64, BackendError> {
        self.file.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.file.read(offset, out)
    }
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        self.file.set_len(len)
    }
    fn sync_data(&self) -> Result<(), BackendError> {
        if self.disk.broken.load(Ordering::SeqCst) {
            self.disk.failures.fetch_add(1, Ordering::SeqCst);
            return Err(io::Error::from_raw_os_error(5).into());
        }
        self.file.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.file.write(offset, data)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_sync_is_reported_and_never_repeated() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), FailingDisk::default());
    let mut opened = open_with(&disk, dir.path(), "demo", "n1").unwrap();
    append(&mut opened.log, vec![entry(1, 0)]).await;
    disk.broken.store(true, Ordering::SeqCst);
    assert!(opened.log.save_vote(&vote(1)).await.is_err());
    let failed = opened.handle.failed();
    assert!(failed.borrow().as_ref().is_some_and(|why| why.contains("can no longer be written")));
    // The store remains unusable when the disk works again, because it is unknown which data was lost.
    disk.broken.store(false, Ordering::SeqCst);
    assert!(opened.log.save_vote(&vote(2)).await.is_err());
    let (tx, _rx) = Types::oneshot();
    assert!(opened.log.append(vec![entry(1, 1)], IOFlushed::signal(tx)).await.is_err());
    assert!(opened.handle.close().await.is_err());
    drop(opened);
    assert_eq!(disk.failures.load(Ordering::SeqCst), 1);

    let mut opened = open_store(dir.path()).unwrap();
    assert_eq!(entries(&mut opened.log, ..).await, [entry(1, 0)]);
    assert_ne!(opened.log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(2)));
}

fn fixtures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/v1")
}

/// Checks the contents of the fixture: 30 entries, a snapshot up to entry 20, and a log without the entries up to 10.
async fn check_fixture(opened: &mut Opened) {
    assert_eq!(opened.log.get_log_reader().await.read_vote().await.unwrap(), Some(vote(5)));
    assert_eq!(opened.log.read_committed().await.unwrap(), Some(id(5, 25)));
    let state = opened.log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(id(5, 10)));
    let kept = entries(&mut opened.log, ..).await;
    assert_eq!(kept, (11..30).map(|index| entry(5, index)).collect::<Vec<_>>());
    assert_eq!(kept[3].payload, EntryPayload::Normal(Logged::new(&renewal(14)).unwrap()));
    assert_eq!(opened.machine.applied().borrow().state.cluster_id.0, 0xC1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_of_format_1_is_converted() {
    let dir = tempfile::tempdir().unwrap();
    copy_tree(&fixtures().join("raft-store"), dir.path());
    // An interrupted conversion.
    fs::create_dir(dir.path().join("db-redb")).unwrap();
    fs::write(dir.path().join("db-redb/db"), "half").unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    check_fixture(&mut opened).await;
    let identity = opened.identity.clone();
    close(opened).await;
    assert!(!dir.path().join("db-1").exists());
    // Power failed before the old database was removed, and one slot of the mark has the old format.
    copy_tree(&fixtures().join("raft-store/db-1"), &dir.path().join("db-1"));
    let old = fs::read(fixtures().join("raft-store/hwm")).unwrap();
    let mark = fs::OpenOptions::new().write(true).open(dir.path().join("hwm")).unwrap();
    mark.write_all_at(&old[..512], 0).unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    check_fixture(&mut opened).await;
    assert_eq!(opened.identity, identity);
    close(opened).await;
    assert!(!dir.path().join("db-1").exists());
}

#[test]
fn snapshots_of_format_1_can_be_read() {
    let snapshot = super::snapshot::read_newest(&fixtures().join("snapshot")).unwrap().unwrap();
    assert_eq!(snapshot.meta.last_log_id, Some(id(5, 20)));
    let state: howdah_core::ClusterState = serde_json::from_slice(&snapshot.snapshot).unwrap();
    assert_eq!((state.cluster_id.0, state.scope.as_str()), (0xC1, "demo"));
}

fn copy_tree(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy_tree(&item.path(), &target);
        } else {
            fs::copy(item.path(), &target).unwrap();
        }
    }
}

const ENTRIES: u64 = 400;

/// A closed store with a vote and `ENTRIES` entries. Tests damage copies of it.
async fn intact_store() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = open_store(dir.path()).unwrap();
    for index in 0..ENTRIES {
        append(&mut opened.log, vec![entry(2, index)]).await;
    }
    opened.log.save_vote(&vote(2)).await.unwrap();
    close(opened).await;
    dir
}

/// Checks that a store is either complete, or permanently rejected as damaged. Returns whether it was rejected.
async fn check_damaged_store(dir: &Path, what: &str) -> bool {
    match open_store(dir) {
        Ok(mut opened) => {
            let found = entries(&mut opened.log, ..).await;
            let expected: Vec<Entry> = (0..ENTRIES).map(|index| entry(2, index)).collect();
            assert!(
                found == expected,
                "{what}: the store was accepted with {} entries",
                found.len()
            );
            let kept = opened.log.get_log_reader().await.read_vote().await.unwrap();
            assert_eq!(kept, Some(vote(2)), "{what}");
            close(opened).await;
            false
        }
        Err(error) => {
            assert!(error.is_damage(), "{what}: {error}");
            assert!(error.to_string().contains("move it away"), "{what}: {error}");
            let again =
                open_store(dir).err().expect("the damaged store was accepted the second time");
            assert!(again.is_damage(), "{what}: {again}");
            true
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_a_flipped_bit_is_complete_or_rejected() {
    let intact = intact_store().await;
    let mut rejected = 0;
    for round in 0..24u64 {
        let copy = tempfile::tempdir().unwrap();
        copy_tree(intact.path(), copy.path());
        let path = copy.path().join("db-redb/db");
        let file = fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
        let len = file.metadata().unwrap().len();
        // In this part of the file, the bit probably belongs to a record.
        let at = StdRng::seed_from_u64(round).random_range(0..len.min(160 * 1024));
        let mut byte = [0];
        file.read_exact_at(&mut byte, at).unwrap();
        byte[0] ^= 1 << (round % 8);
        file.write_all_at(&byte, at).unwrap();
        drop(file);
        rejected += u32::from(check_damaged_store(copy.path(), &format!("bit at {at}")).await);
    }
    assert!(rejected > 0, "none of 24 flipped bits was detected");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_without_its_last_transaction_is_rejected() {
    let intact = intact_store().await;
    // An old copy of the database with a newer high-water mark is the same as one that has lost its last transaction.
    let older = tempfile::tempdir().unwrap();
    copy_tree(intact.path(), older.path());
    let mut opened = open_store(intact.path()).unwrap();
    append(&mut opened.log, vec![entry(2, ENTRIES)]).await;
    close(opened).await;
    let log_lost = tempfile::tempdir().unwrap();
    copy_tree(older.path(), log_lost.path());
    fs::copy(intact.path().join("hwm"), log_lost.path().join("hwm")).unwrap();
    let error = open_store(log_lost.path()).err().expect("a log without its end was accepted");
    assert!(matches!(error, OpenError::TailMissing { what: "transaction", .. }), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn recent_transactions_survive_a_crash_and_their_loss_is_noticed() {
    let running = tempfile::tempdir().unwrap();
    let mut opened = open_store(running.path()).unwrap();
    for index in 0..ENTRIES {
        append(&mut opened.log, vec![entry(2, index)]).await;
    }
    opened.log.save_vote(&vote(2)).await.unwrap();
    // The pages 4 to 17 are in use, and the others are outdated.
    for (damaged_page, is_rejected) in
        [(None, false), (Some(3), false), (Some(4), true), (Some(17), true)]
    {
        let copy = tempfile::tempdir().unwrap();
        copy_tree(running.path(), copy.path());
        let file = fs::OpenOptions::new().write(true).open(copy.path().join("db-redb/recent"));
        if let Some(page) = damaged_page {
            file.unwrap().write_all_at(b"damage", page * 4096 + 4).unwrap();
        }
        for _ in 0..2 {
            let what = format!("page {damaged_page:?}");
            assert_eq!(check_damaged_store(copy.path(), &what).await, is_rejected, "{what}");
        }
    }
    close(opened).await;
    fs::remove_file(running.path().join("db-redb/recent")).unwrap();
    assert!(!check_damaged_store(running.path(), "a closed store").await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_store_with_missing_or_truncated_files_is_complete_or_rejected() {
    let intact = intact_store().await;
    for (name, cut) in
        [("hwm", None), ("hwm", Some(0)), ("db-redb/db", None), ("db-redb/db", Some(0))]
    {
        let copy = tempfile::tempdir().unwrap();
        copy_tree(intact.path(), copy.path());
        let path = copy.path().join(name);
        match cut {
            None => fs::remove_file(&path).unwrap(),
            Some(len) => {
                fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(len).unwrap();
            }
        }
        assert!(check_damaged_store(copy.path(), &format!("{name} {cut:?}")).await);
    }
    for keep in [0.2, 0.5, 0.9] {
        let copy = tempfile::tempdir().unwrap();
        copy_tree(intact.path(), copy.path());
        let file = fs::OpenOptions::new().write(true).open(copy.path().join("db-redb/db")).unwrap();
        let len = file.metadata().unwrap().len();
        file.set_len((len as f64 * keep) as u64).unwrap();
        check_damaged_store(copy.path(), &format!("truncated to {keep} of its size")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn after_an_error_of_the_operating_system_the_store_can_be_opened_again() {
    let intact = intact_store().await;
    // A store may contain a file with this name, which is not read as a snapshot.
    let (path, away) = (intact.path().join("db-redb/db"), intact.path().join("snap-away"));
    fs::rename(&path, &away).unwrap();
    // Fails with EISDIR.
    fs::create_dir(&path).unwrap();
    let error = open_store(intact.path()).err().unwrap();
    assert!(matches!(error, OpenError::Io { .. }), "{error}");
    fs::remove_dir(&path).unwrap();
    fs::rename(&away, &path).unwrap();
    close(open_store(intact.path()).unwrap()).await;
}

const WRITER_DIR: &str = "HOWDAH_TEST_STORE_WRITER";

/// Runs in the child process: writes until it is killed, and prints what was acknowledged. Each message begins with a
/// line break, because the test harness prints text that does not end with one.
async fn write_until_killed(dir: &Path) -> ! {
    let mut opened = open_store(dir).unwrap();
    let last = opened.log.get_log_state().await.unwrap().last_log_id;
    let mut next = last.map_or(0, |id| id.index + 1);
    loop {
        append(&mut opened.log, vec![entry(next, next)]).await;
        if next.is_multiple_of(50) && next > 0 {
            opened.log.truncate_after(Some(id(next - 1, next - 1))).await.unwrap();
            append(&mut opened.log, vec![entry(next, next)]).await;
        }
        println!("\nacked {next}");
        if next.is_multiple_of(7) {
            opened.log.save_vote(&vote(next)).await.unwrap();
            println!("\nvoted {next}");
        }
        next += 1;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_data_survives_a_kill() {
    if let Ok(dir) = std::env::var(WRITER_DIR) {
        write_until_killed(Path::new(&dir)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let (mut acked, mut voted) = (None, None);
    for round in 0..20 {
        let mut child = Process::new(std::env::current_exe().unwrap())
            .args(["--exact", "store::tests::acknowledged_data_survives_a_kill", "--nocapture"])
            .env(WRITER_DIR, dir.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let mut deadline = None;
        for line in lines {
            let line = line.unwrap_or_default();
            let number = |prefix| line.strip_prefix(prefix).and_then(|n| n.parse::<u64>().ok());
            acked = number("acked ").or(acked);
            voted = number("voted ").or(voted);
            // The child is killed some milliseconds after its first acknowledgement.
            if number("acked ").is_some() && deadline.is_none() {
                let delay = Duration::from_millis(StdRng::seed_from_u64(round).random_range(1..80));
                deadline = Some(Instant::now() + delay);
            }
            if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                child.kill().unwrap();
                deadline = None;
            }
        }
        child.wait().unwrap();
        let mut opened =
            open_store(dir.path()).unwrap_or_else(|error| panic!("round {round}: {error}"));
        let last = opened.log.get_log_state().await.unwrap().last_log_id.map(|id| id.index);
        assert!(
            last >= acked,
            "round {round}: acknowledged up to {acked:?}, but the log ends at {last:?}"
        );
        let kept = opened.log.get_log_reader().await.read_vote().await.unwrap();
        assert!(
            kept.map(|vote| vote.leader_id.term) >= voted,
            "round {round}: acknowledged vote {voted:?}, but the store has {kept:?}"
        );
        let all = entries(&mut opened.log, ..).await;
        assert!(all.iter().enumerate().all(|(at, entry)| entry.log_id.index == at as u64));
        close(opened).await;
    }
    assert!(
        acked.is_some_and(|acked| acked > 50),
        "the child processes wrote too little: {acked:?}"
    );
}
