//! One member's record and its last status, combined.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    ClusterView, CopyProgress, MemberFacts, MemberRole, MemberState, Problem, RaftRole, Readiness,
    ReplicationState, Reported,
};
use crate::cluster::rules::election::eligibility::Restrictions;
use crate::cluster::sync::Mode;
use crate::cluster::{MemberRecord, Tags};
use crate::ids::{Epoch, Lsn, MemberName, NodeId, Timeline, WallTime};
use crate::member::reason::Reason;

/// The positions of an unreachable member are the last ones that it has reported.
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
    /// The members with PostgreSQL, in alphabetical order.
    pub fn member_reports(&self) -> Vec<MemberReport> {
        self.state.members.keys().filter_map(|name| self.member_report(name)).collect()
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
            return Some(unreachable);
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
            return Some(last_known);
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
        let end = self.leader_lsn().or_else(of_standby_leader)?;
        let received = Some(status.position.lsn);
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

    fn raft_role(&self, member: &MemberRecord) -> RaftRole {
        if self.raft.voters.iter().any(|node| node.node_id == member.node_id) {
            RaftRole::Voter
        } else if self.raft.learners.iter().any(|node| node.node_id == member.node_id) {
            RaftRole::Learner
        } else {
            RaftRole::None
        }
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
