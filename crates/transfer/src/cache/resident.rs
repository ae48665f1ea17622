//! Asks the kernel which pages of a file are in its cache. This reads nothing from the disk.

#![allow(unsafe_code, reason = "no maintained crate wraps mincore for files")]

use std::fs::File;
use std::io;
use std::num::NonZeroUsize;

use howdah_pgdata::data::kept_pages::{PIECE_PAGES, PageSet};
use howdah_pgdata::data::page::{PAGE_BYTES, SEGMENT_BYTES};
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use nix::unistd::{SysconfVar, sysconf};

use super::Pages;

/// The cached pages of a file of a relation, and the number of all its pages.
pub(super) fn cached_pages(file: &File) -> io::Result<(Pages, u64)> {
    let count = (file.metadata()?.len().min(SEGMENT_BYTES) / PAGE_BYTES as u64) as usize;
    let Some(length) = NonZeroUsize::new(count * PAGE_BYTES) else { return Ok((Pages::new(), 0)) };
    let unit = sysconf(SysconfVar::PAGE_SIZE)?.map_or(4096, |bytes| bytes as usize);
    let mut states = vec![0_u8; length.get().div_ceil(unit)];
    // SAFETY: The mapping is never accessed, so the file may change meanwhile. `states` has one byte for each of its units.
    unsafe {
        let start = mmap(None, length, ProtFlags::PROT_NONE, MapFlags::MAP_SHARED, file, 0)?;
        let asked = nix::errno::Errno::result(libc::mincore(
            start.as_ptr(),
            length.get(),
            states.as_mut_ptr(),
        ));
        munmap(start, length.get())?;
        asked?;
    }
    let mut pages = vec![0; count.div_ceil(PIECE_PAGES as usize)];
    for page in 0..count {
        let is_cached = states[page * PAGE_BYTES / unit] & 1 == 1;
        pages[page / PIECE_PAGES as usize] |=
            PageSet::from(is_cached) << (page % PIECE_PAGES as usize);
    }
    Ok((pages, count as u64))
}
