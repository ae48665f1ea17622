//! Lets pg_rewind 14 and 15 rewind data that has no checkpoint on its last timeline.
//!
//! A primary that crashes soon after its promotion leaves such data. These versions take the timeline from the latest
//! checkpoint, and then fail to read the WAL. Later versions use the timeline of the minimum recovery point. To get the
//! same result, that timeline is written into the control file, which pg_rewind replaces anyway.

use std::path::Path;

use howdah_core::Timeline;

use crate::data::control::ControlData;
use crate::files::{self, FileError, IoContext as _};
use crate::versions;

/// The position of `checkPointCopy.ThisTimeLineID` in these versions.
const TIMELINE_AT: usize = 48;
/// The fields and their checksum fit into one sector.
const SECTOR: usize = 512;

/// Changes the control file if this is necessary, and returns its previous contents in this case. The data must not be
/// started with the changed file.
pub(crate) fn correct(
    data_dir: &Path,
    control: &ControlData,
    major: u32,
) -> Result<Option<Original>, FileError> {
    let old = control.timeline;
    let new = control.min_recovery_end.timeline;
    if versions::rewinds_without_checkpoint(major) || new <= old {
        return Ok(None);
    }
    let path = data_dir.join("global/pg_control");
    let bytes = std::fs::read(&path).context("read", &path)?;
    let Some(changed) = with_timeline(bytes.clone(), old, new) else { return Ok(None) };
    files::write_atomic(&path, &changed, 0o600)?;
    Ok(Some(Original { path, bytes }))
}

pub(crate) struct Original {
    path: std::path::PathBuf,
    bytes: Vec<u8>,
}

impl Original {
    pub(crate) fn put_back(self) -> Result<(), FileError> {
        files::write_atomic(&self.path, &self.bytes, 0o600)
    }
}

/// `None` if the file does not have the expected layout.
fn with_timeline(mut file: Vec<u8>, old: Timeline, new: Timeline) -> Option<Vec<u8>> {
    let sector = file.get_mut(..SECTOR)?;
    let checksum = |bytes: &[u8]| crc32c::crc32c(bytes).to_ne_bytes();
    let end =
        (TIMELINE_AT + 4..SECTOR - 4).find(|at| sector[*at..][..4] == checksum(&sector[..*at]))?;
    let field = &mut sector[TIMELINE_AT..][..4];
    if *field != old.0.to_ne_bytes() {
        return None;
    }
    field.copy_from_slice(&new.0.to_ne_bytes());
    let new_checksum = checksum(&sector[..end]);
    sector[end..][..4].copy_from_slice(&new_checksum);
    Some(file)
}
