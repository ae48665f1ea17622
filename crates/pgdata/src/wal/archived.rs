//! Makes room in `pg_wal` when PostgreSQL cannot: it removes archived segments only at a checkpoint, and on a full volume it
//! does not even start.

use std::path::{Path, PathBuf};

use howdah_core::{Lsn, Position};

use super::saved_wal::segment_of;
use crate::data::layout::entries;
use crate::data::signals;
use crate::files::{self, FileError, IoContext as _};

/// The beginning of a slot's file, and the offset of `restart_lsn` in it (`ReplicationSlotOnDisk`).
const SLOT_MAGIC: u32 = 0x0105_1CA1;
const RESTART_LSN_AT: usize = 96;

fn status_file(segment_file: &Path, status: &str) -> PathBuf {
    let name = segment_file.file_name().unwrap_or_default();
    segment_file.with_file_name("archive_status").join(name).with_extension(status)
}

fn segment_in(file: &Path, segment_size: u64) -> Option<Position> {
    let (timeline, number) = segment_of(file.file_stem()?.to_str()?, segment_size)?;
    Some(Position { timeline, lsn: Lsn(number * segment_size) })
}

/// The segments that PostgreSQL keeps until they are archived.
pub fn waiting(data_dir: &Path, segment_size: u64) -> Result<Vec<Position>, FileError> {
    let statuses = entries(&data_dir.join("pg_wal/archive_status"))?;
    let ready = statuses
        .iter()
        .filter(|file| file.extension().is_some_and(|extension| extension == "ready"));
    Ok(ready.filter_map(|file| segment_in(file, segment_size)).collect())
}

/// Removes the archived segments that neither a recovery nor a slot needs, and tells PostgreSQL that the other ones are
/// archived. `redo` is the start of the last checkpoint, and `size` that of a segment. Returns the number of removed segments.
pub fn remove_unneeded(
    data_dir: &Path,
    (redo, size): (Lsn, u64),
    is_archived: impl Fn(Position) -> bool,
) -> Result<u64, FileError> {
    let needed = oldest_needed(data_dir, redo)?;
    let mut removed = 0;
    for file in entries(&data_dir.join("pg_wal"))? {
        let segment = segment_in(&file, size).filter(|_| file.extension().is_none());
        let Some(segment) = segment.filter(|segment| is_archived(*segment)) else { continue };
        let [ready, done] = ["ready", "done"].map(|status| status_file(&file, status));
        if segment.lsn.0 + size < needed.0 {
            for path in [&file, &ready, &done] {
                files::remove_if_there(path)?;
            }
            removed += 1;
        } else if files::exists(&ready)? {
            std::fs::rename(&ready, done).context("rename", &ready)?;
        }
    }
    Ok(removed)
}

fn oldest_needed(data_dir: &Path, redo: Lsn) -> Result<Lsn, FileError> {
    let backup = signals::backup_start(data_dir)?.map(|start| start.lsn);
    let mut oldest = backup.map_or(redo, |start| start.min(redo));
    for slot in entries(&data_dir.join("pg_replslot"))? {
        let state = files::read_if_there(&slot.join("state"))?;
        oldest = state.as_deref().and_then(restart_lsn).map_or(oldest, |lsn| lsn.min(oldest));
    }
    Ok(oldest)
}

/// `None` if the slot retains no WAL. A file of an unknown format retains all of it.
fn restart_lsn(state: &[u8]) -> Option<Lsn> {
    let bytes = state.get(RESTART_LSN_AT..).and_then(<[u8]>::first_chunk);
    match bytes.filter(|_| state.starts_with(&SLOT_MAGIC.to_ne_bytes())) {
        Some(bytes) => Some(Lsn(u64::from_ne_bytes(*bytes))).filter(|lsn| lsn.0 > 0),
        None => Some(Lsn(0)),
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::Timeline;

    use super::*;
    use crate::wal::walscan::segment_name;

    const SIZE: u64 = 1 << 20;

    #[test]
    fn only_archived_segments_before_the_checkpoint_and_all_slots_are_removed() {
        let slot = |number: u64| {
            [
                &SLOT_MAGIC.to_ne_bytes()[..],
                &[0; RESTART_LSN_AT - 4],
                &(number * SIZE).to_ne_bytes(),
            ]
            .concat()
        };
        for (state, archived, removed) in
            [(slot(0), 9, 4), (slot(0), 3, 2), (slot(4), 9, 2), (b"unknown".to_vec(), 9, 0)]
        {
            let root = tempfile::tempdir().unwrap();
            let dir = root.path();
            for name in ["pg_wal/archive_status", "pg_replslot/one"] {
                std::fs::create_dir_all(dir.join(name)).unwrap();
            }
            std::fs::write(dir.join("pg_replslot/one/state"), state).unwrap();
            for number in 1..10 {
                let file = dir.join("pg_wal").join(segment_name(Timeline(1), number, SIZE));
                std::fs::write(status_file(&file, "ready"), "").unwrap();
                std::fs::write(file, "").unwrap();
            }
            let is_archived = |segment: Position| segment.lsn.0 < archived * SIZE;
            assert_eq!(remove_unneeded(dir, (Lsn(6 * SIZE), SIZE), is_archived).unwrap(), removed);
            assert_eq!(waiting(dir, SIZE).unwrap().len() as u64, 10 - archived);
        }
    }
}
