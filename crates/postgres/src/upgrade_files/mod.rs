//! The files of a major upgrade: the skeleton on which `pg_upgrade` runs, and the bundle that results. The steps in
//! [`upgrade`](crate::upgrade) use them.

pub(crate) mod bundle;
pub(crate) mod inventory;
pub(crate) mod skeleton;
pub(crate) mod workshop;

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_pgdata::data::layout::{Layout, Place, Stage, entries, tablespace_links};
use howdah_pgdata::files::{FileError, IoContext};
use tokio::sync::Mutex;

use crate::error::RequestError;
use skeleton::Relations;
use workshop::Workshop;

pub(crate) struct Prepared {
    pub id: u64,
    pub shop: Workshop,
    pub relations: Relations,
}

/// What a member's steps share.
#[derive(Default)]
pub(crate) struct Work {
    /// Held while the stages change. An aborted step can continue on its thread, and keeps the lock until it ends.
    pub(crate) stages: Arc<Mutex<()>>,
    /// Held during a rehearsal. It is taken only under `stages`, so that a rehearsal does not mistake `tidy`, which tests
    /// this lock, for another rehearsal.
    pub(crate) rehearsal: Arc<Mutex<()>>,
    /// On the leader: the attempt that is prepared, and what was found for it.
    pub(crate) prepared: Mutex<Option<Prepared>>,
}

impl Work {
    /// Runs `work` on a thread, while no other step changes the stages.
    pub(crate) async fn exclusively<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let lock = self.stages.clone().lock_owned().await;
        howdah_os::spawn_blocking(move || {
            let _lock = lock;
            work()
        })
        .await?
    }

    /// Creates a directory in the stage `Workshop`, and that stage if it is missing. `tidy` removes the stage when it is
    /// empty, so it must not run between the two.
    pub(crate) async fn create_in_workshop(&self, dir: PathBuf) -> Result<(), RequestError> {
        self.exclusively(move || Ok(create_dir(&dir)?)).await
    }
}

pub(crate) fn failed(why: impl ToString) -> RequestError {
    RequestError::Failed(why.to_string())
}

/// Creates a directory and its parents, for this user only.
pub(crate) fn create_dir(path: &Path) -> Result<(), FileError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).context("create", path)
}

pub(crate) fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Calls `visit` for each entry below `root.join(dir)`, with its path relative to `root`, and whether it is a directory.
/// A directory is entered if `visit` returns true. Symbolic links are followed.
pub(crate) fn walk(
    root: &Path,
    dir: &Path,
    visit: &mut impl FnMut(&Path, bool) -> Result<bool, RequestError>,
) -> Result<(), RequestError> {
    for entry in entries(&root.join(dir))? {
        let path = dir.join(entry.file_name().unwrap_or_default());
        let is_dir = entry.is_dir();
        if visit(&path, is_dir)? && is_dir {
            walk(root, &path, visit)?;
        }
    }
    Ok(())
}

/// Splits the name of a relation's file, such as `16384_vm.1`, after its number.
pub(crate) fn split_relation(name: &str) -> (&str, &str) {
    name.split_at(name.find(|c: char| !c.is_ascii_digit()).unwrap_or(name.len()))
}

/// Whether this is an entry of a tablespace's location that does not belong to the version `major`.
pub(crate) fn is_foreign_in_tablespace(path: &Path, major: u32) -> bool {
    path.starts_with("pg_tblspc")
        && path.components().count() == 3
        && !file_name(path).starts_with(&format!("PG_{major}_"))
}

/// The directories that PostgreSQL creates in a data directory.
pub(crate) const POSTGRES_DIRS: [&str; 17] = [
    "base",
    "global",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_multixact",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_xact",
];

/// Whether this path, relative to a data directory of the version `major`, is a part of the database cluster. Configuration
/// files, logs and temporary files are not.
pub(crate) fn is_data(path: &Path, major: u32) -> bool {
    let top = path.iter().next().and_then(|name| name.to_str()).unwrap_or_default();
    let name = file_name(path);
    (top == "PG_VERSION" || POSTGRES_DIRS.contains(&top))
        && !name.starts_with("pgsql_tmp")
        && name != "lost+found"
        && !is_foreign_in_tablespace(path, major)
}

/// Whether `pg_rewind` would delete a part of the old version's data, because that part is in a tablespace or a mount point.
pub(crate) fn rewind_would_delete_old_data(data_dir: &Path) -> bool {
    let Ok(layout) = Layout::of(data_dir) else { return false };
    let tablespaces = tablespace_links(data_dir)
        .unwrap_or_default()
        .into_iter()
        .map(|(_, path)| Place::of_tablespace(path));
    let has_old = |place: Place| place.stays && place.stage(Stage::Previous).exists();
    tablespaces.chain([layout.data]).chain(layout.wal).any(has_old)
}
