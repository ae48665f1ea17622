//! Replaces files so that a crash leaves the old or the new contents, but never a part.
//!
//! A failed fsync is never retried, because Linux may have dropped the pages; the caller gets the error.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use crate::reserve::{Share, with_room};

/// The path with `suffix` appended: `/pg/main` and `.old` give `/pg/main.old`. It has the same parent, so it is never
/// inside the directory, and on the same file system unless the directory is a mount point.
pub fn beside(path: &Path, suffix: &str) -> PathBuf {
    // Rebuilding the path from its components removes a trailing slash.
    let mut name: OsString = path.components().collect::<PathBuf>().into_os_string();
    name.push(suffix);
    PathBuf::from(name)
}

/// Makes the names of the files in `dir` durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The directory that has the entry for `path`.
pub fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

/// Writes and syncs a new file with exactly this mode. The file is incomplete until this function returns.
pub fn create_synced(path: &Path, contents: &[u8], mode: u32) -> io::Result<File> {
    // Another user may have opened a file that was left here, and could then read a secret.
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
    // The umask may have removed bits. Some file systems refuse each change of a mode, so none is made without need.
    if file.metadata()?.permissions().mode() & mode != mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    file.write_all(contents)?;
    file.sync_all()?;
    Ok(file)
}

/// Replaces a file that has one writer, atomically and durably. A crash can leave `PATH.tmp`, which the next call replaces.
pub fn replace(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    replace_through(&beside(path, ".tmp"), path, contents, mode)
}

/// Like [`replace`], for a file that several processes may write at the same time.
pub fn replace_shared(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let incomplete = path.with_extension(format!("new.{}", std::process::id()));
    replace_through(&incomplete, path, contents, mode)
}

fn replace_through(incomplete: &Path, path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let renamed = with_room(path, Share::Half, || {
        create_synced(incomplete, contents, mode).and_then(|_| fs::rename(incomplete, path))
    });
    if let Err(error) = renamed {
        // The first error is the one that explains the failure.
        let _ = fs::remove_file(incomplete);
        return Err(error);
    }
    sync_dir(parent(path))
}

/// The size of the files below `dir`, without following links. They can disappear meanwhile.
pub fn bytes_below(dir: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => bytes_below(&entry.path()),
        meta => meta.map_or(0, |meta| meta.len()),
    };
    fs::read_dir(dir).into_iter().flatten().flatten().map(size).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sibling_path_is_never_inside_the_directory() {
        for dir in ["/pg/main", "/pg/main/", "/pg/main//"] {
            assert_eq!(beside(Path::new(dir), ".old"), Path::new("/pg/main.old"));
        }
    }

    #[test]
    fn failed_replacement_leaves_nothing_behind() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("directory");
        fs::create_dir(&path).unwrap();
        replace(&path, b"secret", 0o600).unwrap_err();
        replace_shared(&path, b"secret", 0o600).unwrap_err();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
