//! Commands of the replicated log, and the outcomes of applying them.
//!
//! A command is complete: applying it needs neither a clock nor the configuration. Wall-clock times in
//! it are for display, and for the expiry of tokens. Every command that gives or takes authority names
//! the state that its proposer saw (compare-and-set), so that a delayed or repeated copy gives or takes none.

use serde::{Deserialize, Serialize};

use crate::access_control::{Audit, Token};
use crate::backup::{BackupCommand, BackupConflict};
use crate::eligibility::Ineligible;
use crate::event::{AsyncReason, CancelReason, Quorum, ReleaseReason};
use crate::format1::{Format1Text, TYPED_FACTS};
use crate::ids::{
    ClusterId, DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Nonce, Position,
    Timeline, WallTime,
};
use crate::incident::Incident;
use crate::lineage::{HistoryConflict, LogPosition};
use crate::operation::AuditEnd;
use crate::record::{Ballot, LeaseState, Member, OpenReason, Secrets};
use crate::schedule::Scheduled;
use crate::settings::Settings;
use crate::sync::{CommitQuorum, ElectionQuorum};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// First command of a Raft group.
    FoundGroup {
        cluster_id: ClusterId,
        scope: String,
        settings: Settings,
    },
    /// Removes a Raft node from the group. Its id is never used again.
    RetireNode {
        node_id: NodeId,
    },
    /// Sets the first secrets; rejected if there are any.
    SetSecrets {
        secrets: Secrets,
    },
    /// A member joined or changed.
    UpsertMember {
        name: MemberName,
        member: Member,
        at: WallTime,
    },
    /// Lets one member create the cluster's first data, or contribute its own.
    GrantBootstrap {
        /// One more than the previous attempt.
        attempt: u64,
        member: MemberName,
        incarnation: Incarnation,
        at: WallTime,
    },
    /// The cluster has data, and the member that brought it leads.
    FinishBootstrap {
        attempt: u64,
        member: MemberName,
        incarnation: Incarnation,
        system_identifier: u64,
        position: Position,
        history: Vec<HistoryEntry>,
        at: WallTime,
    },
    /// The holder renews its lease.
    Renew {
        epoch: Epoch,
        incarnation: Incarnation,
        /// Identifies this attempt.
        nonce: Nonce,
        ttl_ms: u64,
        wal_lsn: Lsn,
        /// Maintenance mode: the guard has no deadline, and no election is opened unless an operator requests it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        paused: bool,
        /// Number of renewals that the proposer saw. `paused` and `ttl_ms` can change only if this number is still
        /// correct, because a delayed copy would otherwise contradict the guard's deadline.
        #[serde(default, skip_serializing_if = "is_zero")]
        seen: u64,
    },
    /// The holder gives its lease back. Its PostgreSQL is proven to be stopped or in recovery.
    Release {
        epoch: Epoch,
        renewals: u64,
        holder: MemberName,
        wal_lsn: Option<Lsn>,
        reason: ReleaseReason,
        at: WallTime,
    },
    /// Ends the epoch and starts an election.
    OpenElection {
        observed_epoch: Epoch,
        observed_renewals: u64,
        reason: OpenReason,
        by: MemberName,
        at: WallTime,
    },
    /// Votes, or replaces the member's earlier ballot.
    CastBallot {
        epoch: Epoch,
        member: MemberName,
        ballot: Ballot,
        at: WallTime,
    },
    /// Determines the winner of an election.
    CloseElection {
        epoch: Epoch,
        /// How long the proposer waited for ballots.
        waited_ms: u64,
        /// Members without a ballot.
        #[serde(rename = "not_heard")]
        missing: Vec<MemberName>,
        at: WallTime,
    },
    /// Records the timeline that the holder's promotion started.
    RecordTimeline {
        epoch: Epoch,
        incarnation: Incarnation,
        timeline: Timeline,
        /// The part of PostgreSQL's history file that the log does not contain yet.
        history: Vec<HistoryEntry>,
        at: WallTime,
    },
    /// The holder changes the election quorum, in the order that rule S8 requires, or makes replication
    /// asynchronous.
    ChangeSync {
        epoch: Epoch,
        incarnation: Incarnation,
        /// The last change that the proposer saw.
        generation: u64,
        data_id: DataId,
        /// `None`: replication is asynchronous from now on.
        #[serde(rename = "pair")]
        elections: Option<ElectionQuorum>,
        why: AsyncReason,
        at: WallTime,
    },
    /// The synchronous standbys have all WAL from before the promotion, so the holder's own election
    /// quorum replaces the previous one (rule S9).
    Barrier {
        epoch: Epoch,
        incarnation: Incarnation,
        /// The last change that the proposer saw.
        generation: u64,
        data_id: DataId,
        /// Position that the standbys have flushed.
        lsn: Lsn,
        #[serde(rename = "demand")]
        commits: CommitQuorum,
        at: WallTime,
    },
    /// An operator wants another leader: the present epoch ends, or the open election is changed.
    Failover {
        epoch: Epoch,
        candidate: Option<MemberName>,
        allow_data_loss: bool,
        /// The operator guarantees that the holder's PostgreSQL is stopped (maintenance mode only).
        #[serde(default)]
        holder_is_stopped: bool,
        at: WallTime,
    },
    /// Requests the start or the end of maintenance mode. While the lease is held, the holder's next renewal
    /// carries this out.
    SetPause {
        paused: bool,
        at: WallTime,
    },
    SetFence {
        member: MemberName,
        fenced: bool,
        at: WallTime,
    },
    /// Replaces the settings of version `seen`.
    ChangeSettings {
        seen: u64,
        settings: Settings,
        /// What has changed, for the event.
        keys: String,
        by: String,
        at: WallTime,
    },
    Backup(BackupCommand),
    Schedule(Scheduled),
    /// Cancels a scheduled operation, or claims it to carry it out.
    Unschedule(Scheduled),
    RecordIncident {
        member: MemberName,
        incident: Incident,
        /// When it happened.
        at: WallTime,
    },
    RequestSwitchover {
        epoch: Epoch,
        from: MemberName,
        to: MemberName,
        at: WallTime,
    },
    /// Replaces the secrets of version `seen`.
    RotateSecrets {
        secrets: Secrets,
        seen: u64,
        at: WallTime,
    },
    GrantToken {
        name: String,
        token: Token,
    },
    RevokeToken {
        name: String,
        at: WallTime,
    },
    /// An operator's command is about to be carried out.
    BeginAudit {
        audit: Audit,
    },
    EndAudit {
        id: u64,
        end: AuditEnd,
    },
    CancelSwitchover {
        epoch: Epoch,
        reason: CancelReason,
        at: WallTime,
    },
    /// Transfers the lease to the target of a switchover. It replaces an election, because `from`
    /// proves where its WAL ends.
    TransferLease {
        from: MemberName,
        incarnation: Incarnation,
        epoch: Epoch,
        renewals: u64,
        to: MemberName,
        /// End of the shutdown checkpoint of `from`.
        shutdown_lsn: Lsn,
        ballot: Ballot,
        at: WallTime,
    },
    /// The source of a switchover reclaims the lease, because the target has not renewed it.
    #[serde(rename = "TakeBack")]
    Reclaim {
        /// The target's epoch.
        epoch: Epoch,
        by: MemberName,
        incarnation: Incarnation,
        at: WallTime,
    },
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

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
    AlreadyScheduled,
    NotScheduled,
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

impl Command {
    /// The generation of the synchronous standbys after this command, if it changes them.
    pub fn brings_generation(&self) -> Option<u64> {
        match self {
            Command::ChangeSync { generation, .. } | Command::Barrier { generation, .. } => {
                Some(generation.saturating_add(1))
            }
            _ => None,
        }
    }

    /// The feature level from which all members can apply this command.
    pub fn required_level(&self) -> u32 {
        match self {
            Command::FoundGroup { .. }
            | Command::RetireNode { .. }
            | Command::SetSecrets { .. }
            | Command::UpsertMember { .. }
            | Command::GrantBootstrap { .. }
            | Command::FinishBootstrap { .. }
            | Command::Renew { .. }
            | Command::Release { .. }
            | Command::OpenElection { .. }
            | Command::CastBallot { .. }
            | Command::CloseElection { .. }
            | Command::RecordTimeline { .. }
            | Command::ChangeSync { .. }
            | Command::Barrier { .. }
            | Command::Failover { .. }
            | Command::SetPause { .. }
            | Command::SetFence { .. }
            | Command::RequestSwitchover { .. }
            | Command::RotateSecrets { .. }
            | Command::GrantToken { .. }
            | Command::RevokeToken { .. }
            | Command::BeginAudit { .. }
            | Command::EndAudit { .. }
            | Command::CancelSwitchover { .. }
            | Command::TransferLease { .. }
            | Command::Reclaim { .. } => 1,
            Command::RecordIncident { .. }
            | Command::ChangeSettings { .. }
            | Command::Backup(_)
            | Command::Schedule(_)
            | Command::Unschedule(_) => TYPED_FACTS,
        }
    }

    /// Sets the command's wall-clock time, if it has one.
    #[must_use]
    pub fn stamped(mut self, now: WallTime) -> Self {
        match &mut self {
            Command::UpsertMember { at, .. }
            | Command::GrantBootstrap { at, .. }
            | Command::FinishBootstrap { at, .. }
            | Command::Release { at, .. }
            | Command::OpenElection { at, .. }
            | Command::CastBallot { at, .. }
            | Command::CloseElection { at, .. }
            | Command::RecordTimeline { at, .. }
            | Command::ChangeSync { at, .. }
            | Command::Barrier { at, .. }
            | Command::Failover { at, .. }
            | Command::SetPause { at, .. }
            | Command::SetFence { at, .. }
            | Command::ChangeSettings { at, .. }
            | Command::RotateSecrets { at, .. }
            | Command::RevokeToken { at, .. }
            | Command::RequestSwitchover { at, .. }
            | Command::CancelSwitchover { at, .. }
            | Command::TransferLease { at, .. }
            | Command::Reclaim { at, .. } => *at = now,
            Command::GrantToken { token, .. } => token.made = now,
            Command::BeginAudit { audit } => audit.at = now,
            Command::EndAudit { end, .. } => end.at = now,
            Command::FoundGroup { .. }
            | Command::RetireNode { .. }
            | Command::SetSecrets { .. }
            | Command::RecordIncident { .. }
            | Command::Backup(_)
            | Command::Schedule(_)
            | Command::Unschedule(_)
            | Command::Renew { .. } => {}
        }
        self
    }
}
