//! The work on files in a major upgrade (docs/protocol.md, "Major upgrades").
//!
//! `pg_upgrade` never sees the real data. It runs on a *skeleton*, a copy of the stopped leader's data in which each
//! relation of the users is one empty file. Its result is the *bundle*. Each member unpacks it beside its data, and adds
//! links to its own files. The data that is in use does not change before [`swap`].

mod checks;
mod kept;
mod leader;
mod obstacles;
mod private_server;
mod rehearsal;
mod schema;
mod stage;
mod statistics;
mod survey;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use howdah_pgdata::data::layout::{Place, Stage};
use howdah_pgdata::files::FileError;

use crate::error::RequestError;
use crate::local::LocalPostgres;
pub use checks::{Findings, findings, format_of};
pub use kept::{find_old, prepare_undo, swap, swap_back, tidy};
pub use leader::{convert, hold_databases, prepare, stop};
pub use obstacles::debian_cluster;
pub use private_server::{PrivateServer, with_private_server};
pub use rehearsal::{Rehearsal, rehearse, with_empty_cluster};
pub use stage::{add_files, last_checkpoint, link};
pub use statistics::analyze;
pub use survey::{Needs, Survey, survey};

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

/// Like `Work::exclusively`, for work on the data directory.
async fn exclusively<T: Send + 'static>(
    postgres: &LocalPostgres,
    work: impl FnOnce(&Path) -> Result<T, RequestError> + Send + 'static,
) -> Result<T, RequestError> {
    let data_dir = postgres.data_dir();
    postgres.upgrade.exclusively(move || work(&data_dir)).await
}
