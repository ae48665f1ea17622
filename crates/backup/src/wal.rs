//! Reads single segments.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::{Lsn, Position};
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::wal::walscan::{Meaning, Record, WalScan};

use crate::{BackupError, Engine, Result, file_name};

pub(crate) fn scan(wal_dir: PathBuf, path: &WalPath) -> WalScan<'_> {
    WalScan {
        wal_dir,
        segment_size: path.segment_size,
        system_identifier: None,
        history: &path.ancestors,
        timeline: path.timeline,
    }
}

/// Folds the valid records that begin in a segment in `dir`.
pub(crate) async fn fold<T: Send + 'static>(
    (dir, path): (&Path, &WalPath),
    (segment, major): (Position, u32),
    mut result: T,
    add: impl Fn(&mut T, Record) + Send + 'static,
) -> Result<T> {
    let dir = dir.to_owned();
    let path = path.clone();
    let read = move || {
        let scan = scan(dir, &path);
        if let Some(mut cursor) = scan.first_record(segment.lsn) {
            scan.records(&mut cursor, (path.after(segment).lsn, major), |record| {
                add(&mut result, record);
                ControlFlow::Continue(())
            })?;
        }
        Ok(result)
    };
    howdah_os::spawn_blocking(read).await?
}

/// Fetches a segment that the archive must have. `data_dir` is any data of the cluster.
pub(crate) async fn fetch(
    engine: &impl Engine,
    data_dir: &Path,
    name: &str,
    to: &Path,
) -> Result<()> {
    let is_found = engine.fetch(data_dir, name, to).await?;
    is_found
        .then_some(())
        .ok_or_else(|| BackupError(format!("the archive lacks the segment {name}")))
}

/// Like [`fetch`], but the file appears in `pg_wal` only when it is complete.
pub(crate) async fn fetch_into_pg_wal(
    engine: &impl Engine,
    data_dir: &Path,
    name: &str,
) -> Result<()> {
    let partial = data_dir.join("pg_wal/RECOVERYXLOG");
    fetch(engine, data_dir, name, &partial).await?;
    std::fs::File::open(&partial).and_then(|file| file.sync_all()).context("flush", &partial)?;
    Ok(std::fs::rename(&partial, partial.with_file_name(name)).context("rename", &partial)?)
}

/// Fetches the segments that are missing between the last checkpoint before `fork` and `fork`. A rewind needs them, and
/// PostgreSQL removes them early, because each segment that is ended for the archive counts in full for `wal_keep_size`.
pub async fn fetch_for_rewind(
    engine: &impl Engine,
    major: u32,
    data_dir: &Path,
    (path, fork): (&WalPath, Position),
) -> Result<()> {
    let dir = data_dir.join("pg_wal");
    let mut segment = Position { timeline: fork.timeline, lsn: path.segment_start(fork.lsn) };
    let mut redo = None;
    loop {
        let name = file_name(segment, path.segment_size);
        if segment.lsn < fork.lsn && !files::exists(&dir.join(&name))? {
            fetch_into_pg_wal(engine, data_dir, &name).await?;
        }
        if redo.is_none() {
            let last_redo = move |last: &mut Option<Lsn>, record: Record| match record.meaning {
                Meaning::Checkpoint { redo, .. } if record.start < fork.lsn => *last = Some(redo),
                _ => {}
            };
            // A later timeline can have its own version of the segment.
            let ancestors =
                path.ancestors.iter().copied().filter(|entry| entry.timeline < segment.timeline);
            let own =
                WalPath { ancestors: ancestors.collect(), timeline: segment.timeline, ..*path };
            redo = fold((&dir, &own), (segment, major), None, last_redo).await?;
        }
        if segment.lsn == Lsn(0) || redo.is_some_and(|redo| redo >= segment.lsn) {
            return Ok(());
        }
        segment = path.segment(Lsn(segment.lsn.0 - 1));
    }
}
