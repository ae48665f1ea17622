//! Creates the topology for the proxy from this member's data. This module performs no I/O; the
//! time is an argument.

use std::time::Duration;

use howdah_config::ProxyConfig;
use howdah_core::status::{ClusterView, MemberStatus};
use howdah_core::{BootInstant, ChangeKind, ClusterState, Epoch, LeaderRecord, MemberName};
use howdah_node::OwnLease;
use howdah_proxy::route::{Backend, Leader, ReadExclusion, Topology};

/// The Raft group elects a leader within this time, and a new agent finds it.
const RAFT_ELECTION: Duration = Duration::from_secs(1);

/// When the leader record and the contact with a majority changed, on this member's clock.
#[derive(Clone, Debug)]
pub struct RecordTimes {
    pub epoch: Epoch,
    renewals: u64,
    /// When the lease was last granted or renewed.
    renewed: BootInstant,
    /// When the epoch last changed.
    pub begun: BootInstant,
    /// Since when this member has had no contact with a majority, although the others could have one.
    alone_since: Option<BootInstant>,
}

impl RecordTimes {
    pub fn new(now: BootInstant) -> Self {
        Self { epoch: Epoch(0), renewals: 0, renewed: now, begun: now, alone_since: None }
    }

    /// Records when the contact with a majority was lost. Returns when this member counts as cut off.
    pub fn take_in_contact(&mut self, view: &ClusterView<'_>) -> Option<BootInstant> {
        let voters = view.voters();
        // Of two voters, the other one has no majority either.
        let is_alone = !voters.has_quorum && voters.total > 2;
        self.alone_since = is_alone.then(|| self.alone_since.unwrap_or(view.now));
        self.cut_off_at()
    }

    fn cut_off_at(&self) -> Option<BootInstant> {
        self.alone_since.map(|since| since + RAFT_ELECTION)
    }

    /// Records the time if the leader record has changed.
    pub fn take_in(&mut self, record: Option<&LeaderRecord>, now: BootInstant) {
        let (epoch, renewals) = record.map_or((Epoch(0), 0), |r| (r.epoch, r.renewals));
        if epoch != self.epoch {
            self.begun = now;
        }
        if (epoch, renewals) != (self.epoch, self.renewals) {
            self.renewed = now;
        }
        (self.epoch, self.renewals) = (epoch, renewals);
    }
}

/// After a switchover, a proxy forwards no clients to the new primary while another member's proxy
/// still has sessions with the old one. It waits at most this long.
pub fn old_sessions_limit(state: &ClusterState) -> Duration {
    state.settings.timings().old_sessions
}

/// Creates the topology from this member's point of view.
pub fn create(
    view: &ClusterView<'_>,
    config: &ProxyConfig,
    lease: OwnLease,
    record_times: &RecordTimes,
) -> Topology {
    let state = view.state;
    let held = state.held();
    let leader = held
        .map(|record| leader(view, record, lease, record_times))
        .filter(|leader| leader.until.is_none_or(|until| until > view.now));
    let why_none = match (held, view.why_not_serving()) {
        (_, Some(why)) => why.to_string(),
        (Some(record), None) => {
            format!("the lease of {} was not renewed in time", record.holder)
        }
        (None, None) => "the cluster has no leader".into(),
    };
    let members = state.members.keys().map(|name| backend(view, config, name)).collect();
    let zone = zone(state, view.me);
    let site = state.site_of(view.me).unwrap_or_default().to_owned();
    let is_cut_off = record_times.cut_off_at().is_some_and(|at| at <= view.now);
    Topology {
        leader,
        why_none,
        members,
        primary_reads: config.primary_reads,
        zone,
        site,
        is_cut_off,
    }
}

fn leader(
    view: &ClusterView<'_>,
    record: &LeaderRecord,
    lease: OwnLease,
    record_times: &RecordTimes,
) -> Leader {
    let state = view.state;
    let name = &record.holder;
    let until = if record.paused {
        None
    } else if name == view.me {
        // Until the guard has a deadline for this epoch, the lease counts as expired.
        let deadline = lease.deadline.filter(|_| lease.armed == Some(record.epoch));
        Some(deadline.unwrap_or(BootInstant(0)))
    } else {
        // The holder's own deadline is earlier, because it is calculated from the time before the
        // renewal or the beat was sent.
        Some(lease.promised_until.max(record_times.renewed + Duration::from_millis(record.ttl_ms)))
    };
    let status = view.recent_status(name);
    let opened = status.is_some_and(|status| status.open_epoch == Some(record.epoch));
    let why_not = match view.why_not_serving() {
        Some(why) => why.to_string(),
        None => format!("the leader {name} does not accept clients yet"),
    };
    let address = state.members.get(name).map(|member| member.postgres_address.clone());
    let open = opened && address.is_some();
    Leader {
        name: name.clone(),
        address: address.unwrap_or_default(),
        epoch: record.epoch,
        until,
        open,
        why_not: if open { String::new() } else { why_not },
        handing_over: status.is_some_and(|status| status.proxy.handing_over),
        members_with_old_sessions: members_with_old_sessions(view, record.epoch, record_times),
    }
}

/// Members whose proxies have not reported yet that their sessions with an earlier primary have
/// ended. They matter only after a switchover: after an election, the earlier primary's lease has
/// expired (rule S2) or was released.
fn members_with_old_sessions(
    view: &ClusterView<'_>,
    epoch: Epoch,
    record_times: &RecordTimes,
) -> Vec<MemberName> {
    let last = view.state.changes.back();
    let after_switchover = last.is_some_and(|change| {
        change.epoch == epoch && matches!(change.kind, ChangeKind::Switchover)
    });
    if !after_switchover || view.now >= record_times.begun + old_sessions_limit(view.state) {
        return Vec::new();
    }
    let names = view.state.members.keys().filter(|name| *name != view.me);
    // There is no epoch if `proxy_control` does not run on the member, which then has no proxy.
    let has_old_sessions =
        |status: &MemberStatus| status.proxy.epoch.is_some_and(|reached| reached < epoch);
    names.filter(|name| view.recent_status(name).is_some_and(has_old_sessions)).cloned().collect()
}

fn zone(state: &ClusterState, name: &MemberName) -> String {
    state.members.get(name).and_then(|member| member.tags.zone()).unwrap_or_default().to_owned()
}

/// A member's PostgreSQL server as a target for the proxy's connections.
fn backend(view: &ClusterView<'_>, config: &ProxyConfig, name: &MemberName) -> Backend {
    let state = view.state;
    let member = state.members.get(name);
    let status = view.recent_status(name);
    let serves = status.is_some_and(|status| status.running && status.admits_clients);
    let standby = status.filter(|status| status.in_recovery);
    let lag = standby.and_then(|status| Some(view.leader_lsn()?.bytes_since(status.replay_lsn?)));
    // Without a primary that accepts clients, standbys serve reads even if they do not stream,
    // because no server has newer data.
    let has_open_primary = state.held().is_some_and(|record| {
        let primary = view.recent_status(&record.holder);
        primary.is_some_and(|status| status.open_epoch == Some(record.epoch))
    });
    let streams = standby.is_some_and(|status| status.streaming_epoch.is_some())
        && !view.has_stalled_stream(name);
    let read_exclusion = if view.leader() == Some(name) {
        Some(ReadExclusion::Leads)
    } else if member.is_some_and(|member| member.tags.noloadbalance) {
        Some(ReadExclusion::Tagged)
    } else if !serves || standby.is_none() {
        Some(ReadExclusion::Down)
    } else if has_open_primary && !streams {
        Some(ReadExclusion::NotStreaming)
    } else if has_open_primary && lag.is_none_or(|bytes| bytes > config.max_lag_bytes) {
        Some(ReadExclusion::Behind)
    } else {
        None
    };
    Backend {
        name: name.clone(),
        address: member.map(|member| member.postgres_address.clone()).unwrap_or_default(),
        zone: zone(state, name),
        site: state.site_of(name).unwrap_or_default().to_owned(),
        serves,
        read_exclusion,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};
    use std::sync::Arc;

    use howdah_core::cluster::history::event::ChangeReason;
    use howdah_core::status::{ProxyReport, RaftStatus, ReceivedStatus, Reported};
    use howdah_core::{Change, LeaseState, Lsn, MemberRecord, Position, WallTime};

    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// The members n1, n2 and n3. n2 leads in epoch 3, and n1 creates the topology at second 100.
    struct Scenario {
        state: ClusterState,
        own: MemberStatus,
        peers: BTreeMap<MemberName, ReceivedStatus>,
        lease: OwnLease,
        record_times: RecordTimes,
        config: ProxyConfig,
    }

    fn standby() -> MemberStatus {
        MemberStatus {
            running: true,
            in_recovery: true,
            admits_clients: true,
            streaming_epoch: Some(Epoch(3)),
            replay_lsn: Some(Lsn(0x1000)),
            position: Position { lsn: Lsn(0x1000), ..Position::default() },
            proxy: ProxyReport { epoch: Some(Epoch(3)), ..ProxyReport::default() },
            ..MemberStatus::default()
        }
    }

    fn change(epoch: u64, kind: ChangeKind) -> Change {
        Change {
            epoch: Epoch(epoch),
            kind,
            from: Some("n1".into()),
            to: "n2".into(),
            at: WallTime(0),
            reason: ChangeReason::Reclaimed,
            verdicts: Vec::new(),
            required_position: None,
            waited_ms: 0,
            missing: Vec::new(),
            timeline: None,
            former_wal_lsn: Lsn(0),
            allow_data_loss: false,
            synchronous: true,
            withdrawn: Vec::new(),
        }
    }

    impl Scenario {
        fn new() -> Self {
            let mut state = ClusterState::default();
            state.settings.ttl_ms = 5000;
            for name in ["n1", "n2", "n3"] {
                let postgres_address = format!("{name}:5432");
                let member = MemberRecord { postgres_address, ..MemberRecord::default() };
                state.members.insert(name.into(), member);
            }
            state.leader = Some(LeaderRecord {
                holder: "n2".into(),
                epoch: Epoch(3),
                renewals: 7,
                ttl_ms: 5000,
                state: LeaseState::Held,
                ..LeaderRecord::default()
            });
            state.bootstrap = howdah_core::Bootstrap::Done { system_identifier: 1 };
            let leads = MemberStatus {
                in_recovery: false,
                streaming_epoch: None,
                open_epoch: Some(Epoch(3)),
                ..standby()
            };
            let at = BootInstant(100 * SECOND);
            let peers = [("n2", leads), ("n3", standby())]
                .map(|(name, status)| (name.into(), ReceivedStatus { status: status.into(), at }))
                .into();
            let mut record_times = RecordTimes::new(BootInstant(90 * SECOND));
            record_times.take_in(state.leader.as_ref(), BootInstant(99 * SECOND));
            let (lease, config) = (OwnLease::default(), ProxyConfig::default());
            Self { state, own: standby(), peers, lease, record_times, config }
        }

        fn record(&mut self) -> &mut LeaderRecord {
            self.state.leader.as_mut().unwrap()
        }

        fn status(&mut self, name: &str) -> &mut MemberStatus {
            Arc::make_mut(&mut self.peers.get_mut(&MemberName::from(name)).unwrap().status)
        }

        fn topology(&self) -> Topology {
            let view = ClusterView {
                state: &self.state,
                me: &"n1".into(),
                own: &self.own,
                peers: &self.peers,
                raft: &RaftStatus::default(),
                now: BootInstant(100 * SECOND),
            };
            create(&view, &self.config, self.lease, &self.record_times)
        }

        fn read_exclusion(&self, name: &str) -> Option<ReadExclusion> {
            let topology = self.topology();
            topology
                .members
                .iter()
                .find(|backend| backend.name.as_str() == name)
                .unwrap()
                .read_exclusion
        }
    }

    #[test]
    fn leader_is_open_only_if_it_reports_the_epoch_of_the_record() {
        let mut scenario = Scenario::new();
        let leader = scenario.topology().leader.unwrap();
        assert!(leader.open, "{leader:?}");
        assert_eq!(leader.until, Some(BootInstant(104 * SECOND)));
        // A status of an earlier epoch is ignored.
        scenario.status("n2").open_epoch = Some(Epoch(2));
        let leader = scenario.topology().leader.unwrap();
        assert!(!leader.open);
        assert_eq!(leader.why_not, "the leader n2 does not accept clients yet");
        scenario.status("n2").admits_clients = false;
        scenario.status("n2").reason = Reported::Text("promotes".into());
        assert_eq!(
            scenario.topology().leader.unwrap().why_not,
            "the leader n2 is not ready: promotes"
        );
    }

    #[test]
    fn leader_whose_lease_may_have_expired_is_not_used() {
        let mut scenario = Scenario::new();
        // The record last changed at second 95.
        scenario.record_times = RecordTimes::new(BootInstant(90 * SECOND));
        scenario.record_times.take_in(scenario.state.leader.as_ref(), BootInstant(95 * SECOND));
        let topology = scenario.topology();
        assert_eq!(topology.leader, None);
        assert_eq!(topology.why_none, "the lease of n2 was not renewed in time");
        // In maintenance mode, the lease does not expire.
        scenario.record().paused = true;
        assert_eq!(scenario.topology().leader.unwrap().until, None);
        scenario.record().state = LeaseState::Revoked;
        assert_eq!(scenario.topology().leader, None);
    }

    #[test]
    fn own_lease_ends_at_the_guards_deadline() {
        let mut scenario = Scenario::new();
        scenario.record().holder = "n1".into();
        scenario.own = scenario.status("n2").clone();
        assert_eq!(scenario.topology().leader, None, "the guard has no deadline yet");
        let deadline = Some(BootInstant(103 * SECOND));
        scenario.lease = OwnLease { armed: Some(Epoch(2)), deadline, ..OwnLease::default() };
        assert_eq!(scenario.topology().leader, None, "the deadline is that of an earlier epoch");
        scenario.lease.armed = Some(Epoch(3));
        assert_eq!(scenario.topology().leader.unwrap().until, deadline);
    }

    #[test]
    fn old_sessions_delay_the_leader_only_briefly_and_only_after_a_switchover() {
        let mut scenario = Scenario::new();
        scenario.status("n3").proxy.epoch = Some(Epoch(2));
        let members_with_old_sessions =
            |scenario: &Scenario| scenario.topology().leader.unwrap().members_with_old_sessions;
        assert!(members_with_old_sessions(&scenario).is_empty());
        scenario.state.changes = VecDeque::from([change(3, ChangeKind::Switchover)]);
        assert!(members_with_old_sessions(&scenario).is_empty(), "the epoch began one second ago");
        scenario.record_times.begun = BootInstant(100 * SECOND - 1);
        assert_eq!(members_with_old_sessions(&scenario), ["n3".into()]);
        // A member without a proxy has no sessions.
        scenario.status("n3").proxy.epoch = None;
        assert!(members_with_old_sessions(&scenario).is_empty());
        scenario.status("n3").proxy.epoch = Some(Epoch(2));
        scenario.state.changes = VecDeque::from([change(3, ChangeKind::Election)]);
        assert!(members_with_old_sessions(&scenario).is_empty());
    }

    #[test]
    fn standby_serves_reads_while_it_follows_closely() {
        let mut scenario = Scenario::new();
        assert_eq!(
            (scenario.read_exclusion("n1"), scenario.read_exclusion("n2")),
            (None, Some(ReadExclusion::Leads))
        );
        assert_eq!(scenario.read_exclusion("n3"), None);
        scenario.status("n2").position.lsn = Lsn(0x1000 + (16 << 20) + 1);
        assert_eq!(scenario.read_exclusion("n3"), Some(ReadExclusion::Behind));
        scenario.status("n2").position.lsn = Lsn(0x1000 + (16 << 20));
        scenario.status("n3").streaming_epoch = None;
        assert_eq!(scenario.read_exclusion("n3"), Some(ReadExclusion::NotStreaming));
        // Without a primary, no server has newer data.
        scenario.record().state = LeaseState::Revoked;
        assert_eq!(scenario.read_exclusion("n3"), None);
        scenario.peers.get_mut(&MemberName::from("n3")).unwrap().at = BootInstant(94 * SECOND);
        assert_eq!(scenario.read_exclusion("n3"), Some(ReadExclusion::Down));
        scenario.state.members.get_mut(&MemberName::from("n1")).unwrap().tags.noloadbalance = true;
        assert_eq!(scenario.read_exclusion("n1"), Some(ReadExclusion::Tagged));
    }
}
