//! Backups: their part of the replicated state, and the rules for the archive, the schedule and restores.
//!
//! The store decides which backups exist. The log decides who may write to the store, and keeps the latest results, so
//! that they are known while the store is unavailable.

pub mod catalog;
pub mod progress;
pub mod stores;
pub mod wal;

use std::collections::{BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, HistoryEntry, Incarnation, Lsn, MemberName, Position, Timeline, WallTime};
use crate::text::Diagnostic;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Backups {
    pub archive: Option<Archive>,
    /// The archive in a further store. Destinations identify the stores, so this need not be that of `backup.second`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub other_archive: Option<Archive>,
    /// The highest timeline that a copy of this cluster is known to have written to an archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_timeline: Option<Timeline>,
    /// Generated once, and never replaced.
    pub key: Option<EncryptionKey>,
    pub key_exported: bool,
    /// The number of tasks that have begun.
    pub begun: u64,
    /// At most one task runs at a time.
    pub running: Option<Run>,
    /// Oldest first. The last success and the last failure of each kind of task are always kept.
    pub results: VecDeque<Ended>,
    /// What a restore has changed, until it ends.
    pub restoring: Option<Restoring>,
    /// Since a restore, no clients are admitted, until an operator has resumed the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_closed: bool,
}

impl Backups {
    /// Other data gets new archives, but the operator has exported the key, and keeps it.
    pub(crate) fn for_other_data(self) -> Self {
        let new = Self::default();
        Self {
            key: self.key,
            key_exported: self.key_exported,
            is_closed: self.is_closed,
            archive: new.archive,
            other_archive: new.other_archive,
            foreign_timeline: new.foreign_timeline,
            begun: new.begun,
            running: new.running,
            results: new.results,
            restoring: new.restoring,
        }
    }

    /// The running task, if it is a restore.
    pub fn restore(&self) -> Option<&Run> {
        if self.restoring.is_some() { self.running.as_ref() } else { None }
    }

    pub fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// The results of tasks of the same kind as `task`, newest first.
    pub fn results_of(&self, task: &StoreTask) -> impl Iterator<Item = &Ended> + use<'_> {
        let kind = std::mem::discriminant(task);
        self.results
            .iter()
            .rev()
            .filter(move |ended| std::mem::discriminant(&ended.run.task) == kind)
    }

    pub fn last_success(&self, task: &StoreTask) -> Option<&Ended> {
        self.results_of(task).find(|ended| ended.result.is_ok())
    }
}

/// The WAL archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// The destination, as the members' configuration names it.
    pub destination: String,
    pub segment_size: u64,
    pub opened_at: WallTime,
    /// The archive has no WAL of lower timelines.
    pub first_timeline: Timeline,
    /// The start of the first segment that is not archived yet.
    pub next: Position,
    pub archived_at: WallTime,
    /// The leader does not have this segment, so the standbys archive it.
    pub leader_lacks_next: bool,
    /// No member had the segment at this position. The next full backup removes the entry.
    pub gap: Option<Lsn>,
    /// No full backup was taken since the archive was opened, since a gap, or since a restore.
    pub needs_backup: bool,
    /// How often a member has asked the leader to commit and to archive its current segment, and how often it has.
    pub flushes_asked: u64,
    pub flushes_done: u64,
    /// The result of the last complete listing of the store; 0 if no time can be restored.
    pub recoverable_since: Option<WallTime>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<stores::Retention>,
    /// The last scheduled times for which a backup and a drill have begun.
    pub backup_slot: WallTime,
    pub drill_slot: WallTime,
}

/// The passphrase of the store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncryptionKey(pub String);

impl std::fmt::Debug for EncryptionKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Key(hidden)")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StoreTask {
    Backup {
        full: bool,
    },
    Verify,
    Expire,
    Drill,
    Restore(RestorePlan),
    /// Deletes the data that a restore has replaced.
    Discard,
}

/// Stands for full and incremental backups where only the kind of a task matters.
pub const BACKUP: StoreTask = StoreTask::Backup { full: true };

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// In microseconds since 1970. Commits at exactly this time are included.
    Time(u64),
    Lsn(Lsn),
    /// The name of a restore point.
    Name(String),
    Latest,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePlan {
    pub target: Target,
    /// The label of the backup.
    pub backup: String,
    /// The timeline whose history the recovery follows.
    pub timeline: Timeline,
    /// The recovery replays the records that begin up to here, and no later one. For `Target::Latest`, it must at least get to the
    /// segment that begins here. Version 0.6.0 leaves it at 0 for the other targets.
    pub must_reach: Lsn,
    /// The restore fails unless it replays all WAL that a store has received.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_all_wal: bool,
    /// See [`Backups::is_closed`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_closed: bool,
}

impl RestorePlan {
    /// What the recovery gets as its target, so that it ends where the plan has said.
    pub fn end(&self) -> Target {
        if self.target == Target::Latest || self.must_reach == Lsn(0) {
            return self.target.clone();
        }
        Target::Lsn(self.must_reach)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// One more than the number of tasks that had begun.
    pub id: u64,
    pub task: StoreTask,
    pub runner: MemberName,
    pub epoch: Epoch,
    pub at: WallTime,
    /// The scheduled time; `None` for other tasks, and for further attempts.
    pub slot: Option<WallTime>,
    /// 0 if an operator has requested the task, which is then not repeated.
    pub attempt: u32,
    /// See [`Backups::archive_in`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ended {
    pub run: Run,
    pub at: WallTime,
    pub result: Result<Done, Diagnostic>,
}

impl Ended {
    pub fn duration_ms(&self) -> u64 {
        self.at.0.saturating_sub(self.run.at.0)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    BackedUp {
        label: String,
        stored_bytes: u64,
    },
    Verified {
        backups: usize,
    },
    Expired {
        backups: usize,
    },
    /// `bytes` of data and WAL were restored and replayed in `recovery_ms`.
    Drilled {
        label: String,
        last_commit: String,
        bytes: u64,
        recovery_ms: u64,
    },
    Restored {
        position: Position,
    },
    Discarded,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restoring {
    /// Reserved for the restored data.
    pub timeline: Timeline,
    /// The restore fences all members. These stay fenced afterwards.
    pub fenced_before: BTreeSet<MemberName>,
    /// The runner may have replaced its data, which the members could need to continue without the restore.
    pub is_decided: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    /// Has no effect if there is a key.
    SetKey(EncryptionKey),
    KeyExported,
    /// The leader has prepared a new destination, and archives from the segment that begins at `from`.
    Open {
        epoch: Epoch,
        destination: String,
        segment_size: u64,
        from: Position,
        /// The destination of the other store. Its archive stays, and the new one begins at the same position.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        beside: Option<String>,
        at: WallTime,
    },
    /// The same store has another address.
    Relocate {
        epoch: Epoch,
        destination: String,
        /// See [`Backups::archive_in`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        store: Option<String>,
    },
    /// One of two stores is no longer configured.
    Close {
        epoch: Epoch,
        destination: String,
    },
    /// An archive has this timeline, which a copy of the cluster has begun. Later timelines get higher numbers.
    AvoidTimeline {
        epoch: Epoch,
        timeline: Timeline,
    },
    /// Moves `Archive::next` from `seen` to `next`.
    Archived {
        epoch: Epoch,
        seen: Position,
        next: Position,
        how: ArchiveProgress,
        /// See [`Backups::archive_in`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        store: Option<String>,
        at: WallTime,
    },
    /// The leader has compared the store with the log.
    Checked {
        epoch: Epoch,
        destination: String,
        recoverable_since: WallTime,
    },
    SetRetention {
        epoch: Epoch,
        destination: String,
        retention: stores::Retention,
    },
    AskFlush,
    Flushed {
        asked: u64,
    },
    Begin(Run),
    End {
        id: u64,
        result: Result<Done, Diagnostic>,
        recoverable_since: Option<WallTime>,
        at: WallTime,
    },
    /// Ends a restore that is not decided yet.
    CancelRestore {
        id: u64,
        cause: Diagnostic,
        at: WallTime,
    },
    /// The runner has recovered the target, and asks for permission to replace its data.
    DecideRestore {
        id: u64,
    },
    /// The runner has the restored data, whose timeline leaves `parent` and whose WAL ends at `end`. It leads.
    FinishRestore {
        id: u64,
        incarnation: Incarnation,
        parent: HistoryEntry,
        end: Lsn,
        at: WallTime,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ArchiveProgress {
    ByLeader,
    /// The leader lacks the segment at `next`, or a standby has archived the one before it.
    LeaderLacks,
    /// No member has the segments before `next`.
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupConflict {
    NoArchive,
    /// Another command has changed the archive or begun a task first.
    Outdated,
    Busy(Box<StoreTask>),
    NotRunning,
    /// The leader's PostgreSQL is not proven to be stopped.
    LeaseHeld,
    /// See [`Restoring::is_decided`].
    RestoreDecided(MemberName),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupProblem {
    NotArchiving {
        waiting: u64,
        cause: Diagnostic,
    },
    StoreUnusable(Diagnostic),
    /// One of two stores lacks WAL that the other one has. It got its last segment this many seconds ago.
    StoreBehind {
        waiting: u64,
        seconds: u64,
        cause: Diagnostic,
    },
    ForeignTimeline(Timeline),
    /// This member has no section `backup`, or another destination.
    OtherDestination(MemberName),
    Gap(Lsn),
    Failed {
        task: StoreTask,
        cause: Diagnostic,
    },
    Overdue {
        hours: u64,
    },
    SlowDrill {
        seconds: u64,
        before: u64,
    },
    KeyNotExported,
    Restoring(MemberName),
    /// The files of this backup are not in the store.
    BackupMissing(String),
    /// The store has lost this segment, which follows the newest good backup.
    SegmentMissing(String),
    NoGoodBackup,
    /// The store lacks the history file of this timeline of the cluster.
    HistoryMissing(Timeline),
    /// In the store, this timeline of the cluster begins at another position.
    HistoryDiffers(Timeline),
    /// The last backup of this member's data has found pages with an invalid checksum.
    DamagedPages {
        member: MemberName,
        label: String,
    },
    /// This file has an empty page that has contents on the `other` member.
    MissingPages {
        file: String,
        other: MemberName,
    },
    /// The versions of pgBackRest on this member and on the leader.
    OtherVersion {
        own: String,
        of_leader: String,
    },
}
