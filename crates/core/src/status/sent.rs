//! The status that each member sends to the others.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{
    MemberFacts, MemberState, OpenOutage, PendingChange, Problem, Readiness, ReplicationState,
    Reported,
};
use crate::cluster::activity::job::Job;
use crate::cluster::rules::peer::{PeerData, PeerFacts, PeerView};
use crate::cluster::sync::Standby;
use crate::ids::{
    BootInstant, DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Position,
    WallTime,
};
use crate::member::reason::Reason;
use crate::member::view::{PgView, WaitingCommits};
use crate::text::Diagnostic;

/// The status of one member. [`PeerView`] describes the fields that decisions use. Add a new fact to [`MemberFacts`] or
/// [`PeerFacts`]: each of the other fields needs its own conversion.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberStatus {
    pub member: MemberName,
    pub node_id: NodeId,
    pub incarnation: Incarnation,
    pub state: MemberState,
    /// What the member is doing, or why it does nothing.
    pub reason: Reported<Reason>,
    pub problems: Vec<Reported<Problem>>,
    pub facts: MemberFacts,
    pub peer_facts: PeerFacts,
    /// The member is in contact with a majority of the Raft group.
    pub has_quorum: bool,
    /// The members whose status it receives.
    pub receives: Option<BTreeMap<MemberName, Incarnation>>,
    /// `None` if it is unknown.
    pub readiness: Option<Readiness>,
    pub stopping: bool,
    pub eligible: bool,
    /// The member acknowledges no WAL of epochs below this one.
    pub promise: Epoch,

    pub data: Option<PeerData>,
    pub data_id: DataId,
    pub position: Position,
    pub history: Vec<HistoryEntry>,
    pub was_writable: bool,
    /// Set while a copy or a rewind is running.
    pub progress: Option<CopyProgress>,

    pub running: bool,
    pub in_recovery: bool,
    pub admits_clients: bool,
    /// For example 150018.
    pub server_version: Option<u32>,
    /// When the postmaster started.
    pub started_at: Option<WallTime>,
    /// Parameters that take effect after a restart.
    pub pending_restart: BTreeMap<String, PendingChange>,
    pub wal_senders: Vec<WalSender>,

    /// On a standby: the epoch of the leader from which it streams, directly or through other standbys.
    pub streaming_epoch: Option<Epoch>,
    pub replication_state: Option<ReplicationState>,
    pub replay_lsn: Option<Lsn>,
    /// The age of the last replayed commit; 0 if there is nothing left to replay.
    pub replay_lag_ms: u64,

    /// On a primary that admits clients: its epoch.
    pub open_epoch: Option<Epoch>,
    pub checkpointed: bool,
    pub oldest_wal: Option<Lsn>,
    /// Why commits are waiting, and for how long.
    pub waiting_commits: Option<(Reported<WaitingCommits>, Duration)>,
    /// From where on the slots of the members and the permanent slots retain WAL.
    pub slot_positions: BTreeMap<String, Lsn>,
    /// The version of the cluster's passwords that the roles have.
    pub secrets_version: u64,

    pub proxy: ProxyReport,
    /// `None` without TLS.
    pub authorities: Option<super::Authorities>,
    /// `None` if the member has no section `backup`.
    pub backups: Option<BackupFacts>,
    /// The outage that this member is observing.
    pub outage: Option<OpenOutage>,
}

/// The latest status of another member.
#[derive(Clone, Debug)]
pub struct ReceivedStatus {
    pub status: Arc<MemberStatus>,
    /// When it was received, on this member's clock.
    pub at: BootInstant,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WalSender {
    pub user: String,
    pub application_name: String,
    /// Empty for a Unix socket.
    pub client_addr: String,
    pub state: String,
    pub sync_state: String,
    pub flushed: Option<Lsn>,
}

impl WalSender {
    pub(super) fn serves(&self, standby: &Standby) -> bool {
        self.application_name == standby.application_name()
    }
}

/// The part of a member's status that concerns client connections during a change of leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyReport {
    /// The proxy has no sessions left with primaries of epochs before this one. `None` if the member has just started,
    /// or does not route clients to the primary.
    pub epoch: Option<Epoch>,
    /// The proxy holds new connections, because the leader of this epoch hands over.
    pub hold_epoch: Option<Epoch>,
    /// The leader hands over, but clients of the proxy are still logging in, and make progress.
    pub awaits_logins: bool,
    /// This member is the leader, and is about to hand over.
    pub handing_over: bool,
}

/// What a member with a section `backup` tells the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFacts {
    #[serde(flatten)]
    pub first: StoreFacts,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub second: Option<StoreFacts>,
    pub port: u16,
    pub data_dir: PathBuf,
    pub postgres_port: u16,
    pub has_previous_data: bool,
    /// On the volume of the data, rounded down.
    pub free_bytes: u64,
    /// The common name in this member's certificate, by which pgBackRest admits it; empty if there is none.
    pub certificate_name: Option<String>,
    /// The version of pgBackRest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The id of the task that this member runs, and how far it has got.
    pub progress: Option<(u64, crate::cluster::backup::progress::TaskProgress)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreFacts {
    pub destination: String,
    pub can_use_store: bool,
    /// Why the leader's last attempts to archive have failed.
    pub archive_error: Option<String>,
    /// The leader has waited unusually long for the store to accept a segment.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_slow: bool,
    /// Whether this standby has the segment that the leader lacks.
    pub has_segment: Option<(Position, bool)>,
    /// The standby that is to archive this segment, which the leader lacks.
    pub delegated: Option<(MemberName, Position)>,
}

impl BackupFacts {
    /// This member's version of pgBackRest and the other's, if they are known to differ.
    pub fn other_version<'a>(&'a self, other: &'a Self) -> Option<(&'a String, &'a String)> {
        self.version.as_ref().zip(other.version.as_ref()).filter(|(own, other)| own != other)
    }

    pub fn stores(&self) -> impl Iterator<Item = &StoreFacts> {
        [&self.first].into_iter().chain(&self.second)
    }

    pub fn store(&self, destination: &str) -> Option<&StoreFacts> {
        self.stores().find(|store| store.destination == destination)
    }
}

impl MemberStatus {
    /// A status with only the fields that decisions use.
    pub fn of(view: PeerView) -> Self {
        Self {
            incarnation: view.incarnation,
            data: view.data,
            running: view.running,
            in_recovery: view.in_recovery,
            streaming_epoch: Some(view.streaming_epoch).filter(|epoch| *epoch != Epoch(0)),
            position: view.position,
            replay_lsn: view.replayed,
            data_id: view.data_id,
            eligible: view.eligible,
            admits_clients: view.admits_clients,
            checkpointed: view.checkpointed,
            stopping: view.stopping,
            oldest_wal: view.oldest_wal,
            history: view.history,
            was_writable: view.was_writable,
            peer_facts: view.facts,
            ..Self::default()
        }
    }

    /// The part that decisions use.
    pub fn peer_view(&self, age: Duration) -> PeerView {
        PeerView {
            age,
            incarnation: self.incarnation,
            data: self.data,
            running: self.running,
            in_recovery: self.in_recovery,
            streaming_epoch: self.streaming_epoch.unwrap_or_default(),
            position: self.position,
            replayed: self.replay_lsn,
            data_id: self.data_id,
            eligible: self.eligible,
            admits_clients: self.admits_clients,
            checkpointed: self.checkpointed,
            stopping: self.stopping,
            oldest_wal: self.oldest_wal,
            commits_waited: self
                .waiting_commits
                .as_ref()
                .map(|(_, waited)| *waited)
                .unwrap_or_default(),
            history: self.history.clone(),
            was_writable: self.was_writable,
            facts: self.peer_facts,
        }
    }

    /// Whether the agent has made its first decision. Until then, all other fields have their defaults.
    pub fn is_known(&self) -> bool {
        self.state != MemberState::Unknown
    }

    pub fn is_primary(&self) -> bool {
        self.running && !self.in_recovery
    }

    /// Whether it streams from a leader, or in a standby cluster.
    pub fn is_streaming(&self) -> bool {
        let restores = self.reason.known() == Some(&Reason::RestoresFromArchive);
        self.streaming_epoch.is_some() || self.peer_facts.gets_wal_of_source && !restores
    }

    pub fn is_standby(&self) -> bool {
        self.running && self.in_recovery
    }

    pub fn system_identifier(&self) -> Option<u64> {
        match self.data? {
            PeerData::Cluster(system_identifier) => Some(system_identifier),
            PeerData::Empty | PeerData::Unusable => None,
        }
    }

    /// The job that has failed at least twice, how often, and the cause.
    pub fn failing_job(&self) -> Option<(Job, u32, &Diagnostic)> {
        self.problems.iter().find_map(|problem| match problem.known()? {
            Problem::JobFails { job, count, cause } => Some((*job, *count, cause)),
            _ => None,
        })
    }
}

impl MemberState {
    /// The state of a member with this server and this job.
    pub fn of(pg: &PgView, job: Option<Job>, is_streaming: bool) -> Self {
        match (job, pg) {
            (Some(Job::Initdb), _) => Self::Initializing,
            (Some(Job::Clone), _) => Self::Copying,
            (Some(Job::Rewind), _) => Self::Rewinding,
            (Some(Job::Stop | Job::Kill | Job::AddWal), _) => Self::Stopping,
            (Some(Job::StartInPlace | Job::Restart), _) => Self::Restarting,
            (Some(Job::Start), _) | (_, PgView::Starting) => Self::Starting,
            (_, PgView::Running(pg)) if pg.in_recovery && is_streaming => Self::Streaming,
            (_, PgView::Running(_)) => Self::Running,
            (_, PgView::Stopped) => Self::Stopped,
            (_, PgView::Hung) => Self::Hung,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    pub percent: u32,
    pub bytes: u64,
}
