//! Opens the files that are changed in place: the database, the recent transactions and the high-water mark.

use std::fs::OpenOptions;
use std::io;
use std::ops::Bound;
use std::path::{Path, PathBuf};

use howdah_os::reserve::{Share, with_room};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};

/// The disk of a store. Tests simulate it.
pub(super) trait Files {
    type File: StorageBackend;
    /// Opens a file for reading and writing. Reads return what is on the disk.
    fn open(&self, path: &Path, create: bool) -> io::Result<Self::File>;
}

pub(super) struct RealFiles;

impl Files for RealFiles {
    type File = RealFile;

    fn open(&self, path: &Path, create: bool) -> io::Result<RealFile> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(create).truncate(false).open(path)?;
        // The previous agent may have ended between a write and its sync.
        file.sync_data()?;
        // After a failed sync, Linux keeps the pages in its cache, but never writes them again. A transaction that
        // relied on them would be damaged by the next power failure.
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        Ok(RealFile { backend: FileBackend::new(file), path: path.to_owned() })
    }
}

/// A file that can grow on a full volume, because a write that fails would end the node.
#[derive(Debug)]
pub(super) struct RealFile {
    backend: FileBackend,
    path: PathBuf,
}

/// Passes these methods on to the backend.
macro_rules! unchanged {
    ($($method:ident($($name:ident: $type:ty),*) -> $result:ty;)*) => {$(
        fn $method(&self, $($name: $type),*) -> Result<$result, BackendError> {
            self.backend.$method($($name),*)
        }
    )*};
}

impl StorageBackend for RealFile {
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(with_room(&self.path, Share::All, || Ok(self.backend.set_len(len)?))?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(with_room(&self.path, Share::All, || Ok(self.backend.write(offset, data)?))?)
    }

    unchanged! {
        len() -> u64;
        read(offset: u64, out: &mut [u8]) -> ();
        sync_data() -> ();
        close() -> ();
        try_lock_range(start: Bound<u64>, end: Bound<u64>) -> bool;
        try_lock_shared_range(start: Bound<u64>, end: Bound<u64>) -> bool;
        lock_range(start: Bound<u64>, end: Bound<u64>) -> ();
        lock_shared_range(start: Bound<u64>, end: Bound<u64>) -> ();
        unlock_range(start: Bound<u64>, end: Bound<u64>) -> ();
        query_lock_range(start: Bound<u64>, end: Bound<u64>) -> bool;
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::statfs::{EXT4_SUPER_MAGIC, statfs};

    use super::*;

    #[test]
    fn opened_file_is_read_from_the_disk_and_not_from_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        if statfs(dir.path()).unwrap().filesystem_type() != EXT4_SUPER_MAGIC {
            eprintln!("SKIPPED: the temporary directory is not on ext4");
            return;
        }
        let (path, mut contents) = (dir.path().join("db"), vec![7; 1 << 20]);
        std::fs::write(&path, &contents).unwrap();
        let file = RealFiles.open(&path, false).unwrap();
        let bytes_from_disk = || getrusage(UsageWho::RUSAGE_THREAD).unwrap().block_reads() * 512;
        let before = bytes_from_disk();
        file.read(0, &mut contents).unwrap();
        assert!(bytes_from_disk() - before >= 1 << 19);
    }
}
