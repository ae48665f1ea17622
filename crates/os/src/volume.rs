//! The space on volumes.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};

/// A volume at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Space {
    /// The same for all paths on the volume.
    pub volume_id: u64,
    pub total_bytes: u64,
    pub used_bytes: u64,
    /// As in `df`, the space that is reserved for root does not count.
    pub free_bytes: u64,
    pub is_read_only: bool,
}

impl Space {
    /// Of the volume that contains `path`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let stat = statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
        // Some file systems, such as NFS, have no id. The device is no better in general: Btrfs has one for each subvolume.
        let volume_id = match stat.filesystem_id() {
            0 => path.metadata()?.dev(),
            id => id,
        };
        Ok(Self {
            volume_id,
            total_bytes: bytes(stat.blocks()),
            used_bytes: bytes(stat.blocks().saturating_sub(stat.blocks_free())),
            free_bytes: bytes(stat.blocks_available()),
            is_read_only: stat.flags().contains(FsFlags::ST_RDONLY),
        })
    }
}

/// The free space on the volumes of these paths, which need not exist yet. Each volume counts once.
pub fn free_bytes<'a>(paths: impl IntoIterator<Item = &'a Path>) -> u64 {
    let mut volumes = BTreeMap::new();
    for path in paths {
        if let Some(space) = path.ancestors().find_map(|dir| Space::of(dir).ok()) {
            volumes.insert(space.volume_id, space.free_bytes);
        }
    }
    volumes.values().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_counts_once_also_for_paths_that_do_not_exist() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("a/b");
        let many = free_bytes(std::iter::repeat_n(&*missing, 1000));
        assert!(many > 0 && many <= Space::of(dir.path()).unwrap().total_bytes, "{many}");
    }
}
