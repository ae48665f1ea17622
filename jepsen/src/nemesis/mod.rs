//! The faults and their properties. Jepsen calls the process that injects and removes them the nemesis.

mod administrator;
mod busy;
mod cut;
mod data;
mod environment;
mod gray;
mod injection;
mod membership;
mod mistakes;
mod operator_actions;
mod phase;
mod second_fault;
pub(crate) mod sites;

use std::time::Duration;

use clap::ValueEnum;
use howdah_tests::{Fault, Volume};
use serde::{Deserialize, Serialize};

pub(crate) use cut::{Ports, cut};
pub use environment::Environment;
pub use gray::GrayCheck;
pub(crate) use operator_actions::repeat_sql;
pub(crate) use second_fault::SecondFault;

/// A cluster must recover from a fault within this time.
pub const RECOVERY_LIMIT: Duration = Duration::from_secs(90);
/// Upper limit for the duration of some faults.
const SHORT: Duration = Duration::from_secs(5);
/// How long a command is repeated until it succeeds.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// A fault. Schedules and reports contain the name of the variant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(into = "String", try_from = "String")]
pub enum Nemesis {
    /// A fault that the end-to-end tests use too: of a member's processes, of its whole network, or
    /// a switchover. `value_variants` lists only the other faults.
    #[value(skip)]
    Member(Fault),
    /// The member receives nothing, but the others receive its packets.
    InboundCut,
    /// The member's packets are lost, but it receives those of the others.
    OutboundCut,
    /// The member and one other cannot reach each other, but both reach the remaining members.
    LinkCut,
    /// The traffic between the agents is cut off, PostgreSQL's is not.
    PeersCut,
    /// The beats between the guards are lost, all other traffic passes.
    BeatsCut,
    /// PostgreSQL's traffic is cut off, that between the agents is not.
    PostgresCut,
    /// The member is cut off and connected again, several times a second.
    Flapping,
    /// The volume with the member's data is full.
    DiskFull,
    /// The volume with the replicated log is full.
    LogFull,
    /// The member's machine loses power, and with it everything that was not flushed to disk.
    PowerLost,
    /// All machines lose power at the same time.
    Blackout,
    /// The member's `fsync` takes longer.
    FsyncSlow,
    /// The member's `fsync` returns an error.
    FsyncFails,
    /// Each write to a file stores only a part of the data, and fails.
    WritesTorn,
    /// The volume with the member's data does not respond.
    DiskHung,
    /// The volume with the replicated log does not respond.
    LogHung,
    /// The member's guard is suspended.
    GuardStopped,
    /// The agent and the guard are suspended, but PostgreSQL is not. The end of the lease is then
    /// not enforced, so this fault is only injected with synchronous replication.
    AgentAndGuardStopped,
    /// The member crashes and returns with older data.
    DataOlder,
    /// All members crash, and one returns with its data and its replicated log from a snapshot.
    SnapshotRestored,
    /// The member crashes and returns without its replicated log.
    LogWiped,
    /// The member crashes and returns with an older copy of its replicated log.
    LogOlder,
    /// The member crashes and returns without its data and its replicated log.
    Wiped,
    /// The leader's machine fails, and then the new leader during its promotion.
    NewLeaderFails,
    /// The agent or PostgreSQL of one side is killed during a switchover.
    SwitchoverInterrupted,
    /// The agent is killed while the member's data is copied.
    CopyInterrupted,
    /// An operator replaces a standby's data by a new copy.
    Reinit,
    /// An operator restarts PostgreSQL.
    Restart,
    /// An administrator uses `pg_ctl restart` instead of Howdah's command.
    RestartedByHand,
    /// An administrator uses `pg_ctl promote`.
    PromotedByHand,
    /// An administrator uses `pg_ctl stop`.
    StoppedByHand,
    /// An administrator uses `ALTER SYSTEM`, so that commits do not wait for standbys.
    SystemAltered,
    /// An administrator adds lines and parameters that PostgreSQL refuses to Howdah's file, and reloads it.
    LinesRefused,
    /// An administrator breaks one of PostgreSQL's own files, and stops the server.
    ConfigurationBroken,
    /// An administrator changes `max_connections` on one member, and restarts PostgreSQL there.
    LimitChanged,
    /// An administrator drops or renames Howdah's roles, changes their passwords, and drops its slots.
    RolesChanged,
    /// An administrator closes the database `postgres`, and ends the sessions in it.
    DatabaseClosed,
    /// The member is reloaded again and again, while its PostgreSQL is killed.
    Reloads,
    /// An operator changes cluster-wide settings, the member's agent is killed, and the change is undone.
    SettingsChanged,
    /// An operator switches maintenance mode on and off.
    Pause,
    /// An operator fences a member for a short time.
    Fence,
    /// Commits are canceled while they wait for synchronous standbys.
    Cancel,
    /// Continuous checkpoints and switches to new WAL segments.
    Checkpoints,
    /// Many sessions that only wait.
    ManySessions,
    /// Long queries on a standby.
    LongReads,
    /// A report on a standby holds back its replay.
    Report,
    /// The leader's machine fails during such a report.
    ReportAndFailover,
    /// A switchover from or to the member begins while a query on it reacts to no signal.
    StuckQuery,
    /// An import fills the links from the leader to the standbys.
    SaturatedLink,
    /// A process of the primary is killed again and again, whichever member leads.
    CrashFollowsLeader,
    /// A bulk load saturates the disks of all replicated logs, which have a queue and a limited rate.
    LogsSaturated,
    /// A member crashes while it takes a backup.
    RunnerKilled,
    /// The server of the store for backups is killed again and again.
    StoreKilled,
    /// An operator removes the member, and adds it again with its old files or without any.
    Removed,
    /// The same, after the member has crashed.
    RemovedWhileDown,
    /// The same, but some agent is killed during the removal.
    RemovalInterrupted,
    /// All members but the leader crash, and return after an operator has recovered the cluster.
    MajorityLost,
    /// An operator restarts all agents.
    AgentsRestarted,
    /// The witness's machine crashes.
    WitnessKilled,
    /// The member is removed while it is down. An operator recovers it out of reach, and connects it again.
    StrayRecovered,
    /// An operator runs `howdah adopt` on this member alone, while it cannot reach the others.
    AdoptedAlone,
    /// The machine restarts without the disk of a tablespace.
    TablespaceMissing,
    /// The link between the sites is broken.
    SitesCut,
    /// All machines of the second site crash.
    OtherSiteDown,
    /// A switchover to the second site and back. Each time, the link breaks, or the leader or the target's site crashes.
    SiteSwitchover,
    /// One of [`howdah_tests::gray::Gray`]. It stays until clients write again.
    Gray,
}

/// The member that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// The leader in half of the cases, otherwise a standby.
    AnyMember,
    Standby,
    /// A standby that a switchover can promote.
    Candidate,
    Leader,
}

impl From<Nemesis> for String {
    fn from(one: Nemesis) -> Self {
        one.name()
    }
}

impl TryFrom<String> for Nemesis {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        let found = Self::all().into_iter().find(|one| one.name() == name);
        found.ok_or_else(|| format!("unknown fault `{name}`"))
    }
}

impl Nemesis {
    pub fn all() -> Vec<Self> {
        Fault::ALL.into_iter().map(Self::Member).chain(Self::value_variants().to_vec()).collect()
    }

    /// The name in schedules and reports.
    pub fn name(self) -> String {
        match self {
            Self::Member(fault) => format!("{fault:?}"),
            other => format!("{other:?}"),
        }
    }

    pub fn is_network_fault(self) -> bool {
        matches!(
            self,
            Self::Member(Fault::Cut)
                | Self::InboundCut
                | Self::OutboundCut
                | Self::LinkCut
                | Self::PeersCut
                | Self::BeatsCut
                | Self::PostgresCut
                | Self::Flapping
        )
    }

    /// What this fault needs and the machine does not have. The parameters state whether it has
    /// network namespaces, loop mounts, and the library that replaces `fsync`.
    pub fn missing_requirement(
        self,
        net: bool,
        volumes: bool,
        disks: bool,
    ) -> Option<&'static str> {
        match self {
            Self::FsyncSlow | Self::FsyncFails | Self::WritesTorn if !disks => {
                Some("library that replaces fsync; run `cargo build -p howdah-test-shim`")
            }
            _ if self.changes_network() && !net => Some("network namespaces, which need root"),
            Self::DiskFull
            | Self::LogFull
            | Self::DiskHung
            | Self::LogHung
            | Self::LogsSaturated
            | Self::PowerLost
            | Self::Blackout
                if !volumes =>
            {
                Some("loop mounts, which need root")
            }
            Self::LogsSaturated if !Volume::can_be_limited() => {
                Some("controller blkio of cgroup v1")
            }
            _ => None,
        }
    }

    pub fn target(self) -> Target {
        match self {
            Self::Member(Fault::Switchover) | Self::SwitchoverInterrupted => Target::Candidate,
            Self::Member(Fault::ReceiverStopped)
            | Self::Reinit
            | Self::CopyInterrupted
            | Self::PromotedByHand
            | Self::LongReads
            | Self::Report
            | Self::ReportAndFailover => Target::Standby,
            Self::NewLeaderFails
            | Self::RolesChanged
            | Self::DatabaseClosed
            | Self::SaturatedLink
            | Self::CrashFollowsLeader
            | Self::MajorityLost => Target::Leader,
            _ => Target::AnyMember,
        }
    }

    /// Whether Howdah does not control the member's PostgreSQL during this fault. Clients can then read old data.
    pub fn leaves_server_uncontrolled(self) -> bool {
        matches!(self, Self::PromotedByHand | Self::AgentAndGuardStopped)
    }

    fn changes_network(self) -> bool {
        self.is_network_fault()
            || matches!(self, Self::StrayRecovered | Self::AdoptedAlone | Self::SaturatedLink)
    }

    /// Whether the leader remains healthy and reaches a majority, so that it must keep its lease.
    fn must_cause_no_failover(self, is_on_leader: bool) -> bool {
        match self {
            Self::LinkCut
            | Self::BeatsCut
            | Self::SaturatedLink
            | Self::LogsSaturated
            | Self::Report
            | Self::LongReads
            | Self::ManySessions
            | Self::Checkpoints
            | Self::Cancel
            | Self::SitesCut
            | Self::OtherSiteDown
            | Self::WitnessKilled => true,
            Self::Member(Fault::Switchover) => false,
            Self::Member(_)
            | Self::Gray
            | Self::DiskFull
            | Self::LogFull
            | Self::DiskHung
            | Self::LogHung
            | Self::PowerLost
            | Self::FsyncSlow
            | Self::FsyncFails
            | Self::GuardStopped
            | Self::AgentAndGuardStopped => !is_on_leader,
            _ => self.is_network_fault() && !is_on_leader,
        }
    }

    /// Whether a member is missing from the cluster for a while.
    pub fn removes_member(self) -> bool {
        matches!(
            self,
            Self::Removed
                | Self::RemovedWhileDown
                | Self::RemovalInterrupted
                | Self::StrayRecovered
        )
    }

    /// Whether this fault destroys data or requests a copy.
    fn may_cause_copy(self) -> bool {
        self.removes_member()
            || matches!(
                self,
                Self::Wiped
                    | Self::Gray
                    | Self::DataOlder
                    | Self::SnapshotRestored
                    | Self::Reinit
                    | Self::CopyInterrupted
                    | Self::PromotedByHand
                    | Self::AdoptedAlone
            )
    }

    /// Whether a network fault can be injected at the same time. This is never possible for network
    /// faults, nor for faults that wait for a response from the cluster.
    pub fn allows_second_fault(self) -> bool {
        match self {
            Self::Member(fault) => !matches!(fault, Fault::Switchover | Fault::Cut),
            other => matches!(
                other,
                Self::LogWiped | Self::StoreKilled | Self::Cancel | Self::Checkpoints
            ),
        }
    }
}
