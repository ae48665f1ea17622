//! Keeps the guard's code in memory, because the disk with the program can hang at the deadline.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use nix::errno::Errno;
use nix::libc;
use nix::sys::statfs::{self, FsType, statfs};
use nix::unistd::{SysconfVar, sysconf};

use crate::log::log;

/// Flags in `/proc/self/pagemap`: the page is in memory, and belongs to a file.
const IN_MEMORY: u64 = 1 << 63;
const OF_FILE: u64 = 1 << 61;
/// Size of an entry in `/proc/self/pagemap`, in bytes.
const ENTRY: usize = size_of::<u64>();

/// File systems that are known to keep locked pages in memory. Network and FUSE file systems can drop them.
const KEEP_LOCKED_PAGES: [FsType; 4] =
    [statfs::EXT4_SUPER_MAGIC, XFS, statfs::BTRFS_SUPER_MAGIC, statfs::TMPFS_MAGIC];
/// nix does not define this for all C libraries.
const XFS: FsType = FsType(0x5846_5342);

/// The memory of this process. The files must be opened before the process changes its user.
pub(super) struct OwnMemory {
    contents: File,
    pages: File,
    page_size: u64,
    /// The addresses of programs and libraries whose file system may drop locked pages.
    droppable: Vec<Range<u64>>,
}

impl OwnMemory {
    /// Locks the memory: each page remains there after its first use.
    pub fn lock() -> Option<Self> {
        // SAFETY: takes only flags.
        let result = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_ONFAULT) };
        let opened =
            Errno::result(result).map_err(io::Error::from).and_then(|_| Self::open(may_drop_pages));
        opened
            .inspect_err(|error| {
                log!(
                    "cannot lock its memory: {error}; if the disk with the program hangs, so can the \
                     guard"
                );
            })
            .ok()
    }

    fn open(may_drop_pages: impl Fn(&str) -> bool) -> io::Result<Self> {
        let maps = String::from_utf8_lossy(&fs::read("/proc/self/maps")?).into_owned();
        let droppable = read_only_files(&maps).into_iter().filter(|(path, _)| may_drop_pages(path));
        let page_size = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|size| u64::try_from(size).ok());
        Ok(Self {
            contents: File::options().read(true).write(true).open("/proc/self/mem")?,
            pages: File::open("/proc/self/pagemap")?,
            page_size: page_size.unwrap_or(4096),
            droppable: droppable.map(|(_, addresses)| addresses).collect(),
        })
    }

    /// Gives this process its own copies of the used pages that their file system may drop. They need up to 10 MB.
    pub fn copy_used_pages(&self) -> io::Result<()> {
        for &Range { start, end } in &self.droppable {
            let count = usize::try_from((end - start) / self.page_size).unwrap_or(0);
            let mut entries = vec![0; count * ENTRY];
            self.pages.read_exact_at(&mut entries, start / self.page_size * ENTRY as u64)?;
            for (page, entry) in
                (start..end).step_by(self.page_size as usize).zip(entries.chunks(ENTRY))
            {
                let flags = entry.try_into().map_or(0, u64::from_ne_bytes);
                if flags & IN_MEMORY != 0 && flags & OF_FILE != 0 {
                    // Writing makes the kernel copy the page. Its contents remain the same.
                    let mut byte = [0];
                    self.contents.read_exact_at(&mut byte, page)?;
                    self.contents.write_all_at(&byte, page)?;
                }
            }
        }
        Ok(())
    }
}

fn may_drop_pages(path: &str) -> bool {
    !statfs(path).is_ok_and(|found| KEEP_LOCKED_PAGES.contains(&found.filesystem_type()))
}

/// Paths and addresses of the mapped files that this process cannot change, from the contents of `/proc/self/maps`.
fn read_only_files(maps: &str) -> Vec<(&str, Range<u64>)> {
    let address = |text| u64::from_str_radix(text, 16).ok();
    maps.lines()
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [range, permissions, _, _, _, path, ..] = fields.as_slice() else { return None };
            let (start, end) = range.split_once('-')?;
            (path.starts_with('/') && permissions.starts_with("r-") && permissions.ends_with('p'))
                .then_some((*path, address(start)?..address(end)?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_pages_of_this_program_are_copied_if_they_can_be_dropped() {
        let own = OwnMemory::open(|_| true).unwrap();
        let page = (read_only_files as *const () as u64) / own.page_size;
        let of_file = || {
            let mut entry = [0; ENTRY];
            own.pages.read_exact_at(&mut entry, page * ENTRY as u64).unwrap();
            u64::from_ne_bytes(entry) & OF_FILE != 0
        };
        assert_eq!(
            read_only_files(
                "10-20 r-xp 0 08:01 7 /a\n20-30 rw-p 0 08:01 7 /a\n30-40 r-xp 0 0 0 [vdso]"
            ),
            [("/a", 16..32)]
        );
        assert!(may_drop_pages("/proc/self/maps") && may_drop_pages("/no/such/file"));
        OwnMemory::open(|_| false).unwrap().copy_used_pages().unwrap();
        assert!(of_file());
        own.copy_used_pages().unwrap();
        assert!(!of_file());
    }
}
