//! Copies an unlogged GiST index so that it works after a recovery.
//!
//! Such an index numbers the changes of its pages with a counter of the server, which a recovery resets. An insertion that
//! meets a higher number never ends. The copy has the numbers of an index that has just been built.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, BufWriter, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use super::page::{SEGMENT_BYTES, has_right_checksum, set_checksum};
use crate::files::{FileError, IoContext as _};

/// The last two bytes of each page.
const PAGE_ID: u16 = 0xFF81;
/// The end of a page has the number of its last split, its right link, flags and [`PAGE_ID`].
const SPECIAL_BYTES: usize = 16;
const POSITION_BYTES: usize = 8;
const SYNC_BYTES: u64 = 64 << 20;

/// The size of a page, if this initial fork is that of a GiST index, which is one page.
pub(super) fn page_bytes(initial: &Path) -> Result<Option<usize>, FileError> {
    let page = fs::read(initial).context("read", initial)?;
    Ok((page.len() >= 1024 && page.ends_with(&PAGE_ID.to_ne_bytes())).then_some(page.len()))
}

/// Copies one segment of the main fork, and calls `step` after each page.
pub(super) fn copy(
    from: &Path,
    to: &Path,
    page_bytes: usize,
    has_checksums: bool,
    step: impl Fn(),
) -> Result<(), FileError> {
    let copy = || {
        let source = File::open(from)?;
        let metadata = source.metadata()?;
        let target = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(metadata.permissions().mode())
            .open(to)?;
        let (mut reader, mut writer) =
            (BufReader::with_capacity(1 << 20, source), BufWriter::with_capacity(1 << 20, &target));
        let segment: u64 =
            from.extension().and_then(|number| number.to_str()?.parse().ok()).unwrap_or(0);
        let mut page = vec![0; page_bytes];
        for offset in (0..metadata.len()).step_by(page_bytes) {
            reader.read_exact(&mut page)?;
            let block = ((segment * SEGMENT_BYTES + offset) / page_bytes as u64) as u32;
            renumber(&mut page, has_checksums.then_some(block))?;
            writer.write_all(&page)?;
            if offset % SYNC_BYTES == SYNC_BYTES / 2 {
                target.sync_data()?;
            }
            step();
        }
        writer.flush()?;
        target.sync_data()
    };
    copy().context("copy", from)
}

/// `block` is the number of the page, if it has a checksum.
fn renumber(page: &mut [u8], block: Option<u32>) -> io::Result<()> {
    // A page that was added, but never written, has only zeros.
    if !page.ends_with(&PAGE_ID.to_ne_bytes()) {
        return Ok(());
    }
    // A new checksum must not hide damage.
    if let Some(block) = block.filter(|block| !has_right_checksum(page, *block)) {
        return Err(io::Error::other(format!("page {block} of this index is damaged; rebuild it")));
    }
    // A position is stored as its upper and its lower half.
    page[..POSITION_BYTES]
        .copy_from_slice([0_u32.to_ne_bytes(), 1_u32.to_ne_bytes()].as_flattened());
    let special = page.len() - SPECIAL_BYTES;
    page[special..special + POSITION_BYTES].fill(0);
    if let Some(block) = block {
        set_checksum(page, block);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_numbers_change_and_damage_is_not_hidden() {
        let mut page = vec![7; 8192];
        page[8190..].copy_from_slice(&PAGE_ID.to_ne_bytes());
        set_checksum(&mut page, 3);
        assert!(renumber(&mut page.clone(), Some(4)).is_err());
        renumber(&mut page, Some(3)).unwrap();
        assert_eq!((&page[8176..8184], &page[8184..8190]), (&[0; 8][..], &[7; 6][..]));
        assert!(page[10..8176].iter().all(|byte| *byte == 7));
        assert_eq!(page[..8].iter().sum::<u8>(), 1);
        renumber(&mut page, Some(3)).unwrap();
    }
}
