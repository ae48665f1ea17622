//! Keeps a rewind from destroying the data for lack of room (rule B3).

use std::time::Duration;

use howdah_core::message::size;
use howdah_os::volume::free_bytes;
use howdah_pgdata::create::clone::{PREPARATION_IDLE_LIMIT, Source};
use howdah_pgdata::create::rewind;
use howdah_pgdata::create::rewind_room::{Room, copy_fits, files_of, room_for};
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

/// Fails before the data is changed, if the rewind would not fit. Removes dropped relations first if it fits only without them.
pub(super) async fn make(postgres: &LocalPostgres, source: &Source) -> Result<(), RequestError> {
    let (_, password) = postgres.roles.passwords()?;
    let session = rewind::connect(source, &password, LOGIN_LIMIT).await;
    // pg_rewind gets the same time for the same list.
    let session = session.map_err(RequestError::of_source)?.with_timeout(PREPARATION_IDLE_LIMIT);
    let files = match files_of(&session).await {
        // pg_rewind can read names that are invalid in the database's encoding.
        Err(why @ (SessionError::Statement { .. } | SessionError::Answer { .. })) => {
            tracing::warn!(%why, "cannot find out whether the rewind fits on the volume");
            return Ok(());
        }
        other => other.map_err(RequestError::of_source)?,
    };
    drop(session);
    let data_dir = postgres.data_dir();
    let planning =
        move || room_for(&data_dir, &files).map(|room| (room, copy_fits(&data_dir, &files)));
    match howdah_os::spawn_blocking(planning).await?? {
        (Room::Without(dropped), _) if dropped.is_empty() => Ok(()),
        (Room::Without(dropped), _) => {
            tracing::info!(
                "removing {} files that the leader no longer has, to make room for the rewind",
                dropped.len()
            );
            Marker::Rewinding.set(&postgres.data_dir())?;
            let remove = move || {
                dropped
                    .iter()
                    .try_for_each(|path| std::fs::remove_file(path).context("remove", path))
            };
            Ok(howdah_os::spawn_blocking(remove).await??)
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
