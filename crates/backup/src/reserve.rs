//! Space that is set aside on the volume of `pg_wal`. If a failing store has filled that volume, PostgreSQL needs some room to
//! start before it can remove the WAL that has been archived since.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use howdah_os::volume::free_bytes;
use howdah_pgdata::files::{self, IoContext as _};

use crate::{Result, work_dir};

/// A promotion copies one segment, and begins another one.
const SEGMENTS: u64 = 4;
const MIN_BYTES: u64 = 32 << 20;
/// What the agent needs for the replicated log and its own files.
const AGENT_BYTES: u64 = 4 << 20;
/// The reserve is created only if this multiple of it is free.
const MARGIN: u64 = 3;

pub struct Reserve {
    file: PathBuf,
    bytes: u64,
}

/// Outside the data if possible, because pg_rewind would copy it.
fn file_of(data_dir: &Path) -> PathBuf {
    let usual = work_dir(data_dir);
    let wal_dir = data_dir.join("pg_wal");
    let device = |dir: &Path| dir.metadata().ok().map(|found| found.dev());
    if device(&usual) == device(&wal_dir) {
        usual.join("reserve")
    } else {
        wal_dir.join("howdah_reserve")
    }
}

impl Reserve {
    pub fn of(data_dir: &Path, segment_size: u64) -> Self {
        Self { file: file_of(data_dir), bytes: MIN_BYTES.max(SEGMENTS * segment_size) }
    }

    pub fn is_volume_full(&self) -> bool {
        free_bytes([&*self.file]) < self.bytes / 2
    }

    /// Creates or completes the file if the volume has enough room.
    pub fn fill(&self) -> Result<()> {
        let is_complete = self.file.metadata().is_ok_and(|found| found.len() >= self.bytes);
        if is_complete || free_bytes([&*self.file]) < MARGIN * self.bytes {
            return Ok(());
        }
        files::overwrite(&self.file, b"", 0o600)?;
        let file =
            std::fs::File::options().write(true).open(&self.file).context("open", &self.file)?;
        let allocated = nix::fcntl::posix_fallocate(&file, 0, self.bytes.cast_signed());
        Ok(allocated.map_err(std::io::Error::from).context("write", &self.file)?)
    }

    /// Returns whether there was a reserve.
    pub fn release(&self) -> Result<bool> {
        Ok(files::remove_if_there(&self.file)?)
    }
}

/// Gives up a small part of the reserve if nothing else is free. The agent cannot archive unless it can write the replicated log,
/// which is usually on the same volume.
pub fn make_room_for_agent(data_dir: &Path) {
    let file = file_of(data_dir);
    let Ok(found) = file.metadata() else { return };
    if free_bytes([&*file]) >= AGENT_BYTES / 2 {
        return;
    }
    let opened = std::fs::File::options().write(true).open(&file);
    match opened.and_then(|opened| opened.set_len(found.len().saturating_sub(AGENT_BYTES))) {
        Ok(()) => tracing::warn!("the volume of pg_wal is full; using a part of its reserve"),
        Err(why) => tracing::warn!(%why, "cannot use the reserve on the volume of pg_wal"),
    }
}
