use std::fmt::{Display, Formatter, Result};

use crate::cluster::backup::catalog::Flaw;
use crate::cluster::backup::progress::{Phase, TaskProgress};
use crate::cluster::backup::{BackupConflict, Done, StoreTask};

impl Display for StoreTask {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Backup { full: true } => "full backup",
            Self::Backup { full: false } => "incremental backup",
            Self::Verify => "verification of the backups",
            Self::Expire => "removal of expired backups",
            Self::Drill => "restore drill",
            Self::Restore(_) => "restore",
            Self::Discard => "removal of the previous data",
        })
    }
}

impl Display for Done {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::BackedUp { label, stored_bytes } => {
                write!(f, "{label} takes {} MB in the store", stored_bytes.div_ceil(1 << 20))
            }
            Self::Verified { backups: 1 } => f.write_str("1 backup and its WAL are intact"),
            Self::Verified { backups } => write!(f, "{backups} backups and their WAL are intact"),
            Self::Expired { backups: 1 } => f.write_str("1 backup was removed"),
            Self::Expired { backups } => write!(f, "{backups} backups were removed"),
            Self::Drilled { label, last_commit, recovery_ms, .. } => write!(
                f,
                "{label} was recovered to {last_commit} in {} s, and the data is intact",
                recovery_ms.div_ceil(1000)
            ),
            Self::Restored { position } => {
                write!(
                    f,
                    "the cluster continues from {} on the new timeline {}",
                    position.lsn, position.timeline
                )
            }
            Self::Discarded => f.write_str("its space is free"),
        }
    }
}

impl Display for Flaw {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::FailedVerification => "has failed a verification",
            Self::MayLackPages => "may lack pages",
            Self::DamagedPages => "contains damaged pages",
            Self::Missing => "lacks its files",
        })
    }
}

impl Display for TaskProgress {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let phase = match self.phase {
            Phase::StoringFiles => "storing the files",
            Phase::RestoringFiles => "restoring the files",
            Phase::ReplayingWal => "replaying the WAL",
            Phase::CheckingData => "checking the data",
        };
        write!(f, "{phase}: {} %", self.percent)?;
        self.remaining_s.map_or(Ok(()), |seconds| write_remaining(f, seconds))
    }
}

pub(super) fn write_remaining(f: &mut Formatter<'_>, seconds: u64) -> Result {
    match seconds {
        0 => Ok(()),
        1..120 => write!(f, ", about {seconds} s left"),
        _ => write!(f, ", about {} min left", seconds.div_ceil(60)),
    }
}

impl Display for BackupConflict {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NoArchive => f.write_str(
                "the cluster has no archive yet; see `howdah doctor` and docs/backups.md",
            ),
            Self::Outdated => f.write_str(
                "the leader or the state of the backups has changed meanwhile; try again",
            ),
            Self::Busy(task) => write!(f, "the {task} has not ended yet; see `howdah backup list`"),
            Self::NotRunning => f.write_str("this task has ended"),
            Self::LeaseHeld => f.write_str("the leader has not stopped PostgreSQL yet"),
            Self::RestoreDecided(runner) => write!(
                f,
                "{runner} is already replacing its data; wait for the end of the restore, and run \
                 `howdah restore --undo`, or stop Howdah on {runner} and cancel again"
            ),
        }
    }
}
