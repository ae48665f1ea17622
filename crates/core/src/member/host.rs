//! What a member and its host exchange.
//!
//! The host is the machine with its disk, guard, PostgreSQL and network. It reports [`HostEvent`]s and carries out
//! [`Effect`]s. A request that fails, or whose result is unknown, is answered by a [`Diagnostic`], which proves
//! nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::identity::Identity;
use crate::cluster::activity::job::Job;
use crate::cluster::plans::fetch::Fetch;
use crate::cluster::rules::election::support::SupportReport;
use crate::cluster::rules::peer::PeerView;
use crate::cluster::support::Terms;
use crate::cluster::sync::{CommitQuorum, Standby};
use crate::cluster::{Ballot, ClusterState, Command};
use crate::ids::{
    BootInstant, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Position, Timeline,
};
use crate::member::cascade::WalSource;
use crate::member::view::{DataView, Replay, Unloaded};
use crate::text::Diagnostic;

/// Identifies a task of a member. A task makes one request at a time.
pub type TaskId = u64;

#[derive(Clone, Debug)]
pub enum HostEvent {
    /// The state of the replicated log has changed.
    Applied(Arc<ClusterState>),
    /// The last status of each other member.
    Peers(BTreeMap<MemberName, PeerReport>),
    ServerExited {
        pid: i32,
    },
    /// The guard's deadline has passed, and no process of PostgreSQL is left.
    DeadlineFired {
        new_incarnation: Incarnation,
    },
    /// The guard's report has changed.
    Support(SupportReport),
    /// The agent must stop.
    Terminate {
        /// Without a switchover.
        fast: bool,
    },
    /// A restore has put complete data beside the present data, which it is to replace.
    RestoreReady {
        keep_old: bool,
    },
    Probed(Probe),
    /// See `Member::check_order`.
    Checked(super::health::ClientCheck),
    /// The agent cannot open a session, but has found this in the server's data directory.
    SeenOnDisk {
        pid: i32,
        evidence: DiskEvidence,
    },
    Answered {
        task: TaskId,
        result: Result<Answer, Diagnostic>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Carry out the next request of a task, and report the result.
    Ask { task: TaskId, request: HostRequest },
    /// Abort the present request of a task. It may still take effect, but no answer is expected.
    Abort(TaskId),
    /// For logs: the WAL on disk ends before a position that it had reached, so the data gets a new id.
    WalLost { end: Position, floor: Position },
    /// The host no longer asks the proxies to hold new connections for this job, and updates logs and metrics.
    JobEnded { job: Job, result: Result<(), Diagnostic> },
    /// End the agent.
    End(End),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Everything was stopped as requested.
    Orderly,
    /// The data directory cannot be used, or belongs to another cluster.
    UnusableData,
}

/// The status of another member.
#[derive(Clone, Debug)]
pub struct PeerReport {
    /// The Raft node that sent it. If the member has joined again as a new node, the report is ignored.
    pub node_id: NodeId,
    pub received_at: BootInstant,
    pub status: PeerView,
}

/// A deadline for the guard, after which PostgreSQL must not be writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Arming {
    pub epoch: Epoch,
    pub renewals: u64,
    /// When the renewal was sent.
    pub sent: BootInstant,
    pub deadline: BootInstant,
    /// This is the first deadline after maintenance mode, set before the renewal is proposed. If an earlier attempt has
    /// already set one, the guard keeps that one, which is safe, because it expires sooner.
    pub first: bool,
    /// The applied record names supporters. Otherwise, the guard stops enforcing earlier terms.
    pub has_support: bool,
}

impl Arming {
    /// Whether this must replace the guard's later deadline `armed`, because that follows from a longer `ttl`.
    pub fn must_cut(&self, armed: BootInstant, now: BootInstant) -> bool {
        armed > now + self.deadline.since(self.sent)
    }
}

/// The state that an earlier agent has left.
#[derive(Clone, Debug)]
pub struct Adopted {
    pub incarnation: Incarnation,
    pub identity: Identity,
    pub server: Option<AdoptedServer>,
}

#[derive(Clone, Debug)]
pub struct AdoptedServer {
    pub pid: i32,
    /// The epoch whose lease permits it to be read-write.
    pub primary_epoch: Option<Epoch>,
    /// The HBA file admits clients.
    pub admits_clients: bool,
    /// The commit quorum that the earlier agent has proven, for all commits after the WAL position.
    pub proven_quorum: Option<(CommitQuorum, Lsn)>,
}

/// The result of a regular probe of the server.
#[derive(Clone, Debug)]
pub struct Probe {
    pub pid: i32,
    pub started_at: BootInstant,
    pub result: ProbeResult,
}

#[derive(Clone, Debug)]
pub enum ProbeResult {
    Answer(Box<ServerStatus>),
    /// The server is starting or stopping, or opens no session although the postmaster responds.
    Alive,
    /// Like `Alive`, and a restart would not help: recovery makes progress, or a primary only refuses the agent's login
    /// or has no connection left.
    Working,
    NoResponse,
}

/// What the data directory shows about a server that answers no query.
#[derive(Clone, Copy, Debug)]
pub enum DiskEvidence {
    /// The file `standby.signal` is missing, so a standby may have been promoted.
    NoStandbySignal,
    /// A primary has written WAL up to this position.
    WalEnd(Lsn),
}

/// The status of a server that answered a query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerStatus {
    pub in_recovery: bool,
    /// The timeline that it writes or replays.
    pub timeline: Timeline,
    /// The ancestors of this timeline.
    pub history: Vec<HistoryEntry>,
    /// On a primary, the flushed position; on a standby, the end of the received WAL.
    pub received: Lsn,
    pub replayed: Lsn,
    pub replay: Replay,
    /// A WAL receiver is streaming.
    pub streaming: bool,
    /// `primary_conninfo` is set.
    pub has_upstream: bool,
    /// A standby does not stream, and asks for no WAL either, because it is still replaying what it has.
    pub is_busy_replaying: bool,
    /// The members that stream from this server, and what they have flushed.
    pub standbys: BTreeMap<Standby, Lsn>,
    /// What they have replayed; empty unless commits wait for the replay.
    pub replayed_by: BTreeMap<Standby, Lsn>,
    /// See `RunningPg::has_remote_apply`.
    pub has_remote_apply: bool,
    /// A volume of the data does not complete writes.
    pub stalled: bool,
    /// A volume of the data is nearly full.
    pub lacks_room: bool,
    /// The files of a tablespace have disappeared since the server was started.
    pub lacks_tablespace: bool,
    pub unloaded: Option<Unloaded>,
    /// See `Ballot::lacks_slot`.
    pub lacks_slot: bool,
    /// The parsed `synchronous_standby_names`; `None` if Howdah did not write the setting.
    pub commit_quorum: Option<CommitQuorum>,
}

/// A request to the host. Each can be repeated after a crash at any point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostRequest {
    /// Replace the identity file, and flush it to disk.
    Save(Identity),
    Arm(Arming),
    /// From now on, suspend the primary of this epoch whenever the terms are not met. They are proposed next, by a
    /// renewal that has seen this number of renewals.
    Enforce {
        epoch: Epoch,
        seen: u64,
        terms: Terms,
    },
    /// Tell the guard the terms of grace. A renewal is proposed next.
    Grace(super::grace::GraceTerms),
    /// Ask the guard to give no more grace for this renewal. It refuses until its last promise has run out.
    EndGrace {
        epoch: Epoch,
        renewals: u64,
    },
    /// Remove the guard's deadline of this renewal: in maintenance mode, or after the lease was lost.
    Disarm {
        epoch: Epoch,
        renewals: u64,
        lease_lost: bool,
    },
    /// Propose a command, and wait until it is applied.
    Propose {
        command: Box<Command>,
        limit: Duration,
    },
    /// Find out which server is running: `Answer::Server`.
    FindServer,
    /// Shut the server down: `Answer::StillRunning` if it has not ended in time.
    ShutDown {
        /// If a session does not end, the server is given up after moments.
        is_urgent: bool,
    },
    /// Complete a checkpoint: `Answer::Status`.
    Checkpoint,
    /// End the queries for which the replay is waiting: `Answer::StillRunning` if one of them does not end.
    UnblockReplay,
    /// Kill all processes of the server, and prove that none is left.
    Kill,
    /// Prove that no WAL receiver is running, so that no WAL of epochs before this one is acknowledged.
    EndWalReceiver {
        epoch: Epoch,
    },
    /// Find the end of the WAL on disk: `Answer::End`.
    FindEnd,
    /// Get WAL from the donor's agent or from the archive, check it, and keep it where the server does not read it: `Answer::Fetched`.
    FetchWal(Fetch),
    /// Add this WAL to that of the stopped server, and flush it to disk.
    AddWal(Fetch),
    /// Read the history file of a timeline: `Answer::History`.
    ReadHistory(Timeline),
    /// Find out whether recovery needs WAL that is not on disk: `Answer::MissingWal`.
    FindMissingWal,
    /// Start the server, and wait until it answers: `Answer::Started`.
    Start(Start),
    /// Make the server read its configuration files again.
    Reload,
    /// Compare the last WAL that this member and the source should have in common: `Answer::SameWal`.
    CompareWal {
        source: MemberName,
        /// Where the data has left the cluster's history; `None` if it has not.
        fork: Option<Position>,
    },
    /// Get the WAL of this leader.
    Follow(Upstream),
    Initdb,
    /// Stop the server cleanly, and save the WAL that only this member has.
    PrepareRewind {
        source: MemberName,
        epoch: Epoch,
        fork: Position,
    },
    /// Remove the WAL that the source does not have.
    Rewind {
        source: MemberName,
        fork: Position,
    },
    /// Save the WAL that only this member has, and copy the source's data into a new directory beside the present
    /// data: `Answer::Copied`, `Answer::Restored` or `Answer::CopyBroke`. A standby leader names itself, and copies the
    /// source of the cluster.
    Copy {
        source: MemberName,
        epoch: Epoch,
    },
    /// Replace the data by the copy.
    UseCopy {
        /// The present data may contain transactions that exist nowhere else, so it must not be deleted.
        keep_old: bool,
    },
    /// End all client sessions, admit no new ones, and find the end of the WAL: `Answer::End`.
    BlockClients,
    /// Promote the server to this timeline: `Answer::Status`.
    Promote {
        epoch: Epoch,
        from: Timeline,
        timeline: Timeline,
    },
    /// Create roles and replication slots.
    PreparePrimary {
        epoch: Epoch,
    },
    /// Set the synchronous standbys, and prove that every WAL sender uses the setting: `Answer::CommitQuorum` or
    /// `Answer::NeedsCheckpoint`.
    SetCommitQuorum {
        epoch: Epoch,
        commits: CommitQuorum,
    },
    AdmitClients,
    /// Shut the primary down, and wait until the target has all WAL: `Answer::HandedOver`.
    HandOver {
        epoch: Epoch,
        to: MemberName,
        /// PostgreSQL must stop anyway, so the switchover continues even if a query does not end.
        must_stop: bool,
    },
    /// Find out what the data directory contains: `Answer::Data`.
    Inspect {
        /// A server is running, so the end of the WAL is not searched for.
        running: bool,
    },
    /// Read the end of the own WAL, and then ask the hosts of a standby cluster's source: `Answer::Source`. For a promotion,
    /// the risk that it accepts is given, and the archive is tried, too.
    ExamineSource(Option<crate::cluster::standby_cluster::Risk>),
    /// Remove the data that a copy has replaced.
    RemoveOldData,
    /// A step of the attempt `id` to upgrade PostgreSQL, or to undo this.
    Upgrade {
        id: u64,
        step: super::UpgradeStep,
    },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// The epoch under which it is started read-write; `None` starts a standby.
    pub primary_epoch: Option<Epoch>,
    pub upstream: Option<Upstream>,
    /// This member holds the lease, so the guard keeps its deadline. Otherwise, the deadline of an earlier lease is
    /// removed, because it would end the new server.
    pub holds_lease: bool,
    pub access: Access,
}

/// Who can connect to a server from its start until clients are admitted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Access {
    /// The agent and the other members. Clients are rejected, and libpq does not try its next host after that.
    #[default]
    Members,
    /// Also clients, who can read. One that needs the primary finds a standby, and tries its next host.
    Readers,
    /// Only the agent and a local superuser. The server has no TCP port, so each client tries its next host.
    Local,
}

/// The leader that a standby follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    pub leader: MemberName,
    pub epoch: Epoch,
    pub source: WalSource,
    /// Identifies the standby's data to the leader.
    pub data_id: crate::ids::DataId,
}

impl Upstream {
    /// The member to which the WAL receiver connects.
    pub fn server(&self) -> Option<&MemberName> {
        match &self.source {
            WalSource::Leader => Some(&self.leader),
            WalSource::Standby(name) => Some(name),
            WalSource::Archive | WalSource::External => None,
        }
    }
}

#[derive(Clone, Debug)]
pub enum Answer {
    Done,
    /// The agent has killed the server itself, because the guard does not answer.
    KilledWithoutGuard,
    StillRunning,
    /// The running postmaster, if there is one.
    Server(Option<i32>),
    End {
        position: Position,
        history: Vec<HistoryEntry>,
    },
    History(Vec<HistoryEntry>),
    /// The end of the valid WAL that has arrived. It is lower than requested if the rest is missing or damaged. If
    /// the archive has no further WAL, it is the end of the member's own.
    Fetched(Position),
    /// The end of the WAL that recovery needs, if a part of it is missing.
    MissingWal(Option<Lsn>),
    /// `None` if the WAL to be compared no longer exists on one of the two members.
    SameWal(Option<bool>),
    /// A comparison or a rewind has failed for a known cause, before it has changed the data.
    RepairFailed(RepairFailure, Diagnostic),
    Copied {
        /// All WAL that only this member has was saved.
        wal_saved: bool,
    },
    /// A command of the user has created the data, so it is not known to descend from the cluster's.
    Restored,
    /// The copy has failed after the source had begun to send data.
    CopyBroke(Diagnostic),
    Started {
        pid: i32,
    },
    Status(Box<ServerStatus>),
    CommitQuorum {
        /// Commits that were acknowledged under an earlier setting end before this position.
        since: Lsn,
        status: Box<ServerStatus>,
    },
    /// The commit quorum is set, but commits may not wait for it until a checkpoint has begun.
    NeedsCheckpoint(Box<ServerStatus>),
    HandedOver {
        /// The end of the shutdown checkpoint.
        end: Lsn,
        /// The ballot that entitles the target to lead.
        ballot: Box<Ballot>,
    },
    Data(DataView),
    Source(Box<super::source::SourceReport>),
    Bundle(Box<crate::cluster::upgrade::Bundle>),
    /// The start of the last checkpoint; `None` unless the server was shut down cleanly.
    Checkpoint(Option<Position>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairFailure {
    /// The source has no free connection.
    SourceIsFull,
    /// The source cannot be used now, for another reason.
    Source,
    /// This member's volume lacks room, or cannot save the diverged WAL. A copy would fail, too.
    OwnVolume,
    /// The server cannot start without WAL that is not part of the cluster's history, so no rewind will ever succeed.
    NeedsLostWal,
    /// pg_rewind would transfer more than a copy, because it fetches the source's `pg_wal` and log.
    CopyIsSmaller,
}
