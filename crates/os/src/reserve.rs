//! Files that keep space free for the moment when others have filled a volume.

use std::fs::File;
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use crate::volume::free_bytes;

/// The reserve of this process has this size.
const OWN_BYTES: u64 = 16 << 20;
/// Others compete for each part that is given up, so the first one is small.
const FIRST_PART_BYTES: u64 = 16 << 10;

static OWN: OnceLock<Reserve> = OnceLock::new();
static BORROWED: OnceLock<Vec<PathBuf>> = OnceLock::new();

#[derive(Clone, Debug)]
pub struct Reserve {
    pub file: PathBuf,
    /// Its full size.
    pub bytes: u64,
}

impl Reserve {
    pub fn held_bytes(&self) -> u64 {
        self.file.metadata().map_or(0, |found| found.len())
    }

    /// On its volume.
    pub fn free_bytes(&self) -> u64 {
        free_bytes([&*self.file])
    }

    /// Grows towards its full size, but leaves `spare_bytes` free.
    pub fn fill(&self, spare_bytes: u64) -> io::Result<()> {
        let held = self.held_bytes();
        if held >= self.bytes {
            return Ok(());
        }
        let added = (self.bytes - held).min(self.free_bytes().saturating_sub(spare_bytes));
        if added == 0 {
            return Ok(());
        }
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.file)?;
        Ok(nix::fcntl::posix_fallocate(&file, held.cast_signed(), added.cast_signed())?)
    }

    /// Gives up this much, but keeps `kept_bytes`. Returns whether it had anything to give.
    pub fn release(&self, bytes: u64, kept_bytes: u64) -> io::Result<bool> {
        let held = self.held_bytes();
        if held <= kept_bytes {
            return Ok(false);
        }
        let file = File::options().write(true).open(&self.file)?;
        file.set_len(held.saturating_sub(bytes).max(kept_bytes))?;
        // A journaling file system can reuse the blocks only after it has committed this.
        file.sync_all().map(|()| true)
    }
}

/// Lets [`with_room`] use this file, and returns the reserve that the caller is to keep filled.
pub fn use_own(file: PathBuf) -> &'static Reserve {
    OWN.get_or_init(|| Reserve { file, bytes: OWN_BYTES })
}

/// Lets [`with_room`] also use these reserves, which others keep filled. They serve the volumes that the own one is not on.
pub fn borrow_from(files: Vec<PathBuf>) {
    BORROWED.get_or_init(|| files);
}

/// How much of the own reserve a write may use.
#[derive(Clone, Copy, Debug)]
pub enum Share {
    /// For the replicated log, without which the process must end.
    All,
    Half,
}

/// Repeats a write to `path` that fails for lack of space, as long as the own reserve can make room. `write` must not contain a
/// sync of data that an earlier attempt has written, because Linux may have dropped that.
pub fn with_room<T>(
    path: &Path,
    share: Share,
    mut write: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut part_bytes = FIRST_PART_BYTES;
    loop {
        match write() {
            Err(error) if is_lack_of_space(&error) && release_own(path, share, part_bytes) => {
                part_bytes *= 2
            }
            result => return result,
        }
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

fn release_own(path: &Path, share: Share, bytes: u64) -> bool {
    let device = |file: &Path| Some(file.parent()?.metadata().ok()?.dev());
    let is_on_volume = |file: &Path| device(file) == device(path);
    let Some(own) = OWN.get().filter(|own| is_on_volume(&own.file)) else {
        let mut borrowed = BORROWED.get().into_iter().flatten().filter(|file| is_on_volume(file));
        return borrowed.any(|file| {
            Reserve { file: file.clone(), bytes: 0 }.release(bytes, 0).unwrap_or(false)
        });
    };
    let kept_bytes = match share {
        Share::All => 0,
        Share::Half => own.bytes / 2,
    };
    own.release(bytes, kept_bytes).unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_files_leave_half_of_the_own_reserve_to_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let (own, path) = (use_own(dir.path().join("reserve")), dir.path().join("file"));
        own.fill(0).unwrap();
        let needing = |bytes| {
            move || match OWN_BYTES - own.held_bytes() >= bytes {
                true => Ok(()),
                false => Err(io::Error::from(io::ErrorKind::StorageFull)),
            }
        };
        with_room(&path, Share::Half, || Err::<(), _>(io::ErrorKind::NotFound.into())).unwrap_err();
        assert_eq!(own.held_bytes(), OWN_BYTES, "another error uses nothing");
        with_room(&path, Share::Half, needing(4096)).unwrap();
        assert_eq!(own.held_bytes(), OWN_BYTES - FIRST_PART_BYTES);
        with_room(&path, Share::Half, needing(OWN_BYTES)).unwrap_err();
        assert_eq!(own.held_bytes(), OWN_BYTES / 2);
        with_room(&path, Share::All, needing(OWN_BYTES)).unwrap();
    }
}
