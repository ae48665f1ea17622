//! Removes an incomplete WAL record that would keep a standby from following a new leader.
//!
//! If a primary fails while it writes a record, the next timeline begins where this record begins. A standby that has
//! the record up to the end of a segment asks the new leader for the next segment. The leader has not reached that
//! segment, and PostgreSQL repeats the request instead of reading the record again.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use howdah_core::{Lsn, Position, Timeline};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::files::{FileError, IoContext as _};
use howdah_pgdata::wal::history;
use howdah_pgdata::wal::walscan::{WalScan, segment_name};

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Removes such a record from the WAL of the stopped server. No commit depends on an incomplete record.
pub(super) async fn remove(postgres: &LocalPostgres) -> Result<(), RequestError> {
    let chain = postgres.state().timelines.chain();
    if chain.len() < 2 {
        return Ok(());
    }
    let data_dir = postgres.data_dir();
    let control = ControlData::read(postgres.install(), &data_dir).await?;
    let dir = data_dir.clone();
    let facts = control.clone();
    let found = howdah_os::spawn_blocking(move || find(&dir, &facts, &chain)).await?;
    let Some((fork, start)) = found else { return Ok(()) };
    // In data with another history, the fork point can be in the middle of a valid record.
    if postgres.data.disk_end(&control).await?.0 != fork {
        return Ok(());
    }
    let wal_dir = data_dir.join("pg_wal");
    let at = Position { lsn: start, ..fork };
    howdah_os::spawn_blocking(move || erase(&wal_dir, at, control.wal_segment_size)).await??;
    tracing::info!("removed an incomplete WAL record at {fork}, where the next timeline begins");
    Ok(())
}

/// The last fork point at which the WAL has such a record, and the record's first byte.
fn find(
    data_dir: &Path,
    control: &ControlData,
    chain: &[(Timeline, Option<Lsn>)],
) -> Option<(Position, Lsn)> {
    let since_checkpoint =
        chain.iter().rev().take_while(|(timeline, _)| *timeline >= control.scan_start().timeline);
    since_checkpoint.filter_map(|(timeline, end)| Some((*timeline, (*end)?))).find_map(
        |(timeline, lsn)| {
            let history = history::read_history(data_dir, timeline).unwrap_or_default();
            let start = WalScan::of(data_dir, control, &history, timeline).torn_record(lsn)?;
            Some((Position { timeline, lsn }, start))
        },
    )
}

/// Sets the length of the record at `start` to 0, which marks the end of the WAL.
fn erase(wal_dir: &Path, start: Position, segment_size: u64) -> Result<(), FileError> {
    let name = segment_name(start.timeline, start.lsn.0 / segment_size, segment_size);
    // The archive may have the original already, and would reject a file that differs. It does not need this one: the
    // segment of the next timeline contains all of its complete records.
    let ready = wal_dir.join(format!("archive_status/{name}.ready"));
    if ready.exists() {
        std::fs::rename(&ready, ready.with_extension("done")).context("rename", &ready)?;
    }
    let path = wal_dir.join(name);
    let file = OpenOptions::new().write(true).open(&path).context("open", &path)?;
    file.write_all_at(&[0; 4], start.lsn.0 % segment_size).context("write", &path)?;
    file.sync_data().context("sync", &path)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_the_length_is_erased_and_the_segment_is_not_archived() {
        let (dir, name) = (tempfile::tempdir().unwrap(), "000000020000000000000003");
        let status = dir.path().join("archive_status").join(name);
        fs::create_dir(dir.path().join("archive_status")).unwrap();
        fs::write(status.with_extension("ready"), "").unwrap();
        fs::write(dir.path().join(name), [7; 16]).unwrap();
        let start = Position { timeline: Timeline(2), lsn: Lsn((3 << 20) + 8) };
        erase(dir.path(), start, 1 << 20).unwrap();
        assert_eq!(
            fs::read(dir.path().join(name)).unwrap(),
            [[7; 4], [7; 4], [0; 4], [7; 4]].concat()
        );
        assert!(status.with_extension("done").exists() && !status.with_extension("ready").exists());
    }
}
