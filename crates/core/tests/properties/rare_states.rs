//! States and commands that the random sequences do not reach.

use howdah_core::cluster::command::{FinishBootstrap, GrantBootstrap, OpenElection, UpsertMember};
use howdah_core::{
    ClusterState, Command, Epoch, HistoryEntry, LeaderRecord, Lsn, MemberRecord, NodeId,
    OpenReason, Outcome, Position, Rejection, SyncState, Timeline,
};

use super::world::{AT, World, incarnation_of, name};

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
