//! The work on files in a major upgrade (docs/protocol.md, "Major upgrades").
//!
//! `pg_upgrade` never sees the real data. It runs on a *skeleton*, a copy of the stopped leader's data in which each
//! relation of the users is one empty file. Its result is the *bundle*. Each member unpacks it beside its data, and adds
//! links to its own files. The data that is in use does not change before [`swap`].

mod bundle;
mod checks;
mod inventory;
mod kept;
mod leader;
mod obstacles;
mod rehearsal;
mod schema;
mod skeleton;
mod stage;
mod statistics;
mod survey;
#[cfg(test)]
mod tests;
mod workshop;

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use howdah_pgdata::data::layout::{Place, Stage, entries};
use howdah_pgdata::files::{FileError, IoContext};
use tokio::sync::Mutex;

use crate::error::RequestError;
use crate::local::LocalPostgres;
pub(crate) use bundle::parse_links;
pub use checks::{Findings, findings, format_of};
pub(crate) use kept::rewind_would_delete_old_data;
pub use kept::{find_old, prepare_undo, swap, swap_back, tidy};
pub use leader::{convert, hold_databases, prepare, stop};
pub use obstacles::debian_cluster;
pub use rehearsal::{Rehearsal, rehearse, with_empty_cluster};
pub use stage::{add_files, last_checkpoint, link};
pub use statistics::analyze;
pub use survey::{Needs, Survey, survey};

/// What a member's steps share.
#[derive(Default)]
pub struct Work {
    /// Held while the stages change. An aborted step can continue on its thread, and keeps the lock until it ends.
    stages: Arc<Mutex<()>>,
    /// Held during a rehearsal. It is taken only under `stages`, so that a rehearsal does not mistake [`tidy`], which tests
    /// this lock, for another rehearsal.
    rehearsal: Arc<Mutex<()>>,
    /// On the leader: the attempt that is prepared, and what was found for it.
    prepared: Mutex<Option<leader::Prepared>>,
}

impl Work {
    /// Runs `work` on a thread, while no other step changes the stages.
    async fn exclusively<T: Send + 'static>(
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

    /// Creates a directory in [`Stage::Workshop`], and that stage if it is missing. [`tidy`] removes the stage when it is
    /// empty, so it must not run between the two.
    async fn create_in_workshop(&self, dir: PathBuf) -> Result<(), RequestError> {
        self.exclusively(move || Ok(create_dir(&dir)?)).await
    }
}

/// Where the leader writes the bundle of the attempt `id`, and where the other members store it.
pub fn bundle_file(data_dir: &Path, id: u64) -> Result<PathBuf, FileError> {
    Ok(attempt_dir(data_dir, id)?.join("bundle.tar.gz"))
}

/// Like [`bundle_file`], but creates the directory.
pub async fn place_for_bundle(postgres: &LocalPostgres, id: u64) -> Result<PathBuf, RequestError> {
    let data_dir = postgres.data_dir();
    postgres.upgrade.create_in_workshop(attempt_dir(&data_dir, id)?).await?;
    Ok(bundle_file(&data_dir, id)?)
}

fn attempt_dir(data_dir: &Path, id: u64) -> Result<PathBuf, FileError> {
    Ok(Place::of(data_dir)?.stage(Stage::Workshop).join(id.to_string()))
}

fn failed(why: impl ToString) -> RequestError {
    RequestError::Failed(why.to_string())
}

/// Like [`Work::exclusively`], for work on the data directory.
async fn exclusively<T: Send + 'static>(
    postgres: &LocalPostgres,
    work: impl FnOnce(&Path) -> Result<T, RequestError> + Send + 'static,
) -> Result<T, RequestError> {
    let data_dir = postgres.data_dir();
    postgres.upgrade.exclusively(move || work(&data_dir)).await
}

/// Creates a directory and its parents, for this user only.
fn create_dir(path: &Path) -> Result<(), FileError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).context("create", path)
}

fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Calls `visit` for each entry below `root.join(dir)`, with its path relative to `root`, and whether it is a directory.
/// A directory is entered if `visit` returns true. Symbolic links are followed.
fn walk(
    root: &Path,
    dir: &Path,
    visit: &mut impl FnMut(&Path, bool) -> Result<bool, RequestError>,
) -> Result<(), RequestError> {
    for entry in entries(&root.join(dir))? {
        let (path, is_dir) = (dir.join(entry.file_name().unwrap_or_default()), entry.is_dir());
        if visit(&path, is_dir)? && is_dir {
            walk(root, &path, visit)?;
        }
    }
    Ok(())
}

/// Splits the name of a relation's file, such as `16384_vm.1`, after its number.
fn split_relation(name: &str) -> (&str, &str) {
    name.split_at(name.find(|c: char| !c.is_ascii_digit()).unwrap_or(name.len()))
}

/// Whether this is an entry of a tablespace's location that does not belong to the version `major`.
fn is_foreign_in_tablespace(path: &Path, major: u32) -> bool {
    path.starts_with("pg_tblspc")
        && path.components().count() == 3
        && !file_name(path).starts_with(&format!("PG_{major}_"))
}

/// The directories that PostgreSQL creates in a data directory.
const POSTGRES_DIRS: [&str; 17] = [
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
fn is_data(path: &Path, major: u32) -> bool {
    let top = path.iter().next().and_then(|name| name.to_str()).unwrap_or_default();
    let name = file_name(path);
    (top == "PG_VERSION" || POSTGRES_DIRS.contains(&top))
        && !name.starts_with("pgsql_tmp")
        && name != "lost+found"
        && !is_foreign_in_tablespace(path, major)
}
