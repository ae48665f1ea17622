//! Chooses the timeline and the backup for a restore, and finds out where the recovery will end.

use std::path::Path;

use howdah_core::backup::catalog::{Backup, Reach};
use howdah_core::backup::wal::WalPath;
use howdah_core::backup::{RestorePlan, Target};
use howdah_core::{Lsn, Position, WallTime};
use howdah_postgres::files::IoContext as _;
use howdah_postgres::install::Install;
use howdah_postgres::saved_wal::Transaction;
use jiff::Timestamp;

use crate::branches::Branch;
use crate::{
    BackupError, Contents, Engine, Result, file_name, parse_time, timestamp, wal, work_dir,
};

/// At most this many segments are read in each direction to find the last commit.
const SEARCHED: usize = 16;
/// The list of the commits in a larger segment can exceed the limit for the output of a program.
const MAX_SEARCHED_SIZE: u64 = 32 << 20;

#[derive(Clone, Debug)]
pub struct Request {
    pub target: Target,
    /// Restores the branch that the last restore has replaced.
    pub undo: bool,
    /// The label of the backup; by default, the newest suitable one.
    pub from: Option<String>,
    /// `Target::Latest` may end before a gap.
    pub accept_gap: bool,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub target: Target,
    pub path: WalPath,
    pub backup: Backup,
    pub reach: Reach,
    /// The number of segments in `reach` that the recovery needs, as far as the archive's list of files shows it.
    pub needed: usize,
}

pub async fn plan(engine: &impl Engine, contents: &Contents, request: Request) -> Result<Plan> {
    let (mut branch, target) = (Branch::newest(engine, contents).await?, request.target);
    if request.undo {
        let restored = branch
            .restored
            .ok_or_else(|| BackupError("the cluster was never restored".to_owned()))?;
        branch = Branch::of(engine, contents, restored.previous).await?;
    } else if let Target::Time(micros) = target {
        branch = branch.at(engine, contents, WallTime(micros / 1000)).await?;
    }
    let (catalog, path) = (&contents.catalog, branch.path);
    let backup = match &request.from {
        None => catalog.backup_for(&path, &target),
        Some(label) => catalog.usable(&path).find(|it| it.label == *label && it.precedes(&target)),
    };
    let none = || {
        BackupError("no suitable backup with complete WAL ends before this target; see `howdah backup list`".to_owned())
    };
    let backup = backup.ok_or_else(none)?.clone();
    let reach = catalog.reach(&path, backup.start);
    if let Some(gap) = reach.gap.filter(|_| target == Target::Latest && !request.accept_gap) {
        return Err(BackupError(format!(
            "the archive lacks the segment {}, so later commits cannot be restored; --accept-gap restores the earlier ones",
            file_name(gap, path.segment_size)
        )));
    }
    let is_before = |segment: &&Position| match &target {
        Target::Time(micros) => {
            catalog.segments.get(segment).is_some_and(|at| at.0 + 1000 <= micros / 1000)
        }
        Target::Lsn(lsn) => path.after(**segment).lsn <= *lsn,
        Target::Name(_) | Target::Latest => true,
    };
    let needed =
        (reach.segments.iter().take_while(is_before).count() + 1).min(reach.segments.len());
    Ok(Plan { target, path, backup, reach, needed })
}

impl Plan {
    pub fn for_log(&self) -> RestorePlan {
        let last = self.reach.segments.last().filter(|_| self.target == Target::Latest);
        let (target, backup) = (self.target.clone(), self.backup.label.clone());
        RestorePlan {
            target,
            backup,
            timeline: self.path.timeline,
            must_reach: last.map_or(Lsn(0), |it| it.lsn),
        }
    }

    /// The amount of data and WAL that the restore reads.
    pub fn bytes(&self) -> u64 {
        self.backup.bytes + self.needed as u64 * self.path.segment_size
    }

    /// The time of the last commit that the restore will contain; `None` if it was not found.
    ///
    /// # Errors
    /// Fails also if the archive ends before the target, because the recovery would then fail.
    pub async fn last_commit(
        &self,
        engine: &impl Engine,
        install: &Install,
        data_dir: &Path,
    ) -> Result<Option<Timestamp>> {
        if matches!(self.target, Target::Name(_)) || self.path.segment_size > MAX_SEARCHED_SIZE {
            return Ok(None);
        }
        let dir = work_dir(data_dir);
        let scratch = tempfile::tempdir_in(&dir).context("create a directory in", &dir)?;
        let read = |segment: Position| {
            commits(
                engine,
                install,
                (data_dir, scratch.path()),
                file_name(segment, self.path.segment_size),
            )
        };
        self.search(read).await
    }

    async fn search<F: Future<Output = Result<Vec<Commit>>>>(
        &self,
        read: impl Fn(Position) -> F,
    ) -> Result<Option<Timestamp>> {
        let is_restored = |commit: &Commit| match self.target {
            Target::Time(micros) => commit.at <= timestamp(micros),
            Target::Lsn(lsn) => commit.lsn <= lsn,
            Target::Name(_) | Target::Latest => true,
        };
        let (earlier, later) = self.reach.segments.split_at(self.needed.saturating_sub(1));
        let (mut last, mut is_reached) = (None, self.target == Target::Latest);
        for segment in later.iter().take(SEARCHED) {
            let commits = read(*segment).await?;
            last = commits.iter().take_while(|it| is_restored(it)).last().map(|it| it.at).or(last);
            if !commits.iter().all(is_restored) {
                is_reached = true;
                break;
            }
        }
        if !is_reached && later.len() > SEARCHED {
            return Ok(None);
        }
        for segment in earlier.iter().rev().take(SEARCHED) {
            if last.is_none() {
                last = read(*segment).await?.iter().rfind(|it| is_restored(it)).map(|it| it.at);
            }
        }
        if is_reached {
            return Ok(last);
        }
        let end = if self.reach.gap.is_some() { "has a gap" } else { "ends" };
        let last = last.map(|at| format!(", after a commit at {at}")).unwrap_or_default();
        Err(BackupError(format!(
            "the archive {end} before this target{last}; choose an earlier one, or --latest"
        )))
    }
}

struct Commit {
    lsn: Lsn,
    at: Timestamp,
}

async fn commits(
    engine: &impl Engine,
    install: &Install,
    (data_dir, scratch): (&Path, &Path),
    name: String,
) -> Result<Vec<Commit>> {
    let file = scratch.join(&name);
    wal::fetch(engine, data_dir, &name, &file).await?;
    let records = wal::records(install, &file, "Transaction").await?;
    howdah_postgres::files::remove_if_there(&file)?;
    let commit = |it: &Transaction| {
        // The id of a prepared transaction precedes the time.
        let time = if it.kind == "COMMIT" { &it.detail } else { it.detail.split_once(": ")?.1 };
        Some(Commit { lsn: it.lsn.parse().ok()?, at: parse_time(time)? })
    };
    Ok(records.iter().filter(|it| it.kind.starts_with("COMMIT")).filter_map(commit).collect())
}
