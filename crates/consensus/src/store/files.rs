//! Opens the files that are changed in place: the database, the recent transactions and the high-water mark.

use std::fs::OpenOptions;
use std::io;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use redb::StorageBackend;
use redb::backends::FileBackend;

/// The disk of a store. Tests simulate it.
pub(super) trait Files {
    type File: StorageBackend;
    /// Opens a file for reading and writing. Reads return what is on the disk.
    fn open(&self, path: &Path, create: bool) -> io::Result<Self::File>;
}

pub(super) struct RealFiles;

impl Files for RealFiles {
    type File = FileBackend;

    fn open(&self, path: &Path, create: bool) -> io::Result<FileBackend> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(create).truncate(false).open(path)?;
        // The previous agent may have ended between a write and its sync.
        file.sync_data()?;
        // After a failed sync, Linux keeps the pages in its cache, but never writes them again. A transaction that
        // relied on them would be damaged by the next power failure.
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?;
        Ok(FileBackend::new(file))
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
