//! The databases that clients cannot use, because some of their indexes would give wrong results.
//!
//! The list is in a file, so that a new agent keeps them closed.

use std::collections::BTreeSet;
use std::path::Path;

use howdah_pgdata::data::SideFile;
use howdah_pgdata::files::{self, FileError};

pub(crate) type Closed = BTreeSet<String>;

pub(crate) fn read(data_dir: &Path) -> Result<Closed, FileError> {
    Ok(files::read_json(&SideFile::ClosedDatabases.path(data_dir))?.unwrap_or_default())
}

/// Returns whether the list has changed.
pub(crate) fn update(data_dir: &Path, change: impl FnOnce(&mut Closed)) -> Result<bool, FileError> {
    static ONE_AT_A_TIME: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    let _locked = ONE_AT_A_TIME.lock();
    let before = read(data_dir)?;
    let mut closed = before.clone();
    change(&mut closed);
    let path = SideFile::ClosedDatabases.path(data_dir);
    if closed == before {
        return Ok(false);
    } else if closed.is_empty() {
        files::remove_durably(&path)?;
    } else {
        files::write_atomic(&path, serde_json::json!(closed).to_string().as_bytes(), 0o600)?;
    }
    Ok(true)
}
