//! The file systems on which directories are.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use crate::files::{FileError, IoContext as _};

/// How long the files of a directory exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    Persistent,
    /// Until the machine or the container stops.
    Memory,
    /// Until the container is removed.
    ContainerLayer,
}

/// Whether a file system is mounted at exactly this path.
pub fn is_mount_point(path: &Path) -> Result<bool, FileError> {
    let path = escaped(path)?;
    Ok(mounts(&table()?).any(|(point, _)| point == path))
}

/// The directory need not exist yet.
pub fn storage(dir: &Path) -> Result<Storage, FileError> {
    Ok(storage_in(&table()?, &escaped(nearest_existing(dir))?))
}

/// The directory itself, or the one in which it would be created.
pub fn nearest_existing(dir: &Path) -> &Path {
    dir.ancestors().find(|path| path.exists()).unwrap_or(dir)
}

fn storage_in(table: &[u8], path: &Path) -> Storage {
    let above = mounts(table).filter(|(point, _)| path.starts_with(point));
    // Of several mounts at one path, the last one is visible.
    match above.max_by_key(|(point, _)| point.as_os_str().len()) {
        Some((_, b"tmpfs" | b"ramfs")) => Storage::Memory,
        Some((point, b"overlay" | b"fuse.fuse-overlayfs" | b"aufs")) if point == Path::new("/") => {
            Storage::ContainerLayer
        }
        _ => Storage::Persistent,
    }
}

fn table() -> Result<Vec<u8>, FileError> {
    let path = Path::new("/proc/self/mountinfo");
    fs::read(path).context("read", path)
}

/// The mount points and the types of their file systems.
fn mounts(table: &[u8]) -> impl Iterator<Item = (&Path, &[u8])> {
    table.split(|byte| *byte == b'\n').filter_map(|line| {
        // The fields are: mount, parent, device, root, mount point, any number of options, a dash, type.
        let mut fields = line.split(|byte| *byte == b' ');
        let point = Path::new(OsStr::from_bytes(fields.nth(4)?));
        Some((point, fields.skip_while(|field| field != b"-").nth(1)?))
    })
}

/// The path as the table spells it.
fn escaped(path: &Path) -> Result<PathBuf, FileError> {
    let mut bytes = Vec::new();
    for byte in fs::canonicalize(path).context("read", path)?.as_os_str().as_bytes() {
        match byte {
            b' ' | b'\t' | b'\n' | b'\\' => bytes.extend(format!("\\{byte:03o}").into_bytes()),
            _ => bytes.push(*byte),
        }
    }
    Ok(OsStr::from_bytes(&bytes).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_mount_points() {
        assert!(is_mount_point(Path::new("/proc")).unwrap());
        assert!(is_mount_point(Path::new("/proc/../proc/")).unwrap());
        assert!(!is_mount_point(Path::new("/proc/self")).unwrap());
    }

    #[test]
    fn the_innermost_mount_decides() {
        let table = b"1 0 0:1 / / rw master:1 - overlay overlay rw\n2 1 8:1 /v /pg/data rw - ext4 /dev/sda rw\n\
                      3 1 8:1 /w /run rw - ext4 /dev/sda rw\n4 3 0:2 / /run rw - tmpfs tmpfs rw\n";
        let found = ["/pg/data/base", "/pg/data.howdah", "/run/raft"]
            .map(|path| storage_in(table, Path::new(path)));
        assert_eq!(found, [Storage::Persistent, Storage::ContainerLayer, Storage::Memory]);
    }
}
