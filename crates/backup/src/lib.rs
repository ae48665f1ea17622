//! The store of backups and WAL, the recovery of data from it, and the tasks that archive, back up and restore.

pub mod branches;
pub mod choice;
pub mod contents;
pub mod drill;
pub mod forecast;
pub mod judgement;
pub mod pgbackrest;
pub mod plan;
pub mod private;
pub mod progress;
pub mod recovery;

pub mod scripts;
pub mod store;
pub mod wal;
pub mod worker;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use howdah_config::HostPort;
use howdah_core::cluster::backup::catalog::Backup;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::{Position, Timeline};
use howdah_postgres::error::RequestError;

pub use contents::{Contents, Scope};

/// The text is a message for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct BackupError(pub String);

macro_rules! from_request_error {
    ($($error:ty),*) => {$(
        impl From<$error> for BackupError {
            fn from(error: $error) -> Self {
                Self(RequestError::from(error).to_string())
            }
        }
    )*};
}

from_request_error!(
    RequestError,
    howdah_pgdata::create::clone::CloneError,
    howdah_pgdata::data::control::ControlError,
    howdah_pgdata::files::FileError,
    howdah_pgdata::wal::history::HistoryError,
    howdah_pgdata::session::SessionError,
    howdah_pgdata::tool::ToolError,
    tokio::task::JoinError
);

impl From<howdah_pgdata::wal::walscan::WalScanError> for BackupError {
    fn from(error: howdah_pgdata::wal::walscan::WalScanError) -> Self {
        Self(error.to_string())
    }
}

impl From<BackupError> for RequestError {
    fn from(error: BackupError) -> Self {
        Self::Failed(error.0)
    }
}

pub type Result<T> = std::result::Result<T, BackupError>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tablespace {
    pub oid: u32,
    pub location: PathBuf,
}

/// How to reach the engine on another member.
#[derive(Clone, Debug)]
pub struct Remote {
    pub address: HostPort,
    /// What that member calls the store.
    pub store: StoreName,
    pub data_dir: PathBuf,
    pub postgres_port: u16,
}

/// What an engine needs to know for a backup.
#[derive(Clone, Debug)]
pub struct BackupOrder<'a> {
    pub full: bool,
    /// Set if the local server is a standby.
    pub primary: Option<Remote>,
    /// One that accepts connections.
    pub database: &'a str,
    /// The label of the newest backup.
    pub previous: Option<&'a str>,
}

/// Receives the percentage of the files that are done.
pub type OnPercent<'a> = &'a (dyn Fn(f64) + Sync);

/// A program that stores the backups and the WAL of one cluster. Dropping a future ends its work.
pub trait Engine: Sync {
    /// Creates the archive unless it exists. The local server must be the primary.
    fn create(&self, database: &str) -> impl Future<Output = Result<()>> + Send;
    /// The names of all archives in the store.
    fn archives(&self) -> impl Future<Output = Result<Vec<String>>> + Send;
    /// Oldest first. Fails unless the archive exists and can be read.
    fn backups(&self) -> impl Future<Output = Result<Vec<Backup>>> + Send;
    fn contents(&self, scope: Scope) -> impl Future<Output = Result<Contents>> + Send;
    /// Stores a segment or a history file. A segment that exists with other contents is an error.
    fn push(&self, file: &Path) -> impl Future<Output = Result<()>> + Send;
    /// Writes a segment or a history file to `to`, and returns whether the archive has it. `data_dir` is any data of
    /// the cluster.
    fn fetch(
        &self,
        data_dir: &Path,
        name: &str,
        to: &Path,
    ) -> impl Future<Output = Result<bool>> + Send;
    fn history_file(&self, timeline: Timeline) -> impl Future<Output = Result<String>> + Send;
    /// The cluster-wide settings that are kept with the backups, if there are any.
    fn settings(&self) -> impl Future<Output = Result<Option<String>>> + Send;
    fn store_settings(&self, text: &str) -> impl Future<Output = Result<()>> + Send;
    /// Backs up the local server, and returns its files with damaged pages.
    fn backup(
        &self,
        order: BackupOrder<'_>,
        on_percent: OnPercent<'_>,
    ) -> impl Future<Output = Result<Vec<String>>> + Send;
    /// Reads one backup or all of them, with their WAL, and compares the checksums. The store remembers which backups and
    /// segments are damaged, and only new damage is an error.
    fn verify(&self, only: Option<&str>) -> impl Future<Output = Result<()>> + Send;
    /// Lets the store remember the segments with which its gaps begin. Returns one that it did not know.
    fn remember_gaps(
        &self,
        gaps: &BTreeSet<String>,
    ) -> impl Future<Output = Result<Option<String>>> + Send;
    /// Lets the store remember that this backup may lack pages.
    fn remember_missing_pages(&self, label: &str) -> impl Future<Output = ()> + Send;
    /// Removes all but the newest full backups, and what depends on the removed ones.
    fn expire(&self, keep_full: usize) -> impl Future<Output = Result<()>> + Send;
    fn tablespaces(&self, label: &str) -> impl Future<Output = Result<Vec<Tablespace>>> + Send;
    /// Writes the files of a backup to new directories. The data must be recovered afterwards.
    fn restore(
        &self,
        label: &str,
        to: (&Path, &[Tablespace]),
        on_percent: OnPercent<'_>,
    ) -> impl Future<Output = Result<()>> + Send;
    /// Lets clients whose certificates have these common names use the local server and the local store. Returns only
    /// if this fails.
    fn serve(&self, clients: &BTreeSet<String>) -> impl Future<Output = BackupError> + Send;
}

/// The directory for the engine's configuration, the scripts and temporary files.
pub fn work_dir(data_dir: &Path) -> PathBuf {
    howdah_pgdata::data::SideFile::Backup.path(data_dir)
}

/// The directory for the configuration, the locks and the temporary files of one store.
pub fn store_dir(data_dir: &Path, store: StoreName) -> PathBuf {
    match store {
        StoreName::First => work_dir(data_dir),
        StoreName::Second => work_dir(data_dir).join("second"),
    }
}

/// The name of the file of the segment that begins at this position.
pub fn file_name(segment: Position, segment_size: u64) -> String {
    howdah_pgdata::wal::walscan::segment_name(
        segment.timeline,
        segment.lsn.0 / segment_size,
        segment_size,
    )
}

/// Creates a directory that only this user can enter.
pub fn create_dir(path: &Path) -> Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;

    use howdah_pgdata::files::IoContext as _;
    Ok(std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .context("create", path)?)
}

/// Removes a directory, which can be large.
pub async fn remove_dir(path: &Path) -> Result<()> {
    let path = path.to_owned();
    Ok(howdah_os::spawn_blocking(move || howdah_pgdata::files::remove_tree(&path)).await??)
}

/// A time in microseconds since 1970.
pub fn timestamp(micros: u64) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(micros.cast_signed()).unwrap_or(jiff::Timestamp::MAX)
}
