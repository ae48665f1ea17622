//! Prevents two members on one machine from using the same data directory. Each would kill the
//! other's server.
//!
//! The lock is an abstract Unix socket, which the kernel releases when the process ends. A locked
//! file would keep the volume busy, so that an operator could not unmount and repair it. The lock
//! does not reach into other network namespaces.

use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

use nix::sys::statvfs::statvfs;

use crate::files::{FileError, IoContext as _};

/// Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDirLock {
    _socket: UnixDatagram,
}

impl DataDirLock {
    /// Takes the lock; `None` if it is already taken. Only the parent of `data_dir` must exist.
    pub fn try_take(data_dir: &Path) -> Result<Option<Self>, FileError> {
        let path = fs::canonicalize(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        // A copy replaces the directory, so its place identifies it, and not its own inode.
        let place = identity(path.parent().unwrap_or(&path))?;
        let name = crc32c::crc32c(path.file_name().unwrap_or_default().as_bytes());
        let address = format!("howdah/{place}/{name:08x}");
        let bound =
            SocketAddr::from_abstract_name(address).and_then(|at| UnixDatagram::bind_addr(&at));
        match bound {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error).context("lock", data_dir),
        }
    }
}

/// The lock keeps neither the volume nor the directory in use, so the kernel can give the numbers
/// of both to others. The id of the file system and the time of creation tell them apart.
fn identity(dir: &Path) -> Result<String, FileError> {
    let found = fs::metadata(dir).context("read", dir)?;
    let volume = statvfs(dir).map_err(io::Error::from).context("read", dir)?.filesystem_id();
    let created = found.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let created_ns = created.unwrap_or_default().as_nanos();
    Ok(format!("{:x}/{volume:x}/{:x}/{created_ns:x}", found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_is_locked_under_all_its_paths() {
        let parent = tempfile::tempdir().unwrap();
        let take = |name| DataDirLock::try_take(&parent.path().join(name)).unwrap();
        let lock = take("main").expect("the directory does not have to exist");
        fs::create_dir(parent.path().join("main")).unwrap();
        std::os::unix::fs::symlink("main", parent.path().join("link")).unwrap();
        for name in ["main", "main/", "main/../main", "link"] {
            assert!(take(name).is_none(), "{name}");
        }
        assert!(take("other").is_some());
        drop(lock);
        assert!(take("link").is_some());
    }

    /// ext4 gives the inode of a removed directory to the next one.
    #[test]
    fn lock_of_a_removed_directory_does_not_apply_to_a_later_one() {
        let root = tempfile::tempdir().unwrap();
        let [removed, later] = ["removed", "later"].map(|name| root.path().join(name));
        let created = |dir: &Path| fs::metadata(dir).unwrap().created().ok();
        fs::create_dir(&removed).unwrap();
        let (_lock, before) = (DataDirLock::try_take(&removed.join("data")), created(&removed));
        fs::rename(&removed, &later).unwrap();
        // The times of files advance in steps of some milliseconds.
        loop {
            fs::remove_dir(&later).unwrap();
            fs::create_dir(&later).unwrap();
            if before.is_none() || created(&later) != before {
                break;
            }
        }
        assert!(DataDirLock::try_take(&later.join("data")).unwrap().is_some());
    }
}
