//! Properties of `apply`, elections and timelines. Random sequences of commands contain commands that suit the
//! present state, and late or repeated copies of earlier ones.

// tier: basic gate

use howdah_core::cluster::command::{
    CastBallot, CloseElection, Failover, FinishBootstrap, FoundGroup, GrantBootstrap, OpenElection,
    Reclaim, RecordTimeline, Release, Renew, RequestSwitchover, SetFence, SetPause, TransferLease,
    UpsertMember,
};
use howdah_core::cluster::rules::election::{self, count};
use howdah_core::{
    Ballot, ClusterId, ClusterState, Command, DataId, Epoch, HistoryEntry, Incarnation,
    LeaderRecord, LeaseState, Lsn, MemberName, MemberRecord, NodeId, Nonce, OpenReason, Outcome,
    Position, Rejection, Settings, SyncState, Tags, Timeline, WallTime,
};
use howdah_testkit::invariant;
use proptest::prelude::*;

const NAMES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const AT: WallTime = WallTime(0);

#[derive(Clone, Copy, Debug)]
enum Kind {
    Renew,
    /// A renewal in maintenance mode.
    RenewPaused,
    Release,
    OpenElection,
    CastBallot,
    CloseElection,
    RecordTimeline,
    RequestSwitchover,
    TransferLease,
    Reclaim,
    Failover,
    SetPause,
    SetFence,
}

/// A new command, which usually suits the state, or a copy of an earlier one.
#[derive(Clone, Debug)]
enum Step {
    /// If `unusual` is true, the command does not suit the state, or has rare contents.
    New { kind: Kind, member: usize, other: usize, bytes: u64, unusual: bool },
    /// A copy of the command that was proposed `back` steps earlier.
    Copy { back: usize },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let kind = prop_oneof![
        1 => Just(Kind::Renew),
        1 => Just(Kind::RenewPaused),
        1 => Just(Kind::Release),
        1 => Just(Kind::OpenElection),
        4 => Just(Kind::CastBallot),
        2 => Just(Kind::CloseElection),
        2 => Just(Kind::RecordTimeline),
        3 => Just(Kind::RequestSwitchover),
        4 => Just(Kind::TransferLease),
        2 => Just(Kind::Reclaim),
        1 => Just(Kind::Failover),
        1 => Just(Kind::SetPause),
        1 => Just(Kind::SetFence),
    ];
    let unusual = prop::bool::weighted(0.15);
    let new = (kind, 0usize..4, 0usize..4, 0u64..4096, unusual).prop_map(
        |(kind, member, other, bytes, unusual)| Step::New { kind, member, other, bytes, unusual },
    );
    let copy = (1usize..12).prop_map(|back| Step::Copy { back });
    prop::collection::vec(prop_oneof![6 => new, 1 => copy], 1..120)
}

fn name(index: usize) -> MemberName {
    NAMES[index].into()
}

fn incarnation_of(index: usize) -> Incarnation {
    Incarnation(100 + index as u64)
}

/// A cluster in which n1 leads at first.
struct World {
    state: ClusterState,
    /// The end of each member's WAL, and the history of its timeline.
    ends: Vec<(Position, Vec<HistoryEntry>)>,
    /// All proposed commands, including the rejected ones.
    past: Vec<Command>,
}

impl World {
    fn new() -> Self {
        let start = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0000) };
        let mut world = Self {
            state: ClusterState::default(),
            ends: vec![(start, Vec::new()); NAMES.len()],
            past: Vec::new(),
        };
        let settings = Settings::default();
        world.commit(Command::from(FoundGroup {
            cluster_id: ClusterId(1),
            scope: "p".into(),
            settings,
        }));
        for index in 0..NAMES.len() {
            let node_id = NodeId(index as u64 + 1);
            let tags = Tags { failover_priority: index as i32 % 3, ..Tags::default() };
            let member = MemberRecord {
                node_id,
                tags,
                feature_level: howdah_core::FEATURE_LEVEL,
                ..MemberRecord::default()
            };
            world.commit(Command::from(UpsertMember { name: name(index), member, at: AT }));
        }
        let (member, incarnation) = (name(0), incarnation_of(0));
        world.commit(Command::from(GrantBootstrap { attempt: 1, member, incarnation, at: AT }));
        world.commit(Command::from(FinishBootstrap {
            attempt: 1,
            member: name(0),
            incarnation: incarnation_of(0),
            system_identifier: 7,
            position: start,
            history: Vec::new(),
            at: AT,
        }));
        world
    }

    fn commit(&mut self, command: Command) -> Outcome {
        self.past.push(command.clone());
        self.state.apply(self.past.len() as u64, command)
    }

    fn ballot(&self, index: usize, unusual: bool, priority: i32) -> Ballot {
        let (position, history) = self.ends[index].clone();
        Ballot {
            incarnation: incarnation_of(index),
            data_id: DataId(index as u64),
            position,
            history,
            ineligible: (unusual && index == 1).then_some(howdah_core::Ineligible::CannotStart),
            non_electable: unusual && index == 2,
            priority,
            ..Ballot::default()
        }
    }

    fn command(&mut self, step: &Step) -> Command {
        let (kind, member, other, bytes, unusual) = match *step {
            Step::New { kind, member, other, bytes, unusual } => {
                (kind, member, other, bytes, unusual)
            }
            Step::Copy { back } => {
                return self.past[self.past.len().saturating_sub(back)..][0].clone();
            }
        };
        self.ends[member].0.lsn.0 += bytes;
        match kind {
            Kind::Renew | Kind::RenewPaused | Kind::Release | Kind::OpenElection => {
                self.lease_command(kind, member, bytes, unusual)
            }
            Kind::CastBallot | Kind::CloseElection => {
                self.election_command(kind, member, other, unusual)
            }
            _ => self.change_command(kind, member, other, unusual),
        }
    }

    /// The leader record, its holder's index, and the epoch for a command, which `unusual` makes outdated.
    fn record(&self, unusual: bool) -> (LeaderRecord, usize, Epoch) {
        let record = self.state.leader.clone().unwrap_or_default();
        let epoch = if unusual { Epoch(record.epoch.0.saturating_sub(1)) } else { record.epoch };
        let holder = index_of(&record.holder);
        (record, holder, epoch)
    }

    fn lease_command(&self, kind: Kind, member: usize, bytes: u64, unusual: bool) -> Command {
        let (record, holder, epoch) = self.record(unusual);
        let proposer = if unusual { member } else { holder };
        match kind {
            Kind::Renew | Kind::RenewPaused => Command::from(Renew {
                epoch,
                incarnation: incarnation_of(proposer),
                nonce: Nonce(bytes),
                ttl_ms: 5000,
                wal_lsn: self.ends[holder].0.lsn,
                paused: matches!(kind, Kind::RenewPaused),
                seen: record.renewals,
                acknowledged: None,
                support: None,
                grace: None,
                at: None,
            }),
            Kind::Release => Command::from(Release {
                epoch,
                renewals: record.renewals,
                holder: name(proposer),
                wal_lsn: unusual.then_some(Lsn(bytes)),
                reason: howdah_core::cluster::history::event::ReleaseReason::Stopping,
                at: AT,
            }),
            _ => Command::from(OpenElection {
                observed_epoch: epoch,
                observed_renewals: record.renewals,
                reason: OpenReason::LeaseRanOut,
                by: name(member),
                at: AT,
            }),
        }
    }

    fn election_command(&self, kind: Kind, member: usize, other: usize, unusual: bool) -> Command {
        let epoch = self.state.epoch().next();
        if matches!(kind, Kind::CloseElection) {
            return Command::from(CloseElection {
                epoch,
                waited_ms: 7,
                missing: Vec::new(),
                expected: None,
                at: AT,
            });
        }
        let ballot = self.ballot(member, unusual, other as i32 % 2);
        Command::from(CastBallot { epoch, member: name(member), ballot, at: AT })
    }

    fn change_command(
        &mut self,
        kind: Kind,
        member: usize,
        other: usize,
        unusual: bool,
    ) -> Command {
        let (record, holder, epoch) = self.record(unusual);
        let proposer = if unusual { member } else { holder };
        let to = self.state.switchover.as_ref().map_or(name(other), |pending| pending.to.clone());
        if matches!(kind, Kind::TransferLease) && !unusual {
            // The target of a switchover has all WAL of the source.
            self.ends[index_of(&to)] = self.ends[holder].clone();
        }
        let source = self.state.transfer.as_ref().map_or(name(other), |t| t.from.clone());
        match kind {
            Kind::RecordTimeline => {
                // The holder promotes its PostgreSQL, and proposes the history file that PostgreSQL has written.
                let (end, mut history) = self.ends[holder].clone();
                if end.timeline < record.reserved {
                    history.push(HistoryEntry { timeline: end.timeline, end: end.lsn });
                    let fork = Position { timeline: record.reserved, lsn: end.lsn };
                    self.ends[holder] = (fork, history.clone());
                }
                let timeline = Timeline(record.reserved.0 + u32::from(unusual));
                Command::from(RecordTimeline {
                    epoch,
                    incarnation: incarnation_of(proposer),
                    timeline,
                    history,
                    at: AT,
                })
            }
            Kind::RequestSwitchover => {
                // Another member copies the holder's data, which is on the newest timeline.
                self.ends[member] = self.ends[holder].clone();
                Command::from(RequestSwitchover {
                    epoch,
                    from: name(proposer),
                    to: name(other),
                    at: AT,
                })
            }
            Kind::TransferLease => Command::from(TransferLease {
                from: name(holder),
                incarnation: incarnation_of(holder),
                epoch,
                renewals: record.renewals,
                shutdown_lsn: self.ends[holder].0.lsn,
                ballot: self.ballot(index_of(&to), unusual, 1),
                to,
                at: AT,
            }),
            Kind::Reclaim => {
                let incarnation = incarnation_of(index_of(&source));
                Command::from(Reclaim { epoch, by: source, incarnation, at: AT })
            }
            Kind::SetPause => Command::from(SetPause { paused: unusual, at: AT }),
            Kind::SetFence => {
                Command::from(SetFence { member: name(member), fenced: unusual, at: AT })
            }
            _ => {
                let candidate = Some(name(other));
                let (allow_data_loss, holder_is_stopped) = (unusual, other == 0);
                Command::from(Failover {
                    epoch,
                    candidate,
                    allow_data_loss,
                    holder_is_stopped,
                    at: AT,
                })
            }
        }
    }
}

fn index_of(member: &MemberName) -> usize {
    NAMES.iter().position(|name| *name == member.as_str()).unwrap_or(0)
}

/// Checks that the winner of an open election is eligible, and that no eligible member has more WAL.
fn check_election(state: &ClusterState) -> Result<(), TestCaseError> {
    let Some(open) = &state.election else { return Ok(()) };
    let counted = count(state, open);
    let Ok(winner) = &counted.winner else { return Ok(()) };
    let chosen: Vec<_> = counted.verdicts.iter().filter(|verdict| verdict.chosen).collect();
    prop_assert_eq!(chosen.len(), 1);
    prop_assert_eq!(&chosen[0].member, winner);
    prop_assert_eq!(&chosen[0].ineligible, &None);
    for verdict in counted.verdicts.iter().filter(|verdict| verdict.ineligible.is_none()) {
        prop_assert!(verdict.reach <= chosen[0].reach, "{} has more WAL", verdict.member);
    }
    Ok(())
}

/// Checks that a position on the chain has not diverged, and that a position beyond a fork point has.
fn check_lineage(state: &ClusterState) -> Result<(), TestCaseError> {
    let chain = state.timelines.chain();
    let mut history: Vec<HistoryEntry> = Vec::new();
    let mut begin = Lsn(0);
    for (timeline, end) in chain {
        let last = end.unwrap_or(Lsn(begin.0 + 999));
        prop_assert!(begin <= last, "timeline {} ends before it begins", timeline);
        for lsn in [begin, Lsn(begin.0.midpoint(last.0)), last] {
            let at = Position { timeline, lsn };
            prop_assert_eq!(
                state.timelines.diverges_at(at, &history),
                None,
                "{} is on the chain",
                at
            );
        }
        if let Some(end) = end {
            let past = Position { timeline, lsn: Lsn(end.0 + 1) };
            let fork = Some(Position { timeline, lsn: end });
            prop_assert_eq!(state.timelines.diverges_at(past, &history), fork);
            history.push(HistoryEntry { timeline, end });
        }
        begin = last;
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: howdah_testkit::short_or_long(60, 300), failure_persistence: None, ..Default::default() })]

    #[test]
    fn every_command_keeps_the_invariants(steps in steps()) {
        let mut world = World::new();
        let mut grants = std::collections::BTreeMap::new();
        for step in &steps {
            let command = world.command(step);
            let before = world.state.clone();
            let outcome = world.commit(command.clone());
            let after = &world.state;
            let found = invariant::violations(&before, after);
            prop_assert!(found.is_empty(), "{:?}: {}", command, found.join("; "));
            if matches!(outcome, Outcome::Rejected(_)) {
                prop_assert_eq!(&before, after, "{:?} was rejected", command);
            }
            if let Some(record) = &after.leader {
                let grant = (record.holder.clone(), record.incarnation, record.reserved);
                let known = grants.entry(record.epoch).or_insert_with(|| grant.clone());
                prop_assert_eq!(&*known, &grant, "epoch {} was granted twice", record.epoch);
                if record.state == LeaseState::Revoked {
                    let open = after.election.as_ref().map(|open| open.epoch);
                    prop_assert_eq!(open, Some(record.epoch.next()));
                }
            }
            check_election(after)?;
            check_lineage(after)?;
        }
        let numbers: std::collections::BTreeSet<_> = grants.values().map(|g| g.2).collect();
        prop_assert_eq!(numbers.len(), grants.len(), "a timeline number was reserved twice");
        let text = serde_json::to_string(&world.state).expect("it can be written");
        let back: ClusterState = serde_json::from_str(&text).expect("it can be read");
        prop_assert_eq!(back, world.state);
    }

    /// The same log gives the same state on every member.
    #[test]
    fn replaying_the_log_gives_the_same_state(steps in steps()) {
        let mut world = World::new();
        for step in &steps {
            let command = world.command(step);
            world.commit(command);
        }
        let mut again = ClusterState::default();
        for (index, command) in world.past.iter().enumerate() {
            let text = serde_json::to_string(command).expect("it can be written");
            let command: Command = serde_json::from_str(&text).expect("it can be read");
            again.apply(index as u64 + 1, command);
        }
        prop_assert_eq!(again, world.state);
    }

    #[test]
    fn the_order_of_ballots_does_not_matter(
        order in Just(vec![0usize, 1, 2, 3]).prop_shuffle(),
        ends in prop::collection::vec((0u64..3, 0i32..3, any::<bool>()), 4),
    ) {
        let elect = |order: &[usize]| {
            let mut world = World::new();
            for (index, (bytes, ..)) in ends.iter().enumerate() {
                world.ends[index].0.lsn.0 += bytes;
            }
            let (by, reason) = (name(0), OpenReason::LeaseRanOut);
            world.commit(Command::from(OpenElection {
                observed_epoch: Epoch(1), observed_renewals: 0, reason, by, at: AT,
            }));
            for index in order {
                let (_, priority, unusual) = ends[*index];
                let ballot = world.ballot(*index, unusual, priority);
                let member = name(*index);
                world.commit(Command::from(CastBallot { epoch: Epoch(2), member, ballot, at: AT }));
            }
            let missing = Vec::new();
            world.commit(Command::from(CloseElection { epoch: Epoch(2), waited_ms: 0, missing, expected: None, at: AT }));
            world.state.leader
        };
        let usual = elect(&[0, 1, 2, 3]);
        prop_assert!(usual.as_ref().is_some_and(|record| record.epoch == Epoch(2)));
        prop_assert_eq!(elect(&order), usual);
    }

    /// A position in the abandoned part of a timeline is always lower than one on the newest timeline.
    #[test]
    fn abandoned_wal_never_wins(fork in 1u64..1000, old in 0u64..1_000_000, new in 0u64..100) {
        let mut world = World::new();
        let base = Lsn(0x0300_0000);
        let parent = HistoryEntry { timeline: Timeline(1), end: Lsn(base.0 + fork) };
        let (by, reason) = (name(1), OpenReason::LeaseRanOut);
        world.commit(Command::from(OpenElection {
            observed_epoch: Epoch(1), observed_renewals: 0, reason, by, at: AT,
        }));
        let ballot = world.ballot(1, false, 1);
        world.commit(Command::from(CastBallot { epoch: Epoch(2), member: name(1), ballot, at: AT }));
        let missing = Vec::new();
        world.commit(Command::from(CloseElection { epoch: Epoch(2), waited_ms: 0, missing, expected: None, at: AT }));
        world.commit(Command::from(RecordTimeline {
            epoch: Epoch(2), incarnation: incarnation_of(1), timeline: Timeline(2), history: vec![parent], at: AT,
        }));
        let stale = Position { timeline: Timeline(1), lsn: Lsn(parent.end.0 + 1 + old) };
        let fresh = Position { timeline: Timeline(2), lsn: Lsn(parent.end.0 + new) };
        let reach = |at, history: &[HistoryEntry]| world.state.timelines.reach(at, history);
        prop_assert!(reach(stale, &[]) < reach(fresh, &[parent]));
        let judged = election::judge(
            &world.state,
            &name(0),
            &Ballot { position: stale, ..Ballot::default() },
            None,
        );
        prop_assert!(judged.ineligible.is_some());
    }
}

/// No counter overflows, and no epoch or timeline is granted twice.
#[test]
fn commands_are_rejected_when_a_counter_is_exhausted() {
    type Exhaust = fn(&mut ClusterState);
    let cases: [Exhaust; 4] = [
        |state| state.leader.as_mut().expect("it leads").epoch = Epoch(u64::MAX),
        |state| state.leader.as_mut().expect("it leads").renewals = u64::MAX,
        |state| state.sync = SyncState::Async { since: Epoch(1), generation: u64::MAX },
        |state| state.timelines.reserved.extend([(Timeline(u32::MAX), Epoch(1))]),
    ];
    for exhaust in cases {
        let mut state = World::new().state;
        exhaust(&mut state);
        let (before, record) = (state.clone(), state.leader.clone().expect("it leads"));
        let open = Command::from(OpenElection {
            observed_epoch: record.epoch,
            observed_renewals: record.renewals,
            reason: OpenReason::LeaseRanOut,
            by: name(1),
            at: AT,
        });
        let outcome = state.apply(99, open);
        assert!(
            matches!(outcome, Outcome::Rejected(Rejection::CounterExhausted(_))),
            "{outcome:?}"
        );
        assert_eq!(state, before);
    }
}

/// Other members must be able to follow the data with which a cluster begins.
#[test]
fn first_data_with_an_unusable_history_is_rejected() {
    let ancestor = |timeline, end| HistoryEntry { timeline: Timeline(timeline), end: Lsn(end) };
    for (timeline, history) in [
        (0, vec![]),
        (u32::MAX, vec![]),
        (3, vec![ancestor(3, 5)]),
        (3, vec![ancestor(2, 5), ancestor(1, 9)]),
        (3, vec![ancestor(1, 9), ancestor(2, 5)]),
    ] {
        let mut state = ClusterState::default();
        let (member, incarnation) = (name(0), incarnation_of(0));
        state.members.insert(name(0), MemberRecord::default());
        let grant = Command::from(GrantBootstrap {
            attempt: 1,
            member: member.clone(),
            incarnation,
            at: AT,
        });
        assert_eq!(state.apply(1, grant), Outcome::Applied);
        let position = Position { timeline: Timeline(timeline), lsn: Lsn(10) };
        let (attempt, system_identifier, at) = (1, 7, AT);
        let finish = Command::from(FinishBootstrap {
            attempt,
            member,
            incarnation,
            system_identifier,
            position,
            history,
            at,
        });
        assert!(matches!(state.apply(2, finish), Outcome::Rejected(_)), "timeline {timeline}");
        assert_eq!(state.leader, None);
    }
}

/// States of newer and older versions can be read: unknown fields are ignored, and missing ones get their defaults.
#[test]
fn newer_and_older_states_can_be_read() {
    let world = World::new();
    let mut json = serde_json::to_value(&world.state).expect("it can be written");
    for place in ["", "/settings", "/leader", "/timelines", "/members/n1", "/members/n1/tags"] {
        let object = json.pointer_mut(place).and_then(|value| value.as_object_mut());
        object.expect(place).insert("from_the_future".into(), serde_json::json!({"a": [1]}));
    }
    let read: ClusterState = serde_json::from_value(json.clone()).expect("the newer one is read");
    assert_eq!(read, world.state);
    for (place, key) in [("", "failover"), ("/leader", "evicted"), ("/settings", "use_slots")] {
        let object = json.pointer_mut(place).and_then(|value| value.as_object_mut());
        object.expect(place).remove(key).expect("it was there");
    }
    let read: ClusterState = serde_json::from_value(json).expect("the older one is read");
    assert_eq!(read, world.state);
}

/// The random sequences test enough: each kind of command is often applied, and not only rejected.
#[test]
fn random_sequences_apply_every_kind_of_command() {
    use proptest::strategy::ValueTree;
    use proptest::test_runner::TestRunner;
    let mut runner = TestRunner::deterministic();
    let mut applied = std::collections::BTreeMap::<&str, usize>::new();
    for _ in 0..500 {
        let steps = steps().new_tree(&mut runner).expect("a sequence").current();
        let mut world = World::new();
        for step in &steps {
            let command = world.command(step);
            let kind = command.name();
            if world.commit(command) == Outcome::Applied {
                *applied.entry(kind).or_default() += 1;
            }
        }
    }
    for kind in [
        "Renew",
        "Release",
        "OpenElection",
        "CastBallot",
        "CloseElection",
        "RecordTimeline",
        "Failover",
        "RequestSwitchover",
        "TransferLease",
        "Reclaim",
        "SetPause",
        "SetFence",
    ] {
        let times = applied.get(kind).copied().unwrap_or_default();
        assert!(times >= 20, "{kind} was applied {times} times: {applied:?}");
    }
}

/// The former node of the leader can be on a machine that is only cut off. The new one must not release the lease.
#[test]
fn new_node_of_the_leader_is_noticed() {
    let mut state = ClusterState::default();
    let member = |node_id| MemberRecord {
        node_id: NodeId(node_id),
        feature_level: howdah_core::FEATURE_LEVEL,
        ..MemberRecord::default()
    };
    let join =
        |node_id| Command::from(UpsertMember { name: name(0), member: member(node_id), at: AT });
    assert_eq!(state.apply(1, join(1)), Outcome::Applied);
    state.leader = Some(LeaderRecord { holder: name(0), ..LeaderRecord::default() });
    let replaced = |state: &ClusterState| state.leader.as_ref().map(|record| record.node_replaced);
    assert_eq!(state.apply(2, join(1)), Outcome::Applied);
    assert_eq!(replaced(&state), Some(false));
    assert_eq!(state.apply(3, join(2)), Outcome::Applied);
    assert_eq!(replaced(&state), Some(true));
}
