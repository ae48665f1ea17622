//! A list of the files of the old data. An undo cannot be taken back, so the keeper first makes sure that none is missing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use howdah_pgdata::files;
use howdah_pgdata::install::data_major;

use super::{failed, is_foreign_in_tablespace, walk};
use crate::error::RequestError;

pub(crate) const FILE: &str = "howdah_upgrade_files";
/// The directories with the tables, and with the status of their transactions.
const DIRS: [&str; 5] = ["base", "global", "pg_tblspc", "pg_xact", "pg_multixact"];

fn size_of(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.len())
}

/// The server must be stopped.
pub(crate) fn record(data_dir: &Path) -> Result<(), RequestError> {
    let major = data_major(data_dir).unwrap_or_default();
    let mut sizes = BTreeMap::new();
    walk(data_dir, Path::new(""), &mut |path, is_dir| {
        let is_listed =
            DIRS.iter().any(|dir| path.starts_with(dir)) && !is_foreign_in_tablespace(path, major);
        if let Some(name) = path.to_str().filter(|_| is_listed && !is_dir) {
            sizes.extend(size_of(&data_dir.join(path)).map(|size| (name.to_owned(), size)));
        }
        Ok(is_listed)
    })?;
    let text = serde_json::to_vec(&sizes).map_err(failed)?;
    Ok(files::write_atomic(&data_dir.join(FILE), &text, 0o600)?)
}

/// Fails unless each listed file still has its size.
pub(crate) fn compare(dir: &Path) -> Result<(), RequestError> {
    let damaged = |name: &Path| {
        failed(format!("{} is missing, or has changed since the upgrade", dir.join(name).display()))
    };
    let text = files::read_if_there(&dir.join(FILE))?.unwrap_or_default();
    let sizes: BTreeMap<PathBuf, u64> =
        serde_json::from_slice(&text).map_err(|_| damaged(Path::new(FILE)))?;
    match sizes.iter().find(|(name, size)| size_of(&dir.join(name)) != Some(**size)) {
        Some((name, _)) => Err(damaged(name)),
        None => Ok(()),
    }
}
