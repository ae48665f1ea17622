//! The state of the cluster from this member's point of view, for gRPC, REST, the command line and
//! the proxy.
//!
//! It combines the replicated state with the last status of each member. A status that is older
//! than `ttl` is shown with its age, and its member as unreachable.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_consensus::{GroupNode, RaftStatus};
use howdah_core::sync::Standby;
use howdah_core::sync::choose::Mode;
use howdah_core::view::PeerView;
use howdah_core::{
    BootInstant, ClusterState, DataId, LeaseState, Lsn, Member, MemberName, Reason, SyncState,
};
use howdah_postgres::settings::parse_application_name;
use howdah_rpc::control;
use howdah_rpc::peer::Status;

use crate::metrics::Metrics;
use crate::peer_status::ReceivedStatus;
use crate::services::schedule;
use crate::status_facts::{StatusTexts, reason_of};

/// The state of a member whose PostgreSQL is running on a volume that does not complete writes.
pub const STALLED: &str = "stalled";

pub struct ClusterView<'a> {
    pub state: &'a ClusterState,
    pub me: &'a MemberName,
    /// The status of this member.
    pub own: &'a Status,
    /// The last status of each other member.
    pub peers: &'a BTreeMap<MemberName, ReceivedStatus>,
    pub raft: &'a RaftStatus,
    pub metrics: &'a Metrics,
    /// The time since the last iteration of the control loop.
    pub loop_age: Duration,
    pub now: BootInstant,
}

impl ClusterView<'_> {
    /// The last status of a member, and its age.
    pub fn status_of(&self, name: &MemberName) -> Option<(&Status, Duration)> {
        if name == self.me {
            return Some((self.own, Duration::ZERO));
        }
        self.peers.get(name).map(|report| (&*report.status, self.now.since(report.at)))
    }

    /// Whether a status of this age still describes its member. Decisions require a newer one, see
    /// [`PeerView::is_recent`].
    pub fn is_recent(&self, age: Duration) -> bool {
        age <= self.state.settings.ttl()
    }

    /// The leader, unless its lease was released or revoked.
    pub fn leader(&self) -> Option<&MemberName> {
        self.state.held().map(|record| &record.holder)
    }

    /// Why the cluster cannot accept writes, as far as this member knows; `None` if it can.
    pub fn why_not_writable(&self) -> Option<String> {
        if self.state.system_identifier().is_none() {
            return Some("the cluster has no data yet".into());
        }
        if let Some(open) = &self.state.election {
            return Some(format!("an election is open for epoch {}", open.epoch));
        }
        let Some(leader) = self.leader() else {
            let why = ", and maintenance mode prevents an election; run `howdah failover` or `howdah resume`";
            return Some(format!(
                "there is no leader{}",
                if self.state.paused() { why } else { "" }
            ));
        };
        match self.status_of(leader) {
            Some((status, age)) if self.is_recent(age) => {
                let serves = status.running && !status.in_recovery && status.open_for_clients;
                let texts = StatusTexts::of(status);
                if !serves {
                    return Some(format!("the leader {leader} is not ready: {}", texts.reason));
                }
                if status.state == STALLED {
                    return Some(format!(
                        "a volume of the leader {leader} does not complete writes"
                    ));
                }
                let seconds = status.writes_wait_ms / 1000;
                texts.waiting_commits.map(|waits| format!("{waits} (for {seconds} s)"))
            }
            _ => Some(format!("the leader {leader} is unreachable")),
        }
    }

    pub fn cluster(&self) -> control::ClusterStatus {
        let record = self.state.leader.as_ref();
        let lease = match record.map(|record| record.state) {
            Some(LeaseState::Held) => "held",
            Some(LeaseState::Released) => "released",
            Some(LeaseState::Revoked) => "revoked",
            None => "none",
        };
        control::ClusterStatus {
            scope: self.state.scope.clone(),
            system_identifier: self.state.system_identifier().unwrap_or(0),
            epoch: self.state.epoch().0,
            timeline: self.state.timelines.newest().map_or(0, |timeline| timeline.0),
            raft_leader: self.raft.leader_name.clone().unwrap_or_default(),
            quorum_reached: self.reachable_voters(),
            quorum_size: u32::try_from(self.raft.voters.len()).unwrap_or(u32::MAX),
            quorum: self.has_quorum(),
            leader: self.leader().map(|name| name.0.clone()).unwrap_or_default(),
            lease: lease.into(),
            ttl_ms: record.map_or(self.state.settings.ttl_ms, |record| record.ttl_ms),
            answered_by: self.me.0.clone(),
            members: self.state.members.keys().map(|name| self.member(name)).collect(),
            open_election: self.state.election.as_ref().map_or(0, |open| open.epoch.0),
            switchover: self.state.switchover.as_ref().map(|pending| control::PendingSwitchover {
                from: pending.from.0.clone(),
                to: pending.to.0.clone(),
            }),
            reason: StatusTexts::of(self.own).reason,
            synchronous_mode: self.synchronous_mode(),
            paused: record.is_some_and(|record| record.paused),
            not_writable_because: self.why_not_writable().unwrap_or_default(),
            pause_wanted: self.state.pause_wanted,
            scheduled: self.state.schedule.iter().map(schedule::shown).collect(),
        }
    }

    /// The last status of a member, if it is recent enough for decisions.
    pub fn recent_peer(&self, name: &MemberName) -> Option<PeerView> {
        let (status, age) = self.status_of(name)?;
        let peer = crate::peer_status::peer_view(status, age);
        let standby = peer.standby(name);
        let of_leader = self.leader().and_then(|leader| self.status_of(leader));
        let sender =
            of_leader.into_iter().flat_map(|(status, _)| &status.replication).find(|sender| {
                parse_application_name(&sender.application_name)
                    == Some((name.clone(), standby.data_id))
            });
        let peer = peer.with_flushed(sender.map(|sender| Lsn(sender.flush_lsn)));
        peer.is_recent(self.state.settings.ttl()).then_some(peer)
    }

    /// Whether commands can be written to the log. Raft can still name a leader for a moment after most voters are lost.
    pub fn has_quorum(&self) -> bool {
        let (_, total) = self.voters();
        // A member that has just started has not received any status yet.
        let is_lost = |node: &&GroupNode| {
            self.status_of(&MemberName::from(node.member.as_str()))
                .is_some_and(|(_, age)| !self.is_recent(age))
        };
        self.raft.quorum && self.raft.voters.iter().filter(is_lost).count() * 2 < total.max(1)
    }

    /// The number of reachable voters in the Raft group, and the number of all voters.
    pub fn voters(&self) -> (usize, usize) {
        (self.reachable_voters() as usize, self.raft.voters.len())
    }

    /// The configured mode, and what commits currently wait for. This can be less than configured.
    fn synchronous_mode(&self) -> String {
        let mode = self.state.settings.synchronous_mode;
        match (&self.state.sync, mode) {
            (SyncState::Async { .. }, Mode::Off) => "off".to_owned(),
            (SyncState::Async { .. }, _) => format!("{mode}, but commits wait for no standby"),
            (SyncState::Sync(sync), _) => format!("{mode}: {}", sync.elections.commit_quorum()),
        }
    }

    /// Whether the member `name` is a synchronous standby. An election may then need its ballot to
    /// find all acknowledged commits.
    pub fn is_sync_standby(&self, name: &MemberName) -> bool {
        let Some(sync) = self.state.sync.record() else { return false };
        let data_id = self.status_of(name).map(|(status, _)| DataId(status.data_id));
        let is_named = |voter: &Standby| voter.member == *name && Some(voter.data_id) == data_id;
        sync.elections.voters.iter().any(is_named)
    }

    /// The role under the name that Patroni uses.
    fn role(&self, name: &MemberName) -> &'static str {
        if self.leader() == Some(name) {
            "Leader"
        } else if !self.is_sync_standby(name) {
            "Replica"
        } else if self.state.settings.synchronous_mode == Mode::Quorum {
            "Quorum Standby"
        } else {
            "Sync Standby"
        }
    }

    /// The number of reachable voters, including this member.
    fn reachable_voters(&self) -> u32 {
        let reachable = self.raft.voters.iter().filter(|node| {
            let name = MemberName::from(node.member.as_str());
            self.status_of(&name).is_some_and(|(_, age)| self.is_recent(age))
        });
        u32::try_from(reachable.count()).unwrap_or(u32::MAX)
    }

    /// The end of the leader's WAL according to its status, or else to its last renewal.
    pub fn leader_lsn(&self) -> Option<Lsn> {
        let leader = self.leader()?;
        let recent = self.status_of(leader).filter(|(_, age)| self.is_recent(*age));
        let primary = recent.map(|(status, _)| status).filter(|s| s.running && !s.in_recovery);
        let reported = primary.map(|status| Lsn(status.receive_lsn));
        reported.or_else(|| self.state.leader.as_ref().map(|record| record.wal_lsn))
    }

    /// The number of complete WAL segments that are not archived yet.
    pub fn waiting_segments(&self) -> u64 {
        let known = self.state.backups.archive.as_ref().zip(self.leader_lsn());
        known.map_or(0, |(archive, end)| end.bytes_since(archive.next.lsn) / archive.segment_size)
    }

    fn member(&self, name: &MemberName) -> control::Member {
        let known = self.state.members.get(name).cloned().unwrap_or_default();
        let leads = self.leader() == Some(name);
        let mut shown = control::Member {
            name: name.0.clone(),
            host: known.postgres_address.clone(),
            control_address: known.control_address.clone(),
            api_url: known.api_url.clone(),
            role: self.role(name).into(),
            state: "unreachable".into(),
            tags: tags(&known),
            node_id: known.node_id.to_string(),
            raft_role: self.raft_role(&known).into(),
            fenced: self.state.fenced.contains(name),
            ..control::Member::default()
        };
        let Some((status, age)) = self.status_of(name) else { return shown };
        shown.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        shown.timeline = status.timeline;
        shown.receive_lsn = status.receive_lsn;
        shown.replay_lsn = status.replay_lsn;
        shown.server_version = status.server_version;
        shown.postmaster_start_ms = status.postmaster_start_ms;
        shown.promise = status.promise;
        if self.is_recent(age) {
            shown.state = status.state.clone();
            let texts = StatusTexts::of(status);
            shown.reason = texts.reason;
            shown.troubles = texts.problems;
            shown.progress_percent = status.progress_percent;
            shown.progress_bytes = status.progress_bytes;
            shown.in_progress = status.in_progress;
            shown.open_for_clients = status.open_for_clients;
            shown.pending_restart.clone_from(&status.pending_restart);
            shown.replication_state.clone_from(&status.replication_state);
            if let Some(Reason::StreamsFromStandby(upstream)) = reason_of(status) {
                shown.upstream = upstream.0;
            }
        } else {
            shown.reason = format!("no status received for {:.1} s", age.as_secs_f64());
        }
        // The replay position of a server that is starting or stopped is unknown.
        let has_positions = status.receive_lsn > 0 && status.replay_lsn > 0;
        if let Some(end) = self.leader_lsn().filter(|_| !leads && has_positions) {
            shown.receive_lag_bytes = end.bytes_since(Lsn(status.receive_lsn));
            shown.replay_lag_bytes = end.bytes_since(Lsn(status.replay_lsn));
            shown.lag_known = true;
        }
        shown
    }

    fn raft_role(&self, member: &Member) -> &'static str {
        if self.raft.voters.iter().any(|node| node.node_id == member.node_id) {
            "voter"
        } else if self.raft.learners.iter().any(|node| node.node_id == member.node_id) {
            "learner"
        } else {
            "none"
        }
    }
}

/// The tags that differ from their defaults, and those that are published as they are written.
fn tags(member: &Member) -> std::collections::HashMap<String, String> {
    let tags = &member.tags;
    let mut shown: std::collections::HashMap<String, String> =
        tags.other.iter().map(|(key, value)| (key.clone(), value.clone())).collect();
    for (key, set) in [
        ("nofailover", tags.nofailover),
        ("noloadbalance", tags.noloadbalance),
        ("clonefrom", tags.clonefrom),
        ("nosync", tags.nosync),
    ] {
        if set {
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
