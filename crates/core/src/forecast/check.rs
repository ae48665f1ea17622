//! The preconditions of an operation, as `--dry-run` lists them.

use crate::cluster::rules::activity::Activity;
use crate::cluster::rules::election::eligibility::Requirement;
use crate::cluster::{Ineligible, OperationError, Rejection, Unfit};
use crate::ids::MemberName;
use crate::status::{LeftBehind, LongWork, SettingDifferences};

/// One precondition of an operation, as `--dry-run` lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub precondition: Precondition,
    /// Why it is not met; `None` if it is met.
    pub unmet: Option<OperationError>,
    pub found: CheckDetail,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precondition {
    HasMajority,
    HasLeader,
    LeaderMatches,
    NoSwitchoverPending,
    HasCandidate,
    Candidate(Requirement),
    MemberExists,
    ServerRemains,
    MajorityRemains,
    StandbysRemain,
    NotInMaintenanceMode,
    BackupsRemain,
    AcceptsWrites,
    AllMembersStream,
    NoBackupTask,
    NothingConflicts,
    NoCommitAtRisk,
    SiteIsReady,
    NewVersionInstalled,
    ParametersAccepted,
    AllIsCarriedOver,
    SchemaUpgrades,
    PauseWithinLimit,
    /// Names the member that keeps the data from before an upgrade.
    WayBack,
    /// Not a condition: states what the undo of an upgrade discards.
    Discarded,
    /// Not a condition: states what the candidate of a switchover replays first.
    CatchUp,
    /// Not a condition: predicts the pause of a switchover, if checkpoints are slow.
    Pause,
    /// Not a condition: names a copy, a rewind or a backup that a change of leader ends.
    RunningWork,
    /// Not a condition: names a long transaction of a client that ends with its session.
    LongWork,
    /// Not a condition: states what a failover may lose.
    PossibleLoss,
    /// Not a condition: names the logical slots that stay on the old leader.
    LogicalSlots,
    /// Names the logical slots that the candidate has not copied yet.
    SlotCopies,
    /// Not a condition: names the physical slots whose consumers can miss WAL.
    PhysicalSlots,
    /// Not a condition: names the tables that are empty on the new leader.
    UnloggedTables,
    /// Names a candidate that is not fit to lead. It is a condition only for a switchover, and for a serious reason.
    Fitness,
    /// Not a condition: names the settings that have other values on a candidate.
    SameSettings,
    /// Not a condition: names the member that takes the lead back.
    Failback,
}

/// What a check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckDetail {
    Nothing,
    Voters {
        reachable: usize,
        total: usize,
    },
    /// A majority of the voters has sent a status recently, but the log cannot be written.
    NoRaftLeader,
    Members(Vec<MemberName>),
    State(String),
    Ineligible(Ineligible),
    Backlog {
        bytes: u64,
        /// A query holds back the replay.
        is_blocked: bool,
    },
    SlowCheckpoint {
        sync_ms: u64,
    },
    Rebuild {
        member: MemberName,
        is_rewind: bool,
        percent: u32,
    },
    Backup {
        runner: MemberName,
    },
    LongWork(MemberName, LongWork),
    Conflict(Rejection),
    Cancelled(Activity),
    Loss(PossibleLoss),
    LeftBehind(LeftBehind),
    Unfit {
        member: MemberName,
        reason: Unfit,
        /// The extensions, databases or settings that are concerned.
        names: Vec<String>,
    },
    OtherSettings(SettingDifferences),
    Failback {
        member: MemberName,
        after_ms: u64,
    },
}

/// What an unplanned change of leader may lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PossibleLoss {
    /// Synchronous replication, and enough synchronous standbys must vote.
    Nothing,
    /// Synchronous replication, but the operator allows an election without the synchronous standbys.
    AcknowledgedCommits,
    /// Asynchronous replication, and the operator allows any loss.
    AllMissingWal,
    /// The operator allows a loss, and `candidate` has the most WAL of the reachable candidates. It lacks this much of
    /// the WAL that is known to exist. The members in `promoted` are on another timeline, which was begun outside Howdah.
    /// The `donor` has this many of the missing bytes, and the archive has `archived_bytes` of them.
    Known {
        candidate: MemberName,
        bytes: u64,
        promoted: Vec<MemberName>,
        donor: Option<(MemberName, u64)>,
        archived_bytes: u64,
    },
    /// No standby is synchronous, so the election waits for the leader's ballot.
    NothingWithLeader,
    /// Asynchronous replication.
    Asynchronous { allowed_bytes: u64 },
}
