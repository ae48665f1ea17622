//! Creates a store, or opens an existing one and checks it completely.
//!
//! An open store agrees with its high-water mark, its log has no gaps, and all its records were read. On a large log,
//! this can take a second. Damaged stores are rejected permanently; see `store`. A store of format 1 is converted: the
//! old database is valid until the mark names a transaction of the new one, and is then removed.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_core::cluster::plans::succession::Rival;
use howdah_core::options::raft::{ADOPT, SOCKET};
use howdah_os::files::sync_dir;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::check::{self, Checked, IDENTITY, PROGRESS, Progress, Rejection};
use super::checksum::encode_record;
use super::database::{Change, Contents, Database};
use super::files::{Files, RealFiles};
use super::hwm::{self, HighWaterMark, MarkError, MarkFile, Slot};
use super::log::{Facts, LogStore, Shared};
use super::machine::{StateError, StateMachine};
use super::recent::RecentFile;
use super::snapshot::{self, SnapshotError};
use super::successor::{self, Referral, Successor};
use super::writer::{self, Job, Queue};
use super::{OpenError, format1};
use crate::types::{LogId, Snapshot};

/// The directory of the database. Its name begins with `db-`, as in format 1, so that version 0.1.0 does not reject it
/// as an unknown file, but reads the mark and reports a newer format.
const DATABASE_DIR: &str = "db-redb";

/// The file that keeps space free for the store in `dir`. Earlier versions accept further files only beside the database.
pub fn reserve_file(dir: &Path) -> PathBuf {
    dir.join(DATABASE_DIR).join("reserve")
}

/// Makes the files in `dir` and its subdirectories durable. A store that was copied here may be only in the page
/// cache, and a snapshot is never written again.
fn sync_tree(dir: &Path) -> io::Result<()> {
    for item in fs::read_dir(dir)? {
        let item = item?;
        match item.file_type()? {
            kind if kind.is_file() => File::open(item.path())?.sync_all()?,
            kind if kind.is_dir() && item.file_name() != "lost+found" => sync_tree(&item.path())?,
            _ => {}
        }
    }
    sync_dir(dir)
}

/// Identifies this node. It is stored with the log, because a member with a new store is a new node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Name of the cluster.
    pub scope: String,
    pub member: String,
    pub node_id: u64,
    /// Random number. Among new nodes, the one with the lowest token founds the group.
    pub token: u64,
    /// Id of the Raft group; 0 if this node has not joined one.
    pub cluster_id: u64,
    /// Whether this node has decided to found that group, but has not finished.
    pub founding: bool,
    /// Set if this node has replaced another one of this member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub referral: Option<Referral>,
    /// Set if this node has stopped for another group, until an operator has chosen one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rival: Option<Rival>,
}

/// An open store. Its lock is released when the store is closed, or when all parts are dropped.
pub struct Opened {
    pub log: LogStore,
    pub machine: StateMachine,
    pub identity: Identity,
    pub handle: StoreHandle,
}

/// Access to the store without openraft: to save the identity, to detect a failure, and to close it.
#[derive(Clone)]
pub struct StoreHandle {
    queue: Queue,
    failed: watch::Receiver<Option<String>>,
}

impl StoreHandle {
    /// Makes a changed identity durable. After an error, the store can no longer be used.
    pub async fn save_identity(&self, identity: &Identity) -> io::Result<()> {
        let record = encode_identity(identity)?;
        self.queue.submit(|done| Job::Put(IDENTITY, record, done)).await
    }

    /// Makes everything durable, and ends the writer.
    pub async fn close(&self) -> io::Result<()> {
        self.queue.submit(Job::Close).await
    }

    /// Receives the reason when the store can no longer be written.
    pub fn failed(&self) -> watch::Receiver<Option<String>> {
        self.failed.clone()
    }
}

fn encode_identity(identity: &Identity) -> io::Result<Vec<u8>> {
    let json = serde_json::to_string(identity).map_err(io::Error::other)?;
    encode_record(IDENTITY.as_bytes(), &json)
}

struct Opening<'a, F> {
    dir: &'a Path,
    files: &'a F,
}

impl<F: Files> Opening<'_, F> {
    fn io(&self, source: io::Error) -> OpenError {
        OpenError::Io { dir: self.dir.to_owned(), source }
    }

    fn corrupt(&self, what: impl Into<String>) -> OpenError {
        OpenError::Corrupt { dir: self.dir.to_owned(), what: what.into() }
    }

    fn lock(&self) -> Result<File, OpenError> {
        let path = self.dir.join("lock");
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path)
            .map_err(|error| self.io(error))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(OpenError::Locked { dir: self.dir.to_owned() }),
            Err(TryLockError::Error(error)) => Err(self.io(error)),
        }
    }

    /// Names of the files in the directory, without those that are not part of the store: `lock`, the agent's socket,
    /// `lost+found`, and the copy of the identity file of PostgreSQL's data directory. Unknown files are an error.
    fn file_names(&self) -> Result<Vec<String>, OpenError> {
        let mut names = Vec::new();
        for item in fs::read_dir(self.dir).map_err(|error| self.io(error))? {
            let name = item.map_err(|error| self.io(error))?.file_name();
            let name = name.to_string_lossy().into_owned();
            if ["lock", SOCKET, "identity", "lost+found"].contains(&name.as_str())
                || successor::owns(&name)
            {
                continue;
            }
            let is_known = ["hwm", "creating", "refused", ADOPT].contains(&name.as_str())
                || name.starts_with("db-")
                || name.starts_with("snap-");
            if !is_known {
                return Err(OpenError::ForeignFormat { dir: self.dir.to_owned(), file: name });
            }
            names.push(name);
        }
        Ok(names)
    }

    /// Creates the store if there is none, or if it is to be replaced. Returns the names of its files.
    fn prepare(&self, scope: &str, member: &str) -> Result<Vec<String>, OpenError> {
        let successor = Successor::take(self.dir, &self.file_names()?);
        let successor = successor.map_err(|error| self.io(error))?;
        let names = self.file_names()?;
        if names.iter().any(|name| name == "refused") {
            let why = fs::read_to_string(self.dir.join("refused")).unwrap_or_default();
            return Err(self.corrupt(format!("it was rejected at an earlier start ({why})")));
        }
        let identity = Identity {
            scope: scope.to_owned(),
            member: member.to_owned(),
            // In gRPC messages, 0 is the value of a missing field.
            node_id: rand::random_range(1..u64::MAX),
            token: rand::random(),
            cluster_id: 0,
            founding: false,
            referral: None,
            rival: None,
        };
        let created = match successor {
            Some(successor) => {
                let identity = successor.identity(identity);
                self.create(&names, &identity)
                    .and_then(|()| successor.complete(self.dir, &identity))
            }
            None if names.is_empty() || names.iter().any(|name| name == "creating") => {
                self.create(&names, &identity)
            }
            None => return Ok(names),
        };
        created.map_err(|error| self.io(error))?;
        self.file_names()
    }

    /// Creates a store. First deletes the files `names`, which an interrupted creation has left.
    fn create(&self, names: &[String], identity: &Identity) -> io::Result<()> {
        let marker = self.dir.join("creating");
        File::create(&marker)?.sync_all()?;
        sync_dir(self.dir)?;
        self.remove(names.iter().filter(|name| *name != "creating"))?;
        let changes = vec![Change::Put(IDENTITY, encode_identity(identity)?)];
        self.create_database(changes, &Progress::default())?;
        let mark = HighWaterMark { node_id: identity.node_id, ..HighWaterMark::default() };
        MarkFile::new(self.files.open(&self.dir.join("hwm"), true)?, mark).write_both()?;
        sync_dir(self.dir)?;
        fs::remove_file(marker)?;
        sync_dir(self.dir)?;
        if let Some(parent) = self.dir.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_dir(parent)?;
        }
        Ok(())
    }

    fn remove<'a>(&self, names: impl Iterator<Item = &'a String>) -> io::Result<()> {
        for path in names.map(|name| self.dir.join(name)) {
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Creates the database with its first transaction, and makes the names of its files durable.
    fn create_database(&self, mut changes: Vec<Change>, progress: &Progress) -> io::Result<()> {
        let dir = self.dir.join(DATABASE_DIR);
        fs::create_dir_all(&dir)?;
        let record = encode_record(PROGRESS.as_bytes(), progress)?;
        changes.push(Change::Put(PROGRESS, record));
        Database::open(self.files.open(&dir.join("db"), true)?)?.commit(changes)?;
        sync_dir(&dir)?;
        sync_dir(self.dir)
    }

    /// Reads the high-water mark. A store of format 1 is converted first.
    fn mark(&self, names: &[String]) -> Result<MarkFile, OpenError> {
        let file = self.files.open(&self.dir.join("hwm"), false);
        let file = file.map_err(|error| self.missing_or_io("its file `hwm` is missing", error))?;
        let slot = hwm::read(&file).map_err(|error| match error {
            MarkError::Io(error) => self.io(error),
            MarkError::Newer(_) => self.newer(format!("hwm: {error}")),
            MarkError::Damaged => self.corrupt(format!("hwm: {error}")),
        })?;
        let mark = match slot {
            Slot::Current(mark) => mark,
            Slot::Format1(old) => {
                self.convert(names, &old)?;
                HighWaterMark { seq: old.seq, node_id: old.node_id, transaction: 1 }
            }
        };
        let mut mark = MarkFile::new(file, mark);
        let mut old = names.iter().filter(|name| name.starts_with("db-") && *name != DATABASE_DIR);
        if old.clone().next().is_some() {
            // Both slots are written, so that a damaged one cannot lead back to the old database.
            mark.write_both()
                .and_then(|()| self.remove(&mut old))
                .map_err(|error| self.io(error))?;
        }
        Ok(mark)
    }

    /// Copies a store of format 1 into a new database.
    fn convert(&self, names: &[String], old: &format1::Mark) -> Result<(), OpenError> {
        // An earlier conversion that was interrupted can have left an incomplete new database.
        self.remove(names.iter().filter(|name| *name == DATABASE_DIR))
            .map_err(|error| self.io(error))?;
        let dir = self.dir.join(format!("db-{}", old.generation));
        let mut contents = self.read(|| format1::read(&dir))?;
        let checked =
            check::format1(&mut contents, old).map_err(|rejection| self.reject(rejection))?;
        let identity = contents.named.remove(IDENTITY).unwrap_or_default();
        let log = contents.log.into_iter().map(|(index, record)| (index, record.into())).collect();
        let changes = vec![Change::Put(IDENTITY, identity), Change::Append(log)];
        self.create_database(changes, &checked.progress).map_err(|error| self.io(error))?;
        tracing::info!(dir = %self.dir.display(), "the Raft store was converted to format 2");
        Ok(())
    }

    /// Opens or reads a database. Both redb and sled can panic if a file is damaged.
    fn read<T>(&self, read: impl FnOnce() -> io::Result<T>) -> Result<T, OpenError> {
        match catch_unwind(AssertUnwindSafe(read)) {
            Ok(Ok(contents)) => Ok(contents),
            // An agent that is ending can still have the database open after it has released the lock of the store.
            Ok(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(OpenError::Locked { dir: self.dir.to_owned() })
            }
            // An error of the operating system does not prove damage, and may be temporary.
            Ok(Err(error)) if error.raw_os_error().is_some() => Err(self.io(error)),
            Ok(Err(error)) => Err(self.corrupt(format!("its database: {error}"))),
            Err(_) => Err(self.corrupt("the storage engine panicked while reading it")),
        }
    }

    fn database(&self) -> Result<(Database, Contents), OpenError> {
        let file = self.files.open(&self.dir.join(DATABASE_DIR).join("db"), false);
        let file = file.map_err(|error| self.missing_or_io("its database is missing", error))?;
        self.read(|| {
            let database = Database::open(file)?;
            let contents = database.contents()?;
            Ok((database, contents))
        })
    }

    fn recent(&self, node_id: u64) -> io::Result<RecentFile> {
        let dir = self.dir.join(DATABASE_DIR);
        let file = self.files.open(&dir.join("recent"), true)?;
        sync_dir(&dir).map(|()| RecentFile::new(file, node_id))
    }

    fn missing_or_io(&self, missing: &str, error: io::Error) -> OpenError {
        if error.kind() == io::ErrorKind::NotFound { self.corrupt(missing) } else { self.io(error) }
    }

    fn reject(&self, rejection: Rejection) -> OpenError {
        let dir = self.dir.to_owned();
        match rejection {
            Rejection::Newer(what) => OpenError::NewerFormat { dir, what },
            Rejection::Damaged(what) => OpenError::Corrupt { dir, what },
            Rejection::TailMissing { what, acknowledged, found } => {
                OpenError::TailMissing { dir, what, acknowledged, found }
            }
        }
    }

    fn newer(&self, what: String) -> OpenError {
        OpenError::NewerFormat { dir: self.dir.to_owned(), what }
    }

    fn snapshot(&self, purged: Option<LogId>) -> Result<Option<Snapshot>, OpenError> {
        let snapshot = snapshot::read_newest(self.dir).map_err(|error| match error {
            SnapshotError::Io(error) => self.io(error),
            SnapshotError::Newer(_) => self.newer(format!("its snapshot: {error}")),
            SnapshotError::Damaged(_) => self.corrupt(format!("its snapshot: {error}")),
        })?;
        let covered = snapshot.as_ref().and_then(|snapshot| snapshot.meta.last_log_id);
        if covered < purged {
            return Err(
                self.corrupt("entries were deleted from its log, but no snapshot covers them")
            );
        }
        Ok(snapshot)
    }

    fn check(&self, names: &[String]) -> Result<Parts, OpenError> {
        let mark = self.mark(names)?;
        let (database, mut contents) = self.database()?;
        let stored = check::last_transaction(&contents).map_err(|why| self.reject(why))?;
        let recent = self.recent(mark.mark().node_id).map_err(|error| self.io(error))?;
        let changes = recent.add_to(&mut contents, stored).map_err(|error| self.io(error))?;
        let checked = check::current(&contents, mark.mark());
        let checked = checked.map_err(|rejection| self.reject(rejection))?;
        let snapshot = self.snapshot(checked.progress.purged)?;
        if !changes.is_empty() {
            self.read(|| database.commit(changes))?;
        }
        Ok(Parts { mark, recent, database, checked, snapshot })
    }

    /// If the store is damaged, creates the file `refused`, so that every later start rejects the store, even if its
    /// check finds no damage.
    ///
    /// If this file cannot be written, the disk has failed, and the store may be intact. The result is then an I/O
    /// error, and the next start checks the store again.
    fn refuse_permanently(&self, error: OpenError) -> OpenError {
        if !error.is_damage() {
            return error;
        }
        let path = self.dir.join("refused");
        let written = File::create(&path)
            .and_then(|mut file| file.write_all(error.damage().as_bytes()).map(|()| file))
            .and_then(|file| file.sync_all())
            .and_then(|()| sync_dir(self.dir));
        let Err(why) = written else { return error };
        tracing::warn!(%error, "the Raft store cannot be read, and its disk cannot be written");
        if let Err(error) = fs::remove_file(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove {}; delete this file, or Howdah rejects the store at the next start", path.display());
        }
        self.io(why)
    }
}

struct Parts {
    mark: MarkFile,
    recent: RecentFile,
    database: Database,
    checked: Checked,
    snapshot: Option<Snapshot>,
}

/// Opens the store in `dir`, or creates it.
pub fn open(dir: &Path, scope: &str, member: &str) -> Result<Opened, OpenError> {
    open_with(&RealFiles, dir, scope, member)
}

pub(super) fn open_with(
    files: &impl Files,
    dir: &Path,
    scope: &str,
    member: &str,
) -> Result<Opened, OpenError> {
    let opening = Opening { dir, files };
    fs::create_dir_all(dir).map_err(|error| opening.io(error))?;
    // The store contains passwords.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o700))
        .map_err(|error| opening.io(error))?;
    let lock = opening.lock()?;
    let names = opening.prepare(scope, member)?;
    sync_tree(dir).map_err(|error| opening.io(error))?;
    let parts = opening.check(&names).map_err(|error| opening.refuse_permanently(error))?;
    let found = &parts.checked.identity;
    let dir = dir.to_owned();
    if found.scope != scope {
        return Err(OpenError::ForeignScope {
            dir,
            found: found.scope.clone(),
            wanted: scope.to_owned(),
        });
    }
    if found.member != member {
        return Err(OpenError::ForeignMember {
            dir,
            found: found.member.clone(),
            wanted: member.to_owned(),
        });
    }
    assemble(&opening, parts, lock)
}

fn assemble(
    opening: &Opening<'_, impl Files>,
    parts: Parts,
    lock: File,
) -> Result<Opened, OpenError> {
    let Parts { mark, recent, database, checked: Checked { identity, progress, last }, snapshot } =
        parts;
    let machine =
        StateMachine::new(opening.dir.to_owned(), snapshot).map_err(|error| match error {
            StateError::Newer(_) => opening.newer(error.to_string()),
            StateError::Invalid { .. } => {
                opening.refuse_permanently(opening.corrupt(error.to_string()))
            }
        })?;
    let Progress { vote, purged, committed, .. } = progress;
    let (failed, failed_seen) = watch::channel(None);
    let shared = Arc::new(Shared {
        database,
        tail: Mutex::new(BTreeMap::new()),
        facts: Mutex::new(Facts { last, purged, vote, committed }),
        failed,
    });
    let queue = writer::start(Arc::clone(&shared), progress, (mark, recent), lock)
        .map_err(|error| opening.io(error))?;
    let log = LogStore::new(shared, queue.clone());
    let handle = StoreHandle { queue, failed: failed_seen };
    Ok(Opened { log, machine, identity, handle })
}
