//! The request for a new group that `howdah adopt` leaves in the Raft directory.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use howdah_core::WallTime;
use howdah_core::options::raft::ADOPT;
use howdah_os::files::sync_dir;

use crate::Options;

/// Does what `howdah adopt` has done on another member at this time. The file's time is that of the request.
pub(crate) fn request_adoption(options: &Options, at: WallTime) -> io::Result<()> {
    let file = std::fs::File::create(options.dir.join(ADOPT))?;
    file.set_modified(UNIX_EPOCH + Duration::from_millis(at.0))?;
    file.sync_all().and_then(|()| sync_dir(&options.dir))
}
