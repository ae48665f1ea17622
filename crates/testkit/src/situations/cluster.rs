//! Three members in quorum mode, as n2 sees them. n1 leads, after two failovers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{
    CastBallot, CloseElection, OpenElection, RecordOutage, RecordTimeline,
};
use howdah_core::cluster::history::event;
use howdah_core::cluster::history::journal::{OutageCause, Term};
use howdah_core::cluster::lineage::TimelineRecord;
use howdah_core::cluster::operation;
use howdah_core::cluster::sync::{ElectionQuorum, Mode, Standby};
use howdah_core::report::overview::Overview;
use howdah_core::status::{
    ClientHistory, Clients, ClusterView, GroupNode, HISTORY_STEP, Load, MemberState, MemberStatus,
    OpenOutage, RaftStatus, ReceivedStatus, Reported, Usage,
};
use howdah_core::*;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const HOUR_MS: u64 = 3_600_000;
const END: Lsn = Lsn(0x2_0684_3F28);

pub struct Situation {
    pub state: ClusterState,
    pub raft: RaftStatus,
    pub me: MemberName,
    /// It includes the status of `me`.
    pub statuses: BTreeMap<MemberName, ReceivedStatus>,
    pub now: BootInstant,
    pub wall: WallTime,
    pub history: ClientHistory,
}

fn first_state(at: WallTime) -> ClusterState {
    let member = |(name, number): (&str, u64)| {
        let member = howdah_core::MemberRecord {
            node_id: NodeId(number),
            postgres_address: format!("10.0.0.{number}:5432"),
            api_url: format!("https://10.0.0.{number}:8008/patroni"),
            feature_level: FEATURE_LEVEL,
            ..howdah_core::MemberRecord::default()
        };
        (name.into(), member)
    };
    let (holder, epoch, timeline) = (MemberName::from("n1"), Epoch(1), Timeline(1));
    let change = Change {
        epoch,
        kind: ChangeKind::Bootstrap,
        from: None,
        to: holder.clone(),
        at,
        reason: event::ChangeReason::Bootstrap {
            position: Position { timeline, lsn: Lsn(0x300_0000) },
        },
        verdicts: Vec::new(),
        required_position: None,
        waited_ms: 0,
        missing: Vec::new(),
        timeline: Some((timeline, Lsn(0x300_0000))),
        former_wal_lsn: Lsn(0),
        allow_data_loss: false,
        synchronous: false,
        withdrawn: Vec::new(),
    };
    let mut state = ClusterState {
        scope: "main".into(),
        feature_level: FEATURE_LEVEL,
        settings: Settings { synchronous_mode: Mode::Quorum, ..Settings::default() },
        members: NAMES.into_iter().zip(1..).map(member).collect(),
        bootstrap: Bootstrap::Done { system_identifier: 7 },
        leader: Some(LeaderRecord {
            holder,
            epoch,
            state: LeaseState::Held,
            reserved: timeline,
            ..Default::default()
        }),
        changes: [change].into(),
        ..ClusterState::default()
    };
    state.timelines.recorded.insert(timeline, TimelineRecord { epoch, parent: None });
    state
}

impl Situation {
    pub fn healthy() -> Self {
        // 2030-05-01 14:55:00 UTC
        let (now, wall) = (BootInstant(1 << 50), WallTime(1_903_877_700_000));
        let voter = |(name, id): (&str, u64)| GroupNode {
            node_id: NodeId(id),
            member: name.into(),
            address: String::new(),
        };
        let raft = RaftStatus {
            quorum: true,
            voters: NAMES.into_iter().zip(1..).map(voter).collect(),
            ..Default::default()
        };
        let state = first_state(WallTime(wall.0 - 14 * HOUR_MS));
        let mut it = Self {
            state,
            raft,
            me: "n2".into(),
            statuses: BTreeMap::new(),
            now,
            wall,
            history: last_hour(now),
        };
        it.synchronize();
        it.fail_over(it.ago(6 * HOUR_MS - 72_000), 5340, OutageCause::LeaderSilent, &["n2", "n3"]);
        it.fail_over(it.ago(4 * HOUR_MS - 941_000), 420, OutageCause::ServerEnded, &["n1", "n3"]);
        for (name, number) in NAMES.into_iter().zip(1..) {
            it.statuses.insert(
                name.into(),
                ReceivedStatus { status: Arc::new(healthy_status(name, number)), at: now },
            );
        }
        it
    }

    pub fn view(&self) -> ClusterView<'_> {
        let (state, me, raft, now) = (&self.state, &self.me, &self.raft, self.now);
        ClusterView { state, me, own: &self.statuses[me].status, peers: &self.statuses, raft, now }
    }

    pub fn overview(&self) -> Overview {
        let mut overview = self.view().overview(self.wall, Epoch(0));
        overview.clients.add_history(&self.history);
        overview
    }

    pub fn ago(&self, ms: u64) -> WallTime {
        WallTime(self.wall.0 - ms)
    }

    /// Lets time pass, in which the members send no status.
    pub fn pass(&mut self, ms: u64) {
        (self.now, self.wall) = (self.now + Duration::from_millis(ms), WallTime(self.wall.0 + ms));
    }

    pub fn apply(&mut self, command: impl Into<Command>) {
        let index = self.state.events.back().map_or(1, |event| event.index + 1);
        assert_eq!(self.state.apply(index, command.into()), Outcome::Applied);
    }

    /// Applies a command that alice has requested.
    pub(super) fn requested(
        &mut self,
        at: WallTime,
        operation: Operation,
        command: impl Into<Command>,
    ) {
        let (who, from, through) = ("operator alice (token)".into(), String::new(), "n2".into());
        let end = Some(AuditEnd::new(at, Ok(operation::Success::Paused)));
        self.state.audits.push_back(Audit { id: at.0, at, who, from, through, operation, end });
        self.apply(command);
    }

    /// The member sends a changed status now.
    pub fn status(&mut self, name: &str, change: impl FnOnce(&mut MemberStatus)) {
        let received = self.statuses.get_mut(&name.into()).expect("the member exists");
        received.at = self.now;
        change(Arc::make_mut(&mut received.status));
    }

    pub fn problem(&mut self, name: &str, problem: Problem) {
        self.status(name, |status| status.problems.push(Reported::Known(problem)));
    }

    pub fn silence(&mut self, name: &str, ms: u64) {
        let at = self.now - Duration::from_millis(ms);
        self.statuses.entry(name.into()).and_modify(|received| received.at = at);
    }

    pub(super) fn stop_streaming(&mut self, name: &str) {
        self.status(name, |status| {
            (status.state, status.streaming_epoch) = (MemberState::Running, None);
            status.reason = Reported::Text("waiting for WAL from the leader".into());
        });
    }

    pub(super) fn open_outage(&mut self, ms: u64, cause: OutageCause) {
        let open = OpenOutage {
            began: self.ago(ms),
            noticed_after_ms: 0,
            is_estimate: false,
            cause,
            from: Some(self.term()),
        };
        self.status("n2", |status| status.outage = Some(open));
    }

    pub fn term(&self) -> Term {
        let record = self.state.leader.clone().unwrap_or_default();
        Term { leader: record.holder, epoch: record.epoch }
    }

    /// Makes all standbys synchronous.
    pub fn synchronize(&mut self) {
        let Term { leader, epoch } = self.term();
        let standby = |name: &str| Standby { member: name.into(), data_id: DataId(1) };
        let voters =
            NAMES.into_iter().filter(|name| *name != leader.as_str()).map(standby).collect();
        let (complete, elections) =
            ([standby(leader.as_str())].into(), ElectionQuorum { voters, votes: 2 });
        self.state.sync = SyncState::Sync(SyncRecord { epoch, complete, generation: 1, elections });
    }

    fn position(&self) -> Position {
        let timeline = self.state.timelines.newest().unwrap_or_default();
        Position { timeline, lsn: Lsn(END.0 - u64::from(3 - timeline.0) * 0x4000_1280) }
    }

    pub fn open_election(&mut self, at: WallTime, voters: &[&str]) {
        let LeaderRecord { epoch, renewals, .. } = self.state.leader.clone().unwrap_or_default();
        let is_requested = self.state.failover.is_some();
        let reason = if is_requested { OpenReason::Operator } else { OpenReason::LeaseRanOut };
        let by = voters[0].into();
        self.apply(OpenElection {
            observed_epoch: epoch,
            observed_renewals: renewals,
            reason,
            by,
            at,
        });
        for name in voters {
            let ballot =
                Ballot { data_id: DataId(1), position: self.position(), ..Ballot::default() };
            self.apply(CastBallot { epoch: epoch.next(), member: (*name).into(), ballot, at });
        }
    }

    pub fn close_election(&mut self, at: WallTime) {
        let Term { leader, epoch } = self.term();
        self.apply(CloseElection {
            epoch: epoch.next(),
            waited_ms: 130,
            missing: vec![leader],
            expected: None,
            at,
        });
    }

    pub fn fail_over(
        &mut self,
        began: WallTime,
        duration_ms: u64,
        cause: OutageCause,
        voters: &[&str],
    ) {
        let (from, fork, at) =
            (self.term(), self.position(), WallTime(began.0 + duration_ms - 200));
        self.open_election(at, voters);
        self.close_election(at);
        let LeaderRecord { epoch, incarnation, reserved: timeline, .. } =
            self.state.leader.clone().unwrap_or_default();
        let history = vec![HistoryEntry { timeline: fork.timeline, end: fork.lsn }];
        self.apply(RecordTimeline { epoch, incarnation, timeline, history, at });
        self.synchronize();
        self.apply(RecordOutage {
            began,
            duration_ms,
            is_estimate: false,
            cause,
            from: Some(from),
            to: self.term(),
        });
    }
}

/// A load that rises and falls a little; `age` is the number of steps before the present.
fn clients(age: u64) -> Clients {
    let (wave, noise) = ((age + 20).abs_diff(75), age * age % 13);
    Clients {
        commits_per_s: 190 + wave * 4 + noise * 5,
        sessions: 21 + wave / 4,
        active: 5,
        busy: 20,
        idle_in_transaction: 1,
        waiting: if (52..54).contains(&age) { 2 } else { 0 },
        blockers: Vec::new(),
    }
}

fn last_hour(now: BootInstant) -> ClientHistory {
    let mut history = ClientHistory::default();
    for age in (1..120).rev() {
        history.observe(
            now - HISTORY_STEP * age,
            Some(&clients(age.into())),
            Some(u64::from(age % 7) << 12),
        );
    }
    history
}

fn healthy_status(name: &str, number: u64) -> MemberStatus {
    let (leads, epoch) = (number == 1, Epoch(3));
    let lsn = Lsn(END.0 - number / 3 * 8192);
    let connections = Some(Usage { used: [34, 3, 12][number as usize - 1], limit: 97 });
    MemberStatus {
        member: name.into(),
        node_id: NodeId(number),
        state: if leads { MemberState::Running } else { MemberState::Streaming },
        reason: Reported::Known(if leads {
            Reason::Leads(epoch)
        } else {
            Reason::Streams("n1".into())
        }),
        has_quorum: true,
        eligible: true,
        data_id: DataId(1),
        position: Position { timeline: Timeline(3), lsn },
        running: true,
        in_recovery: !leads,
        admits_clients: true,
        server_version: Some(170_006),
        streaming_epoch: (!leads).then_some(epoch),
        replay_lsn: Some(lsn),
        facts: howdah_core::status::MemberFacts {
            load: Load {
                connections,
                volume: Some(Usage { used: (81 + number) << 30, limit: 200 << 30 }),
            },
            clients: leads.then(|| clients(0)),
            ..Default::default()
        },
        ..MemberStatus::default()
    }
}
