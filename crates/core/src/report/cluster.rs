//! The state of the cluster as users see it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::problem::{Problem, WaitingCommits};
use super::{
    ClusterView, Lease, MemberFacts, MemberRole, MemberState, ProblemReport, RaftRole, Readiness,
    ReplicationState, Reported, ScheduledKind, Summary, Voters,
};
use crate::eligibility::Restrictions;
use crate::journal::WriteRefusal;
use crate::operation::CopyProgress;
use crate::procedure::Sequence;
use crate::schedule::{Plan, Scheduled};
use crate::sync::CommitQuorum;
use crate::sync::choose::Mode;
use crate::{
    Epoch, LeaseState, Lsn, Member, MemberName, NodeId, Reason, SyncState, Tags, Timeline, WallTime,
};

/// The cluster, from the point of view of one member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// The name of the cluster.
    pub scope: String,
    /// `None` before the bootstrap.
    pub system_identifier: Option<u64>,
    pub epoch: Epoch,
    /// The latest timeline in the replicated log.
    pub timeline: Option<Timeline>,
    pub leader: Option<MemberName>,
    pub lease: Lease,
    pub ttl_ms: u64,
    /// `None` if the cluster accepts writes.
    pub not_writable: Option<Reported<NotWritable>>,
    /// A primary serves clients, but PostgreSQL refuses their writes.
    pub refuses_writes: bool,
    pub raft_leader: Option<MemberName>,
    pub voters: Voters,
    /// The member whose point of view this is.
    pub answered_by: MemberName,
    /// What that member is doing.
    pub reason: Reported<Reason>,
    pub open_election: Option<Epoch>,
    /// The present and the next leader of a switchover that is in progress.
    pub switchover: Option<(MemberName, MemberName)>,
    pub scheduled: Vec<ScheduledOperation>,
    /// The sequence that is in progress, or else the last one.
    pub sequence: Option<Sequence>,
    /// One line for each procedure of an operator that is in progress.
    pub steps_in_progress: Vec<String>,
    /// The level that all members support; 0 if the member that answers is older than version 0.4.0.
    pub feature_level: u32,
    /// The members' tag `site` is the user's own, and names no site.
    pub ignores_site_tag: bool,
    /// `None` if `synchronous_mode` is off, and commits wait for no standby.
    pub synchrony: Option<Reported<Synchrony>>,
    /// The leader has applied maintenance mode.
    pub paused: bool,
    pub pause_wanted: bool,
    /// In alphabetical order.
    pub members: Vec<MemberReport>,
    /// The members without PostgreSQL, in alphabetical order.
    pub witnesses: Vec<MemberReport>,
    /// The members that could take over now. `None` before version 0.3.0.
    pub candidates: Option<Vec<MemberName>>,
    /// What a change of leader would lose, apart from WAL.
    pub left_behind: Vec<Reported<super::LeftBehind>>,
    /// The problems of the cluster and of its members, errors first.
    pub problems: Vec<ProblemReport>,
    /// `None` before version 0.3.0, and in the result of [`ClusterView::report`], which does not know the time.
    pub summary: Option<Summary>,
}

/// One member of a [`ClusterReport`]. The positions of an unreachable member are the last ones that it has reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberReport {
    pub name: MemberName,
    /// `HOST:PORT` of its PostgreSQL.
    pub host: String,
    pub control_address: String,
    pub api_url: String,
    pub node_id: NodeId,
    pub role: MemberRole,
    pub raft_role: RaftRole,
    pub state: MemberState,
    /// The age of its status; zero if there is none.
    pub age: Duration,
    pub reason: Reported<Reason>,
    /// The problems that the member has detected itself.
    pub problems: Vec<Reported<Problem>>,
    /// The tags that differ from their defaults, and those that are published as they are written.
    pub tags: BTreeMap<String, String>,
    pub fenced: bool,
    pub admits_clients: bool,
    pub timeline: Option<Timeline>,
    /// The end of the WAL that it has written or received.
    pub receive_lsn: Option<Lsn>,
    pub replay_lsn: Option<Lsn>,
    /// `None` for the leader, and if it is unknown.
    pub lag: Option<Lag>,
    pub replication_state: Option<ReplicationState>,
    /// It reports a stream, but the leader sees that no WAL arrives.
    pub has_stalled_stream: bool,
    /// The standby from which it streams.
    pub upstream: Option<MemberName>,
    /// Set while a copy or a rewind is running.
    pub progress: Option<CopyProgress>,
    pub is_ready: bool,
    /// `None` if it is ready, or if this is unknown.
    pub not_ready: Option<Reported<Readiness>>,
    pub facts: MemberFacts,
    pub server_version: Option<u32>,
    pub started_at: Option<WallTime>,
    pub promise: Epoch,
    pub pending_restart: BTreeMap<String, PendingChange>,
}

/// How far a standby is behind the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lag {
    pub receive_bytes: u64,
    pub replay_bytes: u64,
}

/// The value of a parameter now, and after the next restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingChange {
    pub old: String,
    pub new: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledOperation {
    pub kind: ScheduledKind,
    pub at: WallTime,
    /// The member that hands over or restarts.
    pub member: MemberName,
    pub candidate: Option<MemberName>,
}

/// The configured mode, and what commits wait for. This can be less than configured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synchrony {
    pub mode: Mode,
    pub commits: Option<CommitQuorum>,
}

/// Why the cluster cannot accept writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotWritable {
    NoData,
    StandbyCluster,
    NoMajority(Voters),
    /// The lease of the old Raft group has not expired yet, or these survivors have not joined the new one.
    Recovering(Vec<MemberName>),
    ElectionOpen(Epoch),
    NoLeader {
        paused: bool,
    },
    LeaderUnreachable(MemberName),
    LeaderNotReady {
        leader: MemberName,
        reason: Reported<Reason>,
    },
    LeaderStalled(MemberName),
    LeaderSuspended(MemberName),
    CommitsWait {
        why: Reported<WaitingCommits>,
        waited: Duration,
    },
    /// These synchronous standbys are connected, but confirm no WAL.
    StandbysSilent(Vec<MemberName>),
    Refused {
        leader: MemberName,
        why: WriteRefusal,
    },
}

impl ClusterReport {
    /// Why no primary serves clients. Unlike a refusal of writes by PostgreSQL, Howdah can end this.
    pub fn not_serving(&self) -> Option<&Reported<NotWritable>> {
        self.not_writable.as_ref().filter(|_| !self.refuses_writes)
    }

    pub fn member(&self, name: &str) -> Option<&MemberReport> {
        self.members.iter().find(|member| member.name.0 == name)
    }

    /// The members with PostgreSQL, and then the witnesses.
    pub fn all_members(&self) -> impl Iterator<Item = &MemberReport> + Clone {
        self.members.iter().chain(&self.witnesses)
    }

    pub fn any_member(&self, name: &str) -> Option<&MemberReport> {
        self.all_members().find(|member| member.name.0 == name)
    }

    /// What commits lose while this standby is stopped; `None` if another one streams.
    pub fn without_standby(&self, name: &str) -> Option<String> {
        let mut streaming = self.members.iter().filter(|it| it.state == MemberState::Streaming);
        let is_last = streaming.next()?.name.0 == name && streaming.next().is_none();
        is_last.then(|| crate::message::without_last_standby(name, self.synchrony.is_some()))
    }

    pub fn is_leader(&self, name: &str) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.0 == name)
    }
}

impl MemberReport {
    pub fn leads(&self) -> bool {
        self.role == MemberRole::Leader
    }

    pub fn is_witness(&self) -> bool {
        self.role == MemberRole::Witness
    }

    /// Whether a boolean tag is set.
    pub fn has_tag(&self, name: &str) -> bool {
        self.tags.get(name).is_some_and(|value| value == "true")
    }

    /// `None` if it has not reported its version.
    pub fn howdah_version(&self) -> Option<&str> {
        self.facts.agent.as_ref().map(|agent| agent.version.as_str())
    }

    pub fn restrictions(&self) -> Restrictions {
        Restrictions { has_nofailover: self.has_tag("nofailover"), is_fenced: self.fenced }
    }

    /// Whether a standby gets WAL in the way that its tags call for.
    pub fn gets_wal(&self) -> bool {
        let restores =
            self.has_tag("nostream") || self.reason.known() == Some(&Reason::RestoresFromArchive);
        self.state == MemberState::Streaming || restores && self.admits_clients
    }
}

impl ClusterView<'_> {
    pub fn report(&self) -> ClusterReport {
        let (state, record) = (self.state, self.state.leader.as_ref());
        let witnesses = state.membership.witnesses.keys();
        let report = ClusterReport {
            scope: state.scope.clone(),
            system_identifier: state.system_identifier(),
            epoch: state.epoch(),
            timeline: state.timelines.newest(),
            leader: self.leader().cloned(),
            lease: match record.map(|record| record.state) {
                Some(LeaseState::Held) => Lease::Held,
                Some(LeaseState::Released) => Lease::Released,
                Some(LeaseState::Revoked) => Lease::Revoked,
                None => Lease::None,
            },
            ttl_ms: record.map_or(state.settings.ttl_ms, |record| record.ttl_ms),
            refuses_writes: matches!(self.why_not_writable(), Some(NotWritable::Refused { .. })),
            not_writable: self.why_not_writable().map(Reported::Known),
            raft_leader: self.raft.leader_name.clone().map(MemberName),
            voters: self.voters(),
            answered_by: self.me.clone(),
            reason: self.own.reason.clone(),
            open_election: state.election.as_ref().map(|open| open.epoch),
            switchover: state
                .switchover
                .as_ref()
                .map(|pending| (pending.from.clone(), pending.to.clone())),
            scheduled: state.schedule.iter().map(ScheduledOperation::of).collect(),
            sequence: state.sequence.clone(),
            ignores_site_tag: state.ignores_site_tag(),
            steps_in_progress: crate::message::steps_in_progress(state),
            feature_level: state.feature_level,
            synchrony: self.synchrony().map(Reported::Known),
            paused: record.is_some_and(|record| record.paused),
            pause_wanted: state.pause_wanted,
            members: state.members.keys().filter_map(|name| self.member_report(name)).collect(),
            witnesses: witnesses.filter_map(|name| self.member_report(name)).collect(),
            candidates: Some(self.failover_candidates()),
            left_behind: self.left_behind([]).into_iter().map(Reported::Known).collect(),
            problems: Vec::new(),
            summary: None,
        };
        let mut problems = report.diagnose();
        problems
            .extend(self.site_problems().iter().map(|problem| ProblemReport::new(problem, None)));
        ClusterReport { problems, ..report }
    }

    fn synchrony(&self) -> Option<Synchrony> {
        let mode = self.state.settings.synchronous_mode;
        let commits = match &self.state.sync {
            SyncState::Async { .. } if mode == Mode::Off => return None,
            SyncState::Async { .. } => {
                self.state.settings.synchronous_mode_strict.then(CommitQuorum::blocked)
            }
            SyncState::Sync(sync) => Some(sync.elections.commit_quorum()),
        };
        Some(Synchrony { mode, commits })
    }

    /// `None` if `name` is not a member.
    pub fn member_report(&self, name: &MemberName) -> Option<MemberReport> {
        let member = self.state.any_member(name)?;
        let unreachable = MemberReport {
            name: name.clone(),
            host: member.postgres_address.clone(),
            control_address: member.control_address.clone(),
            api_url: member.api_url.clone(),
            node_id: member.node_id,
            role: self.role(name),
            raft_role: self.raft_role(member),
            state: MemberState::Unreachable,
            tags: shown_tags(&member.tags),
            fenced: self.state.fenced.contains(name),
            ..MemberReport::default()
        };
        let Some((status, age)) = self.status_of(name) else {
            let reason = self.is_other_node(name).then(crate::message::answers_as_other_node);
            return Some(MemberReport {
                reason: Reported::Text(reason.unwrap_or_default()),
                ..unreachable
            });
        };
        let receive_lsn = Some(status.position.lsn).filter(|lsn| *lsn != Lsn(0));
        let last_known = MemberReport {
            age,
            timeline: Some(status.position.timeline).filter(|timeline| *timeline != Timeline(0)),
            receive_lsn,
            replay_lsn: status.replay_lsn,
            facts: status.facts.clone(),
            server_version: status.server_version,
            started_at: status.started_at,
            promise: status.promise,
            ..unreachable
        };
        if self.recent_status(name).is_none() {
            let reason = Reported::Text(crate::message::no_status_for(age));
            return Some(MemberReport { reason, ..last_known });
        }
        let has_stalled_stream = self.has_stalled_stream(name);
        Some(MemberReport {
            has_stalled_stream,
            lag: self
                .state
                .first_upstream()
                .and_then(|leader| self.recent_status(leader))
                .and(self.last_lag(name)),
            state: match &status.state {
                MemberState::Streaming if has_stalled_stream => MemberState::Running,
                state => state.clone(),
            },
            reason: status.reason.clone(),
            problems: status.problems.clone(),
            progress: status.progress,
            admits_clients: status.admits_clients,
            is_ready: status.readiness == Some(Readiness::Ready),
            not_ready: status
                .readiness
                .filter(|readiness| *readiness != Readiness::Ready)
                .map(Reported::Known),
            pending_restart: status.pending_restart.clone(),
            replication_state: match has_stalled_stream {
                true => Some(ReplicationState::ArchiveRecovery),
                false => status.replication_state.clone(),
            },
            upstream: match status.reason.known() {
                Some(Reason::StreamsFromStandby(upstream)) => Some(upstream.clone()),
                _ => None,
            },
            ..last_known
        })
    }

    /// The lag behind the leader's last known position, however old that is. Health checks use it, so that the standbys
    /// continue to serve reads while the leader's agent is down.
    pub fn last_lag(&self, name: &MemberName) -> Option<Lag> {
        let (status, _) =
            self.status_of(name).filter(|_| self.state.first_upstream() != Some(name))?;
        let of_standby_leader =
            || Some(self.status_of(self.state.standby_leader()?)?.0.position.lsn);
        let (end, received) =
            (self.leader_lsn().or_else(of_standby_leader)?, Some(status.position.lsn));
        Some(Lag {
            receive_bytes: end.bytes_since(received.filter(|lsn| *lsn != Lsn(0))?),
            replay_bytes: end.bytes_since(status.replay_lsn?),
        })
    }

    fn role(&self, name: &MemberName) -> MemberRole {
        if self.leader() == Some(name) {
            MemberRole::Leader
        } else if self.state.standby_leader() == Some(name) {
            MemberRole::StandbyLeader
        } else if self.state.is_witness(name) {
            MemberRole::Witness
        } else if !self.is_sync_standby(name) {
            MemberRole::Replica
        } else if self.state.settings.synchronous_mode == Mode::Quorum {
            MemberRole::QuorumStandby
        } else {
            MemberRole::SyncStandby
        }
    }

    fn raft_role(&self, member: &Member) -> RaftRole {
        if self.raft.voters.iter().any(|node| node.node_id == member.node_id) {
            RaftRole::Voter
        } else if self.raft.learners.iter().any(|node| node.node_id == member.node_id) {
            RaftRole::Learner
        } else {
            RaftRole::None
        }
    }
}

impl ScheduledOperation {
    fn of(entry: &Scheduled) -> Self {
        let (kind, candidate) = match &entry.plan {
            Plan::Switchover { candidate } => (ScheduledKind::Switchover, candidate.clone()),
            Plan::Restart { .. } => (ScheduledKind::Restart, None),
        };
        Self { kind, at: entry.at, member: entry.member.clone(), candidate }
    }
}

fn shown_tags(tags: &Tags) -> BTreeMap<String, String> {
    let mut shown = tags.other.clone();
    for (key, is_set) in [
        ("nofailover", tags.nofailover),
        ("noloadbalance", tags.noloadbalance),
        ("clonefrom", tags.clonefrom),
        ("nosync", tags.nosync),
    ] {
        if is_set {
            shown.insert(key.into(), "true".into());
        }
    }
    if tags.sync_priority != 1 {
        shown.entry("sync_priority".into()).or_insert(tags.sync_priority.to_string());
    }
    if tags.failover_priority != 1 {
        shown.insert("failover_priority".into(), tags.failover_priority.to_string());
    }
    shown
}

impl PendingChange {
    /// Reads the form `old->new`, which the APIs use.
    pub fn parse(text: &str) -> Self {
        let (old, new) = text.split_once("->").unwrap_or((text, ""));
        Self { old: old.to_owned(), new: new.to_owned() }
    }
}

impl std::fmt::Display for PendingChange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}->{}", self.old, self.new)
    }
}
