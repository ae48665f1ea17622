//! The outcomes of applying a command.

use serde::{Deserialize, Serialize};

use crate::cluster::activity::sequence::SequenceKind;
use crate::cluster::backup::BackupConflict;
use crate::cluster::history::Format1Text;
use crate::cluster::history::event::Quorum;
use crate::cluster::lineage::{HistoryConflict, LogPosition};
use crate::cluster::{LeaseState, Unfit};
use crate::ids::{Epoch, Incarnation, Lsn, MemberName, NodeId, Position, Timeline};

/// The result of applying a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The state has the requested contents, whether or not the command changed anything.
    Applied,
    /// The state is unchanged.
    Rejected(Rejection),
}

/// Why a command was rejected. `message` has the texts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    AlreadyFounded,
    SecretsSet,
    /// The secrets have this version, not the one that the proposer saw.
    OtherSecrets(u64),
    /// The settings have this version, not the one that the proposer saw.
    OtherSettings(u64),
    /// The settings have another profile, or a `ttl` that is too short for it.
    InvalidTimings,
    Backup(BackupConflict),
    Upgrade(crate::cluster::upgrade::UpgradeConflict),
    AlreadyScheduled,
    NotScheduled,
    NeedsPrimary,
    /// A `howdah apply` is in progress.
    Applying,
    /// This database is being moved into the cluster.
    Migrating(String),
    MigrationChanged,
    Leaving(MemberName),
    SequenceRunning(SequenceKind),
    /// The proposer saw another sequence, or another step of it.
    SequenceChanged,
    TokenThere(String),
    UnknownToken(String),
    TooManyTokens,
    NoSuchAudit,
    /// The Raft node was removed.
    Retired(NodeId),
    /// The member runs a version that is too old for the cluster's data.
    TooOld {
        member: MemberName,
        required: u32,
    },
    /// The proposer saw an older leader record.
    Stale {
        epoch: Epoch,
        renewals: u64,
    },
    LeaseState(LeaseState),
    /// The lease belongs to another incarnation of the guard.
    OtherIncarnation(Incarnation),
    /// An operator ended this epoch.
    Evicted(Epoch),
    Paused,
    /// No real cluster reaches the end of a counter, so the state must be forged or damaged.
    #[serde(rename = "NoneLeft")]
    CounterExhausted(Counter),
    OtherHolder(MemberName),
    NoElection(Epoch),
    ElectionOpen(Epoch),
    #[serde(rename = "NobodyEligible")]
    NoneEligible(Candidates),
    /// The member with the most WAL may not lead, and no eligible member has as much.
    PositionNotReached {
        #[serde(rename = "holder")]
        member: MemberName,
        required: LogPosition,
        why: Option<Ineligible>,
    },
    /// Too few synchronous standbys have voted with the data with which they acknowledged commits.
    VotesMissing {
        have: usize,
        need: usize,
        missing: Vec<MemberName>,
        /// The ballot of one of these members would be sufficient, too.
        complete: Vec<MemberName>,
    },
    /// No standby was synchronous, and none of these members, which have all acknowledged commits, has voted.
    LeaderMissing(Vec<MemberName>),
    /// Commits were acknowledged up to this position, which no ballot reaches.
    AcknowledgedMissing(LogPosition),
    /// After a recovery, these survivors have not joined the new group, or have not voted.
    SurvivorsMissing(Vec<MemberName>),
    /// The same, if all of them answer, but no longer have the data on which the recovery has relied.
    SurvivorsWithoutData(Vec<MemberName>),
    /// A ballot that the proposer has not seen makes this member the winner.
    OtherWinner(MemberName),
    /// The member cannot be removed now.
    StillNeeded(MemberName),
    /// A witness has the name of a member with PostgreSQL, or the reverse.
    OtherKind(MemberName),
    /// See `ClusterState::must_keep_site`.
    MustKeepSite(MemberName),
    /// Another change of the synchronous standbys came first.
    OtherGeneration(u64),
    BarrierPending(Epoch),
    NoBarrier,
    #[serde(rename = "BadSync")]
    InvalidQuorum(InvalidQuorum),
    /// PostgreSQL started another timeline than the lease reserved.
    OtherTimeline {
        given: Timeline,
        reserved: Timeline,
    },
    History(HistoryConflict),
    Bootstrap(BootstrapConflict),
    UnknownMember(MemberName),
    NotEligible {
        member: MemberName,
        why: Ineligible,
    },
    SwitchoverPending {
        from: MemberName,
        to: MemberName,
    },
    NoSwitchover,
    /// The target of a switchover lacks WAL of its source.
    Behind {
        to: MemberName,
        reached: Lsn,
        wanted: Lsn,
    },
}

impl std::error::Error for Rejection {}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Counter {
    Epoch,
    Renewal,
    SyncChange,
    Timeline,
    #[serde(untagged)]
    Format1(Format1Text),
}

/// The ballots of an election in which no member is eligible.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Candidates {
    Ineligible(Vec<(MemberName, Ineligible)>),
    #[serde(untagged)]
    Format1(Format1Text),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InvalidQuorum {
    CannotBeMet(Quorum),
    IncludesLeader(MemberName),
    /// `synchronous_mode_strict` forbids asynchronous replication.
    Strict,
    #[serde(untagged)]
    Format1(Format1Text),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BootstrapConflict {
    Finished,
    InProgress {
        attempt: u64,
    },
    OtherAttempt,
    /// PostgreSQL cannot continue from this timeline.
    UnusableTimeline(Timeline),
    #[serde(untagged)]
    Format1(Format1Text),
}

impl From<Result<(), Rejection>> for Outcome {
    fn from(result: Result<(), Rejection>) -> Self {
        match result {
            Ok(()) => Outcome::Applied,
            Err(rejection) => Outcome::Rejected(rejection),
        }
    }
}

/// Why a member may not lead.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ineligible {
    NotAMember,
    AlreadyLeader,
    NoFailoverTag,
    Fenced,
    CannotStart,
    /// See `Ballot::non_electable`.
    FailedInLastLease,
    /// The data has no timeline in common with the cluster.
    UnrelatedData,
    UnknownTimeline(Timeline),
    /// The data has WAL after `fork` that is not part of the cluster's history.
    Diverged {
        fork: Position,
    },
    Behind {
        bytes: u64,
        allowed: u64,
    },
    /// No recent status was received from the member.
    Unreachable,
    /// The member itself reports that it cannot lead.
    NotReady,
    Stopping,
    NotStreaming,
    /// The leader has not passed the visibility barrier yet.
    BarrierPending,
    NotSynchronous,
    /// See `Ballot::unknown_origin`.
    UnknownOrigin,
    /// See `Ballot::other_collation`.
    OtherCollation,
    /// See `Ballot::lacks_extension`.
    LacksExtension,
    /// The member is at this site, which is not the active one.
    OtherSite(String),
    /// See `Ballot::unfit`.
    Unfit(Unfit),
    #[serde(untagged)]
    Format1(Format1Text),
}
