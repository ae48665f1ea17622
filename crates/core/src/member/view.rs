//! The input of a member's decision: the replicated state, its own PostgreSQL, its clock, and the last status
//! of the other members.
//!
//! Times are readings of this member's own boot clock. The status of another member can be outdated, so it never
//! gives the right to write.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::postgres::checkpoints::Checkpoints;
use crate::cluster::ClusterState;
use crate::cluster::activity::job::Job;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::rules::peer::PeerView;
use crate::cluster::sync::{CommitQuorum, Standby};
use crate::ids::{
    BootInstant, DataId, Epoch, HistoryEntry, Incarnation, Lsn, MemberName, NodeId, Position,
    Timeline,
};
use crate::member::cascade::WalSource;
use crate::text::Diagnostic;
use crate::timings::Timings;

#[derive(Clone, Debug)]
pub struct View<'a> {
    /// The state that this member has applied.
    pub state: &'a ClusterState,
    pub me: MemberName,
    pub now: BootInstant,
    pub timings: Timings,
    pub agent: AgentView,
    pub lease: LeaseView,
    pub support: crate::cluster::rules::election::support::SupportReport,
    /// A renewal with new terms of support was attempted since the last applied one.
    pub has_offered_terms: bool,
    pub local: LocalView,
    /// The last status that was received from each other member.
    pub peers: BTreeMap<MemberName, PeerView>,
}

/// Whether the agent must stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stopping {
    #[default]
    No,
    /// It switches over first, if that is possible in time.
    Orderly,
    /// It stops without a switchover.
    Fast,
}

/// This process and its environment.
#[derive(Clone, Debug, Default)]
pub struct AgentView {
    pub node_id: NodeId,
    /// The current incarnation of the guard.
    pub incarnation: Incarnation,
    /// When this agent process started.
    pub started: BootInstant,
    pub stopping: Stopping,
    pub stopping_since: BootInstant,
    /// The number of members with which a new cluster begins, including this one.
    pub members_expected: usize,
    /// See `Reaction::Stop`.
    pub is_stopped_side: bool,
    /// The guard reads another clock than this agent, so it could not enforce a deadline.
    pub has_old_guard: bool,
    /// The replicated state names this member's present node.
    pub registered: bool,
    /// Since when it does so.
    pub registered_at: BootInstant,
    /// The replicated state names this node with another address.
    pub has_moved: bool,
}

#[derive(Clone, Debug, Default)]
pub struct LeaseView {
    /// When this agent applied the last change of the leader record's epoch, number of renewals or lease state, of the
    /// bootstrap attempt, or of the open election.
    pub record_seen: BootInstant,
    /// When this agent last saw an election open or close.
    pub election_seen: BootInstant,
    /// The end of the lease, calculated from the clock reading that was taken before the applied renewal was sent.
    /// It is later if the guard has reported grace. `None` without a lease, and in maintenance mode.
    pub deadline: Option<BootInstant>,
    /// The epoch for which the guard has accepted a deadline.
    pub armed: Option<Epoch>,
    /// This process has renewed the lease in the current epoch, and has not proposed to release or transfer it since.
    /// Only then may PostgreSQL become writable.
    pub own_renewal: bool,
    /// When the last renewal was sent.
    pub renewal_sent: Option<BootInstant>,
    /// When the newest applied renewal was sent.
    pub renewed: Option<BootInstant>,
    /// No renewal is sent now, because the result of one is pending, or because the lease is being released,
    /// transferred or reclaimed.
    pub renewal_blocked: bool,
}

#[derive(Clone, Debug, Default)]
pub struct LocalView {
    pub data: DataView,
    pub data_id: DataId,
    /// The opposite of `Ballot::unknown_origin`.
    pub has_known_origin: bool,
    /// See `PeerFacts::inspected_in`.
    pub inspected_in: Option<u64>,
    /// The disk has lost WAL that other members may have.
    pub lost_wal: bool,
    /// See `Identity::standby`.
    pub has_streamed: bool,
    /// The opposite of `Ballot::restarted`.
    pub has_caught_up: bool,
    /// The lowest epoch that this member follows. It never decreases within a Raft group.
    pub promise: Epoch,
    /// The epoch for which this process has proven the promise: no WAL receiver is running.
    pub promise_proven: Option<Epoch>,
    pub pg: PgView,
    /// The server was started or promoted as the primary, so it may write even if its status is not known.
    pub may_write: bool,
    /// The data is on this timeline, because PostgreSQL was promoted by hand.
    pub promoted_by_hand: Option<Timeline>,
    /// When `pg` last changed its state, a standby last received WAL, or an upgrade last kept the server stopped.
    pub pg_since: BootInstant,
    pub job: Option<Job>,
    /// The last failure, unless a later success has cleared it.
    pub failed: Option<Failure>,
    /// When this member last gave up waiting for WAL from another standby.
    pub upstream_failed: Option<BootInstant>,
    /// The epoch of the last lease that this member gave up, and why.
    pub gives_up: Option<(Epoch, ReleaseReason)>,
    /// Set while the checks of the server fail without an excuse.
    pub failing: Option<super::health::Failing>,
    /// Since when a standby has been reporting that it would serve in place of this leader.
    pub standby_fit_since: Option<BootInstant>,
    /// When the first check since the server's start or promotion began.
    pub checked_since: Option<BootInstant>,
    /// When the first check in this member's last epoch as the leader began.
    pub primary_since: Option<BootInstant>,
    /// Set once failed checks have caused a restart: how many such restarts in a row had not helped before the last one.
    pub restarted: Option<u32>,
    /// When failed checks last caused a restart, unless a check has passed since.
    pub unproven_restart: Option<BootInstant>,
    /// When this leader last had a fault for which no failover was left in the budget, and in which epoch.
    pub stayed: Option<(Epoch, BootInstant)>,
    /// When this leader last saw that no member which could take over has room.
    pub all_full_at: Option<BootInstant>,
    /// How often a rewind has failed in this epoch, for causes that a copy may remove.
    pub failed_rewinds: u32,
    /// The standby was restarted in this epoch, because the leader's WAL did not fit.
    pub has_restarted_for_wal: bool,
    /// When each copy of this epoch ended that has not led to streaming, although it put load on the leader.
    pub useless_copies: Vec<BootInstant>,
    /// The last attempt to compare or rewind the data got no connection to the leader, and no copy has begun since.
    pub leader_is_full: bool,
    /// An operator has requested a new copy of the data.
    pub reinit: bool,
    /// An operator has requested a restart of PostgreSQL, and it has not started again yet.
    pub restart: bool,
    /// Since when the standby needs a restart, to raise a limit or to load a slot.
    pub restart_due: Option<BootInstant>,
    /// The roles and replication slots were created since PostgreSQL became the primary.
    pub primary_prepared: bool,
    pub checkpoints: Checkpoints,
    /// The generation of the last change of the synchronous standbys that this process has recorded, if it
    /// has proposed none since. If it is the current generation, no other change is pending.
    pub sync_settled: Option<u64>,
    /// The guard does not answer, so PostgreSQL cannot be started.
    pub guard_hangs: bool,
    pub fetch: super::fetch::FetchView,
    pub upgrade: crate::member::UpgradeWork,
    pub source: crate::member::source::SourceView,
}

impl LocalView {
    /// Whether several starts in a row have failed.
    pub fn cannot_start(&self) -> bool {
        self.failed.as_ref().is_some_and(|failure| failure.job == Job::Start && failure.count >= 3)
    }

    /// Whether the member has more WAL than `ballot` states. After the promise, only a fetch adds WAL. The answer is derived
    /// from the data, because the donor may be gone by now, or an earlier agent may have made the fetch.
    pub fn has_added_wal_since(&self, ballot: &crate::cluster::Ballot) -> bool {
        let DataView::Cluster(data) = &self.data else { return false };
        let replayed = match &self.pg {
            PgView::Running(pg) if !pg.has_upstream => pg.replayed,
            _ => Lsn(0),
        };
        let on_disk = data.disk_end.filter(|end| Some(*end) > self.fetch.disk_end_at_vote);
        let end = on_disk.map_or(replayed, |end| end.lsn.max(replayed));
        self.promoted_by_hand.is_none()
            && ballot.data_id == self.data_id
            && end > ballot.position.lsn
    }

    /// The job, as others see it. A restart begins with a checkpoint, during which other jobs can run.
    pub fn activity(&self) -> Option<Job> {
        let prepares_restart = self.restart && matches!(self.pg, PgView::Running(_));
        if prepares_restart { Some(Job::Restart) } else { self.job }
    }
}

/// The contents of the data directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum DataView {
    #[default]
    Unknown,
    /// The directory is missing or empty.
    Empty,
    /// A rewind was interrupted, the control file is lost, or recovery needs WAL that the leader no longer has. This
    /// data is never started.
    Incomplete,
    /// Not a data directory of this PostgreSQL version, or one that cannot be read. It is left unchanged.
    Unusable(Diagnostic),
    /// Howdah has never used this data, and a server that it has not started runs in this directory.
    InUse,
    /// A data directory that can be used. PostgreSQL's manual calls its contents a database cluster.
    Cluster(ClusterData),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterData {
    pub system_identifier: u64,
    /// End of the valid WAL on disk. For a running server, the last known value.
    pub disk_end: Option<Position>,
    /// The timelines from which the data's timeline descends.
    pub history: Vec<HistoryEntry>,
    pub wal_segment_bytes: u64,
    /// pg_rewind is possible, because checksums or `wal_log_hints` are on.
    pub can_rewind: bool,
    /// End of the shutdown checkpoint, if the data was last used by a primary that was shut down properly.
    pub shutdown_end: Option<Lsn>,
    /// The last server that used the data was not in recovery.
    pub was_writable: bool,
    /// The last servers have ended with this error, which shows that the data is damaged.
    pub damage: Option<Diagnostic>,
    /// Only the end of the WAL was read. That is sufficient to release the lease, but not to use the data.
    pub is_provisional: bool,
    /// The location of a tablespace whose files are not there.
    pub missing_tablespace: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "it exists once for each decision, and is usually `Running`"
)]
pub enum PgView {
    #[default]
    Stopped,
    /// It is running, but has not reported its status yet.
    Starting,
    Running(RunningPg),
    /// It is running, but a new connection has got no answer within the time limit.
    Hung,
}

/// A server that accepts connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunningPg {
    pub in_recovery: bool,
    /// The leader whose WAL it gets, and the epoch.
    pub following: Option<(MemberName, Epoch)>,
    pub source: WalSource,
    /// `primary_conninfo` is set, whichever server it names.
    pub has_upstream: bool,
    /// The WAL receiver is streaming.
    pub streaming: bool,
    /// The timeline that it writes or replays.
    pub timeline: Timeline,
    /// The position up to which a primary has flushed, or a standby has received WAL.
    pub received: Lsn,
    pub replayed: Lsn,
    pub replay: Replay,
    pub admits_clients: bool,
    /// The epoch in which it was promoted, or started as the primary.
    pub primary_epoch: Option<Epoch>,
    /// On a primary: the connected standbys, and the positions up to which they have flushed WAL.
    pub standbys: BTreeMap<Standby, Lsn>,
    /// On a primary whose commits wait for the replay: the positions up to which the standbys have replayed WAL.
    pub replayed_by: BTreeMap<Standby, Lsn>,
    /// `synchronous_commit` is `remote_apply`, so commits wait for the replay.
    pub has_remote_apply: bool,
    /// The query that holds back the replay was terminated, but has not ended.
    pub has_stuck_query: bool,
    /// A volume of the data does not complete writes.
    pub stalled: bool,
    /// `ClusterData::disk_end` is the end of a record. Otherwise, it can be inside one that has arrived only in part.
    pub is_end_exact: bool,
    pub unloaded: Option<Unloaded>,
    /// On a primary: the synchronous standbys.
    pub sync: SyncView,
}

/// What a standby needs before a promotion, and PostgreSQL loads only when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unloaded {
    /// The copy of a logical slot, which is on disk.
    Slot,
    /// Howdah's library, while the members' collations differ. It keeps subscriptions out of a closed database.
    Library,
}

/// Whether the replay of a standby can continue.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Replay {
    /// As far as is known.
    #[default]
    Continues,
    /// It is paused or delayed on purpose. PostgreSQL may not request more WAL until it continues.
    Held,
    /// It waits for a query. WAL is still received, but a standby connects again only when it has replayed all WAL.
    Blocked,
    /// The standby does not stream, but `restore_command` may provide the WAL that it lacks.
    FromArchive,
    /// The primary has higher values for `max_connections` or a similar limit, which only a restart can raise.
    NeedsRestart,
    /// PostgreSQL reports that the WAL of its upstream server does not continue the data.
    WalDoesNotFit(Diagnostic),
    /// The source of a standby cluster reports that it has removed the WAL that its standby leader needs.
    RemovedAtSource,
}

/// The synchronous standbys of a primary, as far as they are known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncView {
    /// The configured quorum; `None` if Howdah did not write the setting.
    pub commits: Option<CommitQuorum>,
    /// Set when every WAL sender is proven to use the quorum. Everything that was acknowledged under earlier
    /// quorums ends before this position.
    pub proven_at: Option<Lsn>,
    /// When the last standby disconnected; `None` while one is connected.
    pub alone_since: Option<BootInstant>,
    /// A standby is connected, but does not count, because it confirms no WAL.
    pub has_silent_standby: bool,
    /// When this process changed the quorum last. It can name standbys that are about to connect.
    pub changed: BootInstant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub job: Job,
    pub at: BootInstant,
    /// Consecutive failures.
    pub count: u32,
    pub why: Diagnostic,
}

/// Why commits are waiting: these synchronous standbys are not streaming.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingCommits {
    /// Empty if there is no synchronous standby.
    pub missing: Vec<MemberName>,
}
