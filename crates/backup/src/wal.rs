//! Fetches single segments, and reads their records.

use std::path::Path;

use howdah_core::backup::wal::WalPath;
use howdah_core::{Lsn, Position};
use howdah_postgres::files::{self, IoContext as _};
use howdah_postgres::install::Install;
use howdah_postgres::saved_wal::{Transaction, transaction_of};
use howdah_postgres::tool::Tool;

use crate::{Engine, Result, file_name};

/// `data_dir` is any data of the cluster.
pub(crate) async fn fetch(
    engine: &impl Engine,
    data_dir: &Path,
    name: &str,
    to: &Path,
) -> Result<()> {
    let command = engine.fetch_command();
    let tool = command.iter().skip(1).fold(Tool::at(command[0].clone().into()), Tool::arg);
    tool.arg(data_dir).arg(name).arg(to).run(|_| ()).await?;
    Ok(())
}

/// The records of one resource manager, with times in UTC.
pub(crate) async fn records(
    install: &Install,
    file: &Path,
    manager: &str,
) -> Result<Vec<Transaction>> {
    let dump = Tool::new(install, "pg_waldump").env("TZ", "UTC").arg(format!("--rmgr={manager}"));
    // It fails at the end of the file.
    let output = dump.arg(file).run_unchecked(|_| ()).await?.stdout;
    Ok(output.lines().filter_map(transaction_of).collect())
}

/// Fetches the segments that are missing between the last checkpoint before `fork` and `fork`. A rewind needs them, and
/// PostgreSQL removes them early, because each segment that is ended for the archive counts in full for `wal_keep_size`.
pub async fn fetch_for_rewind(
    engine: &impl Engine,
    install: &Install,
    data_dir: &Path,
    (path, fork): (&WalPath, Position),
) -> Result<()> {
    let dir = data_dir.join("pg_wal");
    let mut segment = Position { timeline: fork.timeline, lsn: path.segment_start(fork.lsn) };
    let mut redo = None;
    loop {
        let name = file_name(segment, path.segment_size);
        let (file, partial) = (dir.join(&name), dir.join("RECOVERYXLOG"));
        if segment.lsn < fork.lsn && !files::exists(&file)? {
            fetch(engine, data_dir, &name, &partial).await?;
            std::fs::File::open(&partial)
                .and_then(|it| it.sync_all())
                .context("flush", &partial)?;
            std::fs::rename(&partial, &file).context("rename", &partial)?;
        }
        if redo.is_none() {
            redo = records(install, &file, "XLOG")
                .await?
                .iter()
                .rev()
                .find_map(|it| redo_before(it, fork.lsn));
        }
        if segment.lsn == Lsn(0) || redo.is_some_and(|redo| redo >= segment.lsn) {
            return Ok(());
        }
        segment = path.segment(Lsn(segment.lsn.0 - 1));
    }
}

/// Where the replay of a checkpoint begins, if the record is one before `end`.
fn redo_before(record: &Transaction, end: Lsn) -> Option<Lsn> {
    let is_checkpoint =
        record.kind.starts_with("CHECKPOINT_") && record.lsn.parse::<Lsn>().ok()? < end;
    record.detail.strip_prefix("redo ").filter(|_| is_checkpoint)?.split(';').next()?.parse().ok()
}
