//! Keeps a rewind from destroying the data for lack of room (rule B3).

use std::path::PathBuf;
use std::time::Duration;

use howdah_core::Position;
use howdah_core::message::size;
use howdah_os::volume::free_bytes;
use howdah_pgdata::create::clone::{PREPARATION_IDLE_LIMIT, Source};
use howdah_pgdata::create::rewind;
use howdah_pgdata::create::rewind_room::{Room, copy_fits, files_of, room_for};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::files::IoContext as _;
use howdah_pgdata::session::SessionError;

use crate::error::RequestError;
use crate::local::LocalPostgres;

const LOGIN_LIMIT: Duration = Duration::from_secs(5);
/// With less than this, a start can fail for lack of room.
const FULL_BYTES: u64 = 64 << 20;

/// Returns the failure of a start as one of the volume, if that is nearly full. PostgreSQL tells the cause only to its log, for
/// which there may be no room either.
pub(super) fn blame_full_volume(postgres: &LocalPostgres, error: RequestError) -> RequestError {
    let data_dir = postgres.data_dir();
    let dirs = [data_dir.join("pg_wal"), data_dir];
    match dirs.iter().any(|dir| free_bytes([dir.as_path()]) < FULL_BYTES) {
        true => RequestError::OwnVolume(error.to_string()),
        false => error,
    }
}

/// Fails before the data is changed, if the rewind would not fit. Removes dropped relations first if it fits only without them,
/// and returns whether it has done so. The data is then unusable until pg_rewind has copied the source's changes.
pub(super) async fn make(
    postgres: &LocalPostgres,
    source: &Source,
    control: &ControlData,
    fork: Position,
) -> Result<bool, RequestError> {
    // pg_rewind does nothing if only WAL that was not replayed has diverged.
    if control.checkpoint < fork.lsn && control.min_recovery_end.lsn <= fork.lsn {
        return Ok(false);
    }
    let (_, password) = postgres.roles.passwords()?;
    let session = rewind::connect(source, &password, LOGIN_LIMIT).await;
    // pg_rewind gets the same time for the same list.
    let session = session.map_err(RequestError::of_source)?.with_timeout(PREPARATION_IDLE_LIMIT);
    let files = match files_of(&session).await {
        // pg_rewind can read names that are invalid in the database's encoding.
        Err(why @ (SessionError::Statement { .. } | SessionError::Answer { .. })) => {
            tracing::warn!(%why, "cannot find out whether the rewind fits on the volume");
            return Ok(false);
        }
        other => other.map_err(RequestError::of_source)?,
    };
    drop(session);
    let data_dir = postgres.data_dir();
    let wal_end = (postgres.data.disk_end(control).await?.0.lsn, control.wal_segment_size);
    let planning = move || {
        room_for(&data_dir, &files, wal_end).map(|room| (room, copy_fits(&data_dir, &files)))
    };
    match howdah_os::spawn_blocking(planning).await?? {
        (Room::Without { unused, dropped }, _) => {
            let lacks_files = !dropped.is_empty();
            if lacks_files {
                let count = dropped.len();
                tracing::info!(
                    "removing {count} files that the leader no longer has, to make room for the rewind"
                );
                Marker::Rewinding.set(&postgres.data_dir())?;
            }
            let remove = |path: &PathBuf| std::fs::remove_file(path).context("remove", path);
            howdah_os::spawn_blocking(move || unused.iter().chain(&dropped).try_for_each(remove))
                .await??;
            Ok(lacks_files)
        }
        (Room::Lacks { dir, bytes }, copy_fits) => {
            let why = format!(
                "the rewind needs {} more on the volume of {}; free some space, or enlarge the volume",
                size(bytes),
                dir.display()
            );
            Err(if copy_fits { RequestError::Failed(why) } else { RequestError::OwnVolume(why) })
        }
    }
}
