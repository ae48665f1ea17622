//! Keeps the guard's code in memory, because the disk with the program can hang at the deadline.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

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
    /// Those of the others, if the limit of locked memory is too low for all of them.
    unlocked: Vec<Range<u64>>,
}

impl OwnMemory {
    /// Locks the memory: each page remains there after its first use.
    pub fn lock() -> Option<Self> {
        // SAFETY: takes only flags.
        let result = unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_ONFAULT) };
        // The limit counts unused pages, too. The usual 8 MB are enough only for those in use.
        Self::open(may_drop_pages, result == 0)
            .inspect_err(|error| {
                log!(
                    "cannot lock its memory: {error}; if the disk with the program hangs, so can the \
                     guard"
                );
            })
            .ok()
    }

    fn open(may_drop_pages: impl Fn(&str) -> bool, is_locked: bool) -> io::Result<Self> {
        let maps = String::from_utf8_lossy(&fs::read("/proc/self/maps")?).into_owned();
        if !is_locked {
            // Without swap space, stack and heap stay in memory even if this fails.
            mappings(&maps, "rw").iter().for_each(|(_, addresses)| _ = lock_pages(addresses));
        }
        let (droppable, others): (Vec<_>, Vec<_>) =
            read_only_files(&maps).into_iter().partition(|(path, _)| may_drop_pages(path));
        let page_size = sysconf(SysconfVar::PAGE_SIZE)?.and_then(|size| u64::try_from(size).ok());
        Ok(Self {
            contents: File::options().read(true).write(true).open("/proc/self/mem")?,
            pages: File::open("/proc/self/pagemap")?,
            page_size: page_size.unwrap_or(4096),
            droppable: droppable.into_iter().map(|(_, addresses)| addresses).collect(),
            unlocked: others.into_iter().filter(|_| !is_locked).map(|(_, range)| range).collect(),
        })
    }

    /// Keeps the used pages in memory. Where a lock is impossible or not sufficient, this process gets its own copies of
    /// them, which need up to 10 MB.
    pub fn keep_used_pages(&self) -> io::Result<()> {
        let droppable = self.droppable.iter().map(|addresses| (addresses, false));
        for (addresses, can_lock) in
            droppable.chain(self.unlocked.iter().map(|range| (range, true)))
        {
            for page in self.used_pages_of_file(addresses)? {
                if !(can_lock && lock_pages(&(page..page + self.page_size))) {
                    // Writing makes the kernel copy the page. Its contents remain the same.
                    let mut byte = [0];
                    self.contents.read_exact_at(&mut byte, page)?;
                    self.contents.write_all_at(&byte, page)?;
                }
            }
        }
        Ok(())
    }

    fn used_pages_of_file(&self, &Range { start, end }: &Range<u64>) -> io::Result<Vec<u64>> {
        let count = usize::try_from((end - start) / self.page_size).unwrap_or(0);
        let mut entries = vec![0; count * ENTRY];
        self.pages.read_exact_at(&mut entries, start / self.page_size * ENTRY as u64)?;
        let is_used = |entry: &[u8]| {
            let flags = entry.try_into().map_or(0, u64::from_ne_bytes);
            flags & IN_MEMORY != 0 && flags & OF_FILE != 0
        };
        let pages = (start..end).step_by(self.page_size as usize).zip(entries.chunks(ENTRY));
        Ok(pages.filter(|(_, entry)| is_used(entry)).map(|(page, _)| page).collect())
    }
}

/// Returns whether the limit of locked memory was sufficient.
fn lock_pages(&Range { start, end }: &Range<u64>) -> bool {
    // SAFETY: changes no contents, and the kernel checks the addresses.
    unsafe { libc::mlock(start as *const libc::c_void, (end - start) as usize) == 0 }
}

fn may_drop_pages(path: &str) -> bool {
    !statfs(path).is_ok_and(|found| KEEP_LOCKED_PAGES.contains(&found.filesystem_type()))
}

/// Paths and addresses of the mapped files that this process cannot change, from the contents of `/proc/self/maps`.
fn read_only_files(maps: &str) -> Vec<(&str, Range<u64>)> {
    mappings(maps, "r-").into_iter().filter(|(path, _)| path.starts_with('/')).collect()
}

/// The private mappings whose permissions begin with `access`. The path of an anonymous one is empty.
fn mappings<'a>(maps: &'a str, access: &str) -> Vec<(&'a str, Range<u64>)> {
    let address = |text| u64::from_str_radix(text, 16).ok();
    maps.lines()
        .filter_map(|line| {
            let mut fields = line.split_whitespace();
            let (start, end) = fields.next()?.split_once('-')?;
            let permissions = fields.next()?;
            (permissions.starts_with(access) && permissions.ends_with('p'))
                .then_some((fields.nth(3).unwrap_or_default(), address(start)?..address(end)?))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_pages_of_this_program_are_copied_if_they_can_be_dropped() {
        let own = OwnMemory::open(|_| true, true).unwrap();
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
        OwnMemory::open(|_| false, true).unwrap().keep_used_pages().unwrap();
        assert!(of_file());
        own.keep_used_pages().unwrap();
        assert!(!of_file());
    }
}
