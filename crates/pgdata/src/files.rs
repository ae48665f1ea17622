//! Durable file operations: when a function returns successfully, its change is on disk. Only
//! [`overwrite`], [`regenerate_all`] and [`remove_tree`] do not ensure this.
//!
//! After a crash during [`write_atomic`], a file has its old or its new contents, and possibly a
//! `.tmp` file beside it that the next write replaces. A failed fsync is never retried; the caller
//! gets the error.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use howdah_os::files as os;
pub use howdah_os::files::beside;
use howdah_os::reserve::{Share, with_room};

#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
pub struct FileError {
    /// What failed, as a verb: "write", "rename".
    pub action: &'static str,
    pub path: PathBuf,
    pub source: io::Error,
}

/// Adds the failed action and its path to an I/O error.
pub trait IoContext<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, FileError>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn context(self, action: &'static str, path: &Path) -> Result<T, FileError> {
        self.map_err(|source| FileError { action, path: path.to_owned(), source })
    }
}

/// Syncs the entries of a directory.
pub fn sync_dir(dir: &Path) -> Result<(), FileError> {
    os::sync_dir(dir).context("fsync directory", dir)
}

/// Syncs the directory entry of `path`.
pub fn sync_parent(path: &Path) -> Result<(), FileError> {
    sync_dir(os::parent(path))
}

/// Whether this is a data directory from `initdb --allow-group-access`, which a backup program of the group reads.
pub fn allows_group(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|metadata| metadata.permissions().mode() & 0o077 == 0o050)
        && dir.join("PG_VERSION").exists()
}

/// In such a directory, Howdah's files get the mode of PostgreSQL's.
fn mode_for(path: &Path, mode: u32) -> u32 {
    if path.ancestors().skip(1).take(3).any(allows_group) { mode | 0o040 } else { mode }
}

/// Replaces the contents of a file atomically and durably. `mode` sets the file's permissions.
pub fn write_atomic(path: &Path, content: &[u8], mode: u32) -> Result<(), FileError> {
    os::replace(path, content, mode_for(path, mode)).context("write", path)
}

/// Writes and syncs the temporary file that is to replace `path`.
fn stage(path: &Path, content: &[u8], mode: u32) -> Result<PathBuf, FileError> {
    let staged = beside(path, ".tmp");
    let create = || os::create_synced(&staged, content, mode_for(path, mode));
    with_room(path, Share::Half, create).context("write", &staged)?;
    Ok(staged)
}

/// Replaces the contents of a file without a sync. After a power failure, they can be old, new or a mixture.
pub fn overwrite(path: &Path, content: &[u8], mode: u32) -> Result<(), FileError> {
    let write = || -> io::Result<()> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(mode).open(path)?;
        let shared = mode_for(path, mode);
        if shared != mode {
            file.set_permissions(fs::Permissions::from_mode(shared))?;
        }
        file.write_all_at(content, 0)?;
        file.set_len(content.len() as u64)
    };
    write().context("write", path)
}

/// Like [`write_atomic`], but does not rewrite identical contents. Returns whether it wrote.
pub fn write_if_changed(path: &Path, content: &[u8], mode: u32) -> Result<bool, FileError> {
    if read_if_there(path)?.as_deref() == Some(content) {
        return Ok(false);
    }
    write_atomic(path, content, mode)?;
    Ok(true)
}

/// Like [`write_if_changed`], for private files that are written again before each start of the server. They are replaced in
/// this order, and their previous contents may return after a power failure.
///
/// Clients wait for this during a change of leader, so the files are synced at the same time.
pub fn regenerate_all(files: &[(&Path, &str)]) -> Result<bool, FileError> {
    std::thread::scope(|scope| {
        let mut changes = Vec::new();
        for &(path, text) in files {
            let old = read_if_there(path)?;
            if old.as_deref() != Some(text.as_bytes()) {
                let work = move || stage(path, text.as_bytes(), 0o600);
                changes.push((
                    path,
                    old.is_none(),
                    work,
                    std::thread::Builder::new().spawn_scoped(scope, work),
                ));
            }
        }
        let has_changed = !changes.is_empty();
        for (path, is_new, work, thread) in changes {
            // At the limit of processes, no thread can be started.
            let staged = thread.ok().and_then(|thread| thread.join().ok()).unwrap_or_else(work)?;
            fs::rename(staged, path).context("rename to", path)?;
            if is_new {
                sync_parent(path)?;
            }
        }
        Ok(has_changed)
    })
}

/// Removes a file durably. Returns whether it existed.
pub fn remove_durably(path: &Path) -> Result<bool, FileError> {
    let was_there = remove_if_there(path)?;
    // Even if the file is missing: a crash may have preceded the fsync of an earlier removal.
    sync_parent(path)?;
    Ok(was_there)
}

pub fn remove_if_there(path: &Path) -> Result<bool, FileError> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(FileError { action: "remove", path: path.to_owned(), source }),
    }
}

/// Removes a directory tree if it exists. The removal is not synced.
pub fn remove_tree(path: &Path) -> Result<(), FileError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error).context("remove", path),
        _ => Ok(()),
    }
}

/// Contents of a file, or `None` if it does not exist.
pub fn read_if_there(path: &Path) -> Result<Option<Vec<u8>>, FileError> {
    match fs::read(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(FileError { action: "read", path: path.to_owned(), source }),
    }
}

/// `None` if the file does not exist.
pub fn read_json<T: serde::de::DeserializeOwned>(path: &Path) -> Result<Option<T>, FileError> {
    let Some(bytes) = read_if_there(path)? else { return Ok(None) };
    serde_json::from_slice(&bytes).map(Some).map_err(io::Error::from).context("parse", path)
}

/// Whether `path` exists; a dangling symbolic link does. Any other failure is an error, not
/// `false`.
pub fn exists(path: &Path) -> Result<bool, FileError> {
    match fs::symlink_metadata(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(source) => Err(FileError { action: "read", path: path.to_owned(), source }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_of_a_leftover_temporary_file_are_not_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("secret");
        fs::write(dir.path().join("secret.tmp"), "stale").unwrap();
        write_atomic(&path, b"new", 0o600).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(!write_if_changed(&path, b"new", 0o600).unwrap());
        assert!(remove_durably(&path).unwrap());
        assert!(!remove_durably(&path).unwrap());
        assert!(!exists(&path).unwrap());
    }
}
