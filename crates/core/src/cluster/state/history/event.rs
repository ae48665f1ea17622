//! Events and reasons in the replicated log, as typed facts. `message` turns them into text.
//!
//! Older versions cannot decode a state with a new event. `apply` may therefore record it only for a command of a new
//! feature level, or when the cluster has reached this level.

use serde::{Deserialize, Serialize};

use super::incident::Incident;
use super::journal::{Drill, OutageCause};
use crate::cluster::backup::{Done, StoreTask};
use crate::cluster::history::Format1Text;
use crate::cluster::sync::{CommitQuorum, ElectionQuorum, Standby};
use crate::cluster::{AuditEnd, Ineligible, LogPosition, OpenReason, Operation, TokenRole};
use crate::ids::{Epoch, Lsn, MemberName, NodeId, Position, Timeline, WallTime};
use crate::text::Diagnostic;

/// Something that happened in the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredEvent", into = "StoredEvent")]
pub struct Event {
    /// Index of the log entry.
    pub index: u64,
    /// The proposer's clock, for display only.
    pub at: WallTime,
    pub epoch: Epoch,
    /// The member concerned; empty if the event concerns the cluster.
    pub member: MemberName,
    pub detail: EventDetail,
}

/// An event as it is stored: format 1 has `kind` and `text`, later formats have `detail`.
#[derive(Serialize, Deserialize)]
struct StoredEvent {
    index: u64,
    at: WallTime,
    epoch: Epoch,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kind: Option<EventKind>,
    member: MemberName,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    text: Option<Format1Text>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    detail: Option<EventDetail>,
}

impl From<Event> for StoredEvent {
    fn from(event: Event) -> Self {
        let Event { index, at, epoch, member, detail } = event;
        let (kind, text, detail) = match detail {
            EventDetail::Format1 { kind, text } => (Some(kind), Some(text), None),
            detail => (None, None, Some(detail)),
        };
        Self { index, at, epoch, kind, member, text, detail }
    }
}

impl From<StoredEvent> for Event {
    fn from(stored: StoredEvent) -> Self {
        let StoredEvent { index, at, epoch, kind, member, text, detail } = stored;
        let detail = detail.unwrap_or_else(|| EventDetail::Format1 {
            kind: kind.unwrap_or(EventKind::Member),
            text: text.unwrap_or_default(),
        });
        Self { index, at, epoch, member, detail }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventDetail {
    MemberJoined {
        postgres_address: String,
    },
    /// The member returned with an empty Raft store.
    MemberReplaced {
        node_id: NodeId,
    },
    MemberChanged,
    WitnessJoined,
    MemberLeaves,
    MemberRemoved,
    MemberAdmitted,
    VotersChanged {
        voters: Vec<MemberName>,
    },
    /// A new Raft group continues without these members.
    Recovered {
        lost: Vec<MemberName>,
    },
    /// A new Raft group chooses its data again.
    Refounded,
    Incident(Incident),
    BootstrapStarted {
        attempt: u64,
    },
    BootstrapFinished,
    ElectionOpened {
        reason: OpenReason,
    },
    BallotCast {
        position: Position,
    },
    LeaderElected {
        opened: OpenReason,
        choice: Choice,
    },
    /// A switchover: `from` stopped at `shutdown_lsn`, and the new leader has all WAL of `from`.
    LeadershipTransferred {
        from: MemberName,
        shutdown_lsn: Lsn,
    },
    /// The target of a switchover did not start to lead, so its source leads again.
    LeadershipReclaimed,
    LeaseReleased {
        reason: ReleaseReason,
    },
    TimelineStarted {
        timeline: Timeline,
        fork: Lsn,
    },
    SwitchoverRequested {
        to: MemberName,
    },
    SwitchoverCancelled {
        reason: CancelReason,
    },
    FailoverRequested {
        candidate: Option<MemberName>,
        allow_data_loss: bool,
        holder_is_stopped: bool,
    },
    MaintenanceMode {
        on: bool,
    },
    SettingsChanged {
        version: u64,
        keys: String,
        by: String,
    },
    Fenced,
    Unfenced,
    ElectionQuorumChanged {
        elections: Quorum,
    },
    /// The synchronous standbys have flushed all WAL up to `lsn`, which includes all WAL from before the promotion.
    BarrierPassed {
        lsn: Lsn,
        commits: Quorum,
        /// The election quorum of the new leader.
        elections: Option<Quorum>,
    },
    ReplicationAsynchronous {
        reason: AsyncReason,
    },
    /// An operator allowed data loss, and these synchronous standbys did not vote.
    ElectedWithoutQuorum {
        missing: Vec<MemberName>,
    },
    BackupTaskBegun(StoreTask),
    BackupTaskEnded {
        task: StoreTask,
        result: Result<Done, Diagnostic>,
    },
    ArchiveGap {
        from: Lsn,
        to: Lsn,
    },
    /// A failover has given up this much archived WAL.
    ArchiveLeftBehind {
        bytes: u64,
    },
    /// The member accepts writes again. `former` was the leader when the outage began.
    OutageEnded {
        duration_ms: u64,
        cause: OutageCause,
        former: MemberName,
    },
    DrillEnded(Box<Drill>),
    Upgrade(crate::cluster::upgrade::UpgradeEvent),
    /// The cluster has moved to this site.
    SiteActive(String),
    StandbyLeaderChosen,
    /// A standby cluster continues with the member's data, which ends here.
    Promoted {
        end: Position,
        /// The source's shutdown checkpoint, if the WAL ends with one.
        shutdown: Option<Lsn>,
    },
    PasswordsReplaced,
    TokenCreated {
        name: String,
        role: TokenRole,
        by: String,
    },
    TokenRevoked {
        name: String,
    },
    /// An operator's command ended.
    OperationEnded {
        who: String,
        from: String,
        operation: Operation,
        end: AuditEnd,
    },
    /// An event in the format of version 0.1.0.
    Format1 {
        kind: EventKind,
        text: Format1Text,
    },
}

impl EventDetail {
    pub fn kind(&self) -> EventKind {
        match self {
            Self::MemberJoined { .. }
            | Self::MemberReplaced { .. }
            | Self::MemberChanged
            | Self::WitnessJoined
            | Self::MemberLeaves
            | Self::MemberRemoved
            | Self::MemberAdmitted
            | Self::VotersChanged { .. }
            | Self::Recovered { .. }
            | Self::Refounded
            | Self::Incident(_) => EventKind::Member,
            Self::BootstrapStarted { .. }
            | Self::BootstrapFinished
            | Self::StandbyLeaderChosen
            | Self::Promoted { .. } => EventKind::Bootstrap,
            Self::ElectionOpened { .. } => EventKind::ElectionOpened,
            Self::BallotCast { .. } => EventKind::Ballot,
            Self::LeaderElected { .. }
            | Self::LeadershipTransferred { .. }
            | Self::LeadershipReclaimed => EventKind::Elected,
            Self::LeaseReleased { .. } => EventKind::Released,
            Self::TimelineStarted { .. } => EventKind::Timeline,
            Self::SwitchoverRequested { .. } | Self::SwitchoverCancelled { .. } => {
                EventKind::Switchover
            }
            Self::FailoverRequested { .. } => EventKind::Failover,
            Self::MaintenanceMode { .. } => EventKind::Pause,
            Self::SettingsChanged { .. } => EventKind::Config,
            Self::Fenced | Self::Unfenced => EventKind::Fence,
            Self::ElectionQuorumChanged { .. }
            | Self::BarrierPassed { .. }
            | Self::ReplicationAsynchronous { .. }
            | Self::ElectedWithoutQuorum { .. } => EventKind::Sync,
            Self::PasswordsReplaced | Self::TokenCreated { .. } | Self::TokenRevoked { .. } => {
                EventKind::Rights
            }
            Self::BackupTaskBegun(_)
            | Self::BackupTaskEnded { .. }
            | Self::ArchiveGap { .. }
            | Self::ArchiveLeftBehind { .. } => EventKind::Backup,
            Self::OperationEnded { .. } => EventKind::Order,
            Self::OutageEnded { .. } => EventKind::Outage,
            Self::DrillEnded(_) => EventKind::Drill,
            Self::Upgrade(_) => EventKind::Upgrade,
            Self::SiteActive(_) => EventKind::Site,
            Self::Format1 { kind, .. } => *kind,
        }
    }
}

/// Category of an event. The names that users see are in `Display`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    Member,
    Bootstrap,
    ElectionOpened,
    Ballot,
    Elected,
    Released,
    Timeline,
    Switchover,
    Failover,
    Pause,
    Fence,
    Sync,
    Rights,
    Order,
    Config,
    Backup,
    Outage,
    Drill,
    Upgrade,
    Site,
}

impl std::fmt::Display for EventKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            EventKind::Member => "member",
            EventKind::Bootstrap => "bootstrap",
            EventKind::ElectionOpened => "election-opened",
            EventKind::Ballot => "ballot",
            EventKind::Elected => "elected",
            EventKind::Released => "released",
            EventKind::Timeline => "timeline",
            EventKind::Switchover => "switchover",
            EventKind::Failover => "failover",
            EventKind::Pause => "pause",
            EventKind::Fence => "fence",
            EventKind::Sync => "sync",
            EventKind::Rights => "rights",
            EventKind::Order => "order",
            EventKind::Config => "config",
            EventKind::Backup => "backup",
            EventKind::Outage => "outage",
            EventKind::Drill => "drill",
            EventKind::Upgrade => "upgrade",
            EventKind::Site => "site",
        })
    }
}

/// Why a member became the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeReason {
    Bootstrap {
        position: Position,
    },
    Election {
        opened: OpenReason,
        choice: Choice,
    },
    Switchover {
        shutdown_lsn: Lsn,
    },
    /// A switchover to a member with a higher priority, while `failback_after` is set.
    Failback,
    Reclaimed,
    Restore {
        position: Position,
    },
    /// Between these major versions.
    Upgrade {
        from: u32,
        to: u32,
    },
    /// The last upgrade was undone.
    Undo {
        to: u32,
    },
    #[serde(untagged)]
    Format1(Format1Text),
}

/// How an election chose its winner, which had reached `position`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Choice {
    pub by: ChosenBy,
    pub position: LogPosition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChosenBy {
    /// No other member was eligible.
    OnlyEligible,
    /// It had more WAL than every other eligible member.
    Position,
    /// An operator chose it among `equals` members with the same WAL.
    Operator { equals: usize },
    /// Highest `failover_priority`, then first name, among `equals` members with the same WAL.
    Priority { equals: usize },
    /// Less WAL to replay than another of the `equals` members that have all of the winner's WAL.
    Replay { equals: usize },
    /// Another of the `equals` members with the same WAL has a volume that is nearly full.
    Room { equals: usize },
}

/// Why a leader released its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseReason {
    EpochEndedByOperator,
    /// PostgreSQL is in recovery although it was promoted in this epoch.
    InRecoveryAfterPromotion,
    PromotionFailed,
    CannotPromise,
    DataDiverged,
    WalLost,
    NoData,
    CrashedDuringPromotion,
    CannotStart,
    CannotRestart,
    Crashed,
    /// PostgreSQL crashed, and enough synchronous standbys are ready to take over without loss.
    CrashedWithFailoverQuorum,
    /// Enough synchronous standbys are ready to take over without loss, but none can connect to PostgreSQL.
    StandbysCannotConnect,
    UnusableData,
    OtherSystem {
        found: u64,
        expected: u64,
    },
    /// The guard for which the lease was valid has ended, and PostgreSQL with it.
    GuardEnded,
    Stopping,
    Fenced,
    Restore,
    UpgradeUndo,
    /// PostgreSQL runs, but clients cannot write. Before this release, `in_vain` such failovers in a row had not helped.
    CannotServe {
        in_vain: u32,
    },
    #[serde(untagged)]
    Format1(Format1Text),
}

/// Why a switchover was cancelled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelReason {
    CandidateNotReady {
        candidate: MemberName,
        reason: Ineligible,
    },
    HandoverFailed(Diagnostic),
    #[serde(untagged)]
    Format1(Format1Text),
}

/// Why commits no longer wait for standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AsyncReason {
    ModeOff,
    NoStandbyConnected,
    NoStandbyEligible,
    /// Replication was asynchronous before; the entry only invalidates earlier proposals.
    Unchanged,
    /// The entry changes the synchronous standbys instead.
    NotApplicable,
    #[serde(untagged)]
    Format1(Format1Text),
}

/// A number of members out of a set, for display.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub count: usize,
    pub members: Vec<MemberName>,
}

fn members<'a>(standbys: impl IntoIterator<Item = &'a Standby>) -> Vec<MemberName> {
    standbys.into_iter().map(|standby| standby.member.clone()).collect()
}

impl From<&ElectionQuorum> for Quorum {
    fn from(quorum: &ElectionQuorum) -> Self {
        Self { count: quorum.votes, members: members(&quorum.voters) }
    }
}

impl From<&CommitQuorum> for Quorum {
    fn from(quorum: &CommitQuorum) -> Self {
        Self { count: quorum.acks, members: members(&quorum.standbys) }
    }
}
