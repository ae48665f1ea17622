//! Chooses the timeline and the backup for a restore.

use howdah_core::cluster::backup::catalog::{Backup, Flaw, Reach};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{RestorePlan, Target};
use howdah_core::{HistoryEntry, Lsn, WallTime};

use crate::branches::Branch;
use crate::{BackupError, Contents, Engine, Result, file_name};

#[derive(Clone, Debug)]
pub struct Request {
    pub target: Target,
    /// Restores the branch that the last restore has replaced.
    pub undo: bool,
    /// The label of the backup; by default, the newest suitable one.
    pub from: Option<String>,
    /// `Target::Latest` may end before a gap.
    pub accept_gap: bool,
    /// No data is replaced, so a backup with damaged pages is better than none.
    pub replaces_nothing: bool,
}

impl Request {
    pub fn new(target: Target) -> Self {
        Self { target, undo: false, from: None, accept_gap: false, replaces_nothing: false }
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub target: Target,
    pub path: WalPath,
    pub backup: Backup,
    pub reach: Reach,
    /// Set if `howdah recover` was run after the target time: the point from which the survivors continued. Another store
    /// can have commits of the lost leader beyond this point.
    pub later_recovery: Option<HistoryEntry>,
}

/// `accept_gap` is how the user sets that field of the request.
pub async fn plan(
    engine: &impl Engine,
    contents: &Contents,
    request: Request,
    accept_gap: &str,
) -> Result<Plan> {
    let (mut branch, mut later_recovery) = (Branch::newest(engine, contents).await?, None);
    if request.undo {
        let restored = branch
            .restored
            .ok_or_else(|| BackupError("the cluster was never restored".to_owned()))?;
        branch = Branch::of(engine, contents, restored.previous).await?;
    } else if let Target::Time(micros) = request.target {
        let time = WallTime(micros / 1000);
        branch = branch.at(engine, contents, time).await?;
        let mut recoveries = branch.recoveries_after(engine, contents, time).await?;
        later_recovery = recoveries.pop().map(|(fork, _)| fork);
    }
    let path = branch.path;
    let backup = choose_backup(contents, &path, &request)?.clone();
    let (reach, target) = (contents.catalog.reach(&path, backup.start), request.target);
    if let Some(gap) = reach.gap.filter(|_| target == Target::Latest && !request.accept_gap) {
        return Err(BackupError(format!(
            "the archive lacks the segment {}, so later commits cannot be restored; {accept_gap} restores the earlier ones",
            file_name(gap, path.segment_size)
        )));
    }
    Ok(Plan { target, path, backup, reach, later_recovery })
}

fn choose_backup<'a>(
    contents: &'a Contents,
    path: &'a WalPath,
    request: &Request,
) -> Result<&'a Backup> {
    let (catalog, target) = (&contents.catalog, &request.target);
    let backup = match &request.from {
        None => catalog.backup_for(path, target),
        Some(label) => catalog.usable(path).find(|it| it.label == *label && it.precedes(target)),
    };
    let backup = backup.ok_or_else(|| {
        let text = "no suitable backup with all its files and WAL ends before this target; see `howdah backup list`";
        BackupError(text.to_owned())
    })?;
    if backup.flaw == Some(Flaw::DamagedPages)
        && request.from.is_none()
        && !request.replaces_nothing
    {
        return Err(BackupError(format!(
            "each backup before this target contains damaged pages; `--from {}` restores one nevertheless",
            backup.label
        )));
    }
    Ok(backup)
}

impl Plan {
    pub fn for_log(&self) -> RestorePlan {
        let last = Lsn(self.reach.end.0.saturating_sub(self.path.segment_size));
        RestorePlan {
            target: self.target.clone(),
            backup: self.backup.label.clone(),
            timeline: self.path.timeline,
            needs_all_wal: false,
            must_reach: if self.target == Target::Latest { last } else { Lsn(0) },
        }
    }
}
