//! Properties of `apply`, elections and timelines.

// tier: basic gate

mod rare_states;
mod world;

use howdah_core::cluster::command::{CastBallot, CloseElection, OpenElection, RecordTimeline};
use howdah_core::cluster::rules::election::{self, count};
use howdah_core::{
    Ballot, ClusterState, Command, Epoch, HistoryEntry, LeaseState, Lsn, OpenReason, Outcome,
    Position, Timeline,
};
use howdah_testkit::invariant;
use proptest::prelude::*;

use self::world::{AT, World, incarnation_of, name, steps};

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
