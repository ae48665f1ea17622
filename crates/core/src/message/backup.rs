use std::fmt::{Display, Formatter, Result};

use crate::backup::catalog::Flaw;
use crate::backup::progress::{Phase, TaskProgress};
use crate::backup::{BackupConflict, BackupProblem, Done, Task};

impl Display for Task {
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
            Self::Verified { backups } => write!(f, "{backups} backups and their WAL are intact"),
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

impl Display for BackupProblem {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::NotArchiving { waiting, cause } => write!(
                f,
                "WAL cannot be archived, and {waiting} segments are waiting: correct the cause ({cause}); until then, \
                 WAL accumulates in pg_wal on all members"
            ),
            Self::StoreUnusable(cause) => write!(
                f,
                "this member cannot read the backups, and could not archive WAL as the leader: correct the cause \
                 ({cause}); a directory must be shared by all members, unless backup.host is set"
            ),
            Self::OtherDestination(member) => write!(
                f,
                "{member} has another destination for backups, or none: write the same section `backup` on all \
                 members, and restart Howdah"
            ),
            Self::Gap(lsn) => write!(
                f,
                "the archive lacks WAL from {lsn} on, which no member had: wait for the full backup that Howdah takes \
                 now; times between the gap and this backup cannot be restored"
            ),
            Self::Failed { task, cause } => {
                let command = match task {
                    Task::Verify => "verify",
                    Task::Drill => "drill",
                    _ => "run",
                };
                write!(f, "the last {task} failed: correct the cause ({cause}), then run `howdah backup {command}`")
            }
            Self::Overdue { hours } => write!(
                f,
                "no scheduled backup has succeeded for {hours} hours: see `howdah backup list`, and run \
                 `howdah backup run`"
            ),
            Self::SlowDrill { seconds, before } => write!(
                f,
                "the recovery in the last restore drill took {seconds} s, after {before} s before: check the store and \
                 the size of the data, or take backups more often"
            ),
            Self::KeyNotExported => f.write_str(
                "the key of the backups exists only on the members: run `howdah backup key`, and store its output \
                 elsewhere; without it, the backups are unreadable if all members are lost",
            ),
            Self::Restoring(member) => write!(
                f,
                "{member} is restoring the cluster, so PostgreSQL is stopped: wait, or end this with \
                 `howdah restore --cancel`"
            ),
            Self::BackupMissing(label) => write!(
                f,
                "the files of the backup {label} are not in the store: find out what has removed them, and run \
                 `howdah backup run --full`"
            ),
            Self::SegmentMissing(name) => write!(
                f,
                "the store has lost the segment {name}, so later commits cannot be restored: find out what has \
                 removed it, and run `howdah backup run --full`"
            ),
            Self::NoGoodBackup => f.write_str(
                "the store has no good backup of this cluster: see `howdah backup list`, and run \
                 `howdah backup run --full`",
            ),
            Self::DamagedPages { member, label } => write!(
                f,
                "the backup {label} has found pages with an invalid checksum on {member}: check its disk, replace \
                 its data with `howdah reinit {member}`, and run `howdah backup run --full --member {member}`"
            ),
        }
    }
}
