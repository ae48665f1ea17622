use super::*;
use crate::cluster::command::{
    CastBallot, CloseElection, Command, Failover, OpenElection, UpsertMember,
};
use crate::cluster::lineage::TimelineRecord;
use crate::cluster::sync::ElectionQuorum;
use crate::cluster::{
    Ballot, Bootstrap, Ineligible, LeaderRecord, MemberRecord, OpenReason, Outcome, Rejection,
    SyncRecord, SyncState,
};
use crate::ids::{HistoryEntry, Lsn};

fn standby(name: &str) -> Standby {
    Standby { member: name.into(), data_id: DataId(7) }
}

fn member(node: u64) -> MemberRecord {
    MemberRecord {
        node_id: NodeId(node),
        feature_level: crate::level::FEATURE_LEVEL,
        ..MemberRecord::default()
    }
}

/// n1 leads, and commits wait for n2.
fn cluster() -> ClusterState {
    let elections = ElectionQuorum { votes: 1, voters: [standby("n2")].into() };
    let complete = [standby("n1")].into();
    let (holder, state, epoch) = ("n1".into(), LeaseState::Held, Epoch(1));
    ClusterState {
        cluster_id: ClusterId(1),
        feature_level: crate::level::FEATURE_LEVEL,
        bootstrap: Bootstrap::Done { system_identifier: 1 },
        members: (1..=3).map(|node| (MemberName(format!("n{node}")), member(node))).collect(),
        leader: Some(LeaderRecord { holder, state, epoch, ..LeaderRecord::default() }),
        sync: SyncState::Sync(SyncRecord { epoch, complete, generation: 1, elections }),
        ..ClusterState::default()
    }
}

fn plan(survivor: &str, lost: &[&str]) -> RecoveryPlan {
    let survivors =
        vec![Survivor { name: survivor.into(), data_id: Some(DataId(7)), has_log: true }];
    RecoveryPlan {
        survivors,
        lost: lost.iter().map(|name| (*name).into()).collect(),
        ..RecoveryPlan::default()
    }
}

fn group(id: u64, now: u64) -> NewGroup {
    let (member, node) = ("n2".into(), NodeId(2));
    NewGroup { id: ClusterId(id), now: WallTime(now), member, node, last_entry: (1, 1, 8) }
}

#[test]
fn each_member_either_answers_or_is_declared_lost() {
    let mut state = cluster();
    assert_eq!(plan("n2", &["n1", "n3"]).check(&state), Ok(()));
    let unlisted = MembershipRefusal::Silent(vec!["n3".into()]);
    assert_eq!(plan("n2", &["n1"]).check(&state), Err(unlisted));
    let answers = MembershipRefusal::NotLost("n2".into());
    assert_eq!(plan("n2", &["n1", "n2", "n3"]).check(&state), Err(answers));
    state.pause_wanted = true;
    let may_write = MembershipRefusal::LeaderMayWrite("n1".into());
    assert_eq!(plan("n2", &["n1", "n3"]).check(&state), Err(may_write));
}

#[test]
fn nothing_is_lost_only_if_the_candidates_meet_the_election_quorum() {
    let mut state = cluster();
    assert_eq!(plan("n2", &[]).loss(&state), Loss::Nothing);
    assert_eq!(plan("n3", &[]).loss(&state), Loss::NotReceivedBy(["n3".into()].into()));
    // A fence does not exclude the data of a survivor.
    state.fenced.insert("n2".into());
    assert_eq!(plan("n2", &[]).loss(&state), Loss::Nothing);
}

#[test]
fn the_election_waits_until_the_survivors_have_joined() {
    let mut state = cluster().recovered(&plan("n2", &["n1", "n3"]), &group(2, 5));
    let open = |state: &ClusterState| {
        let record = state.leader.clone().unwrap();
        Command::from(OpenElection {
            observed_epoch: record.epoch,
            observed_renewals: record.renewals,
            reason: OpenReason::Operator,
            by: "n2".into(),
            at: WallTime(0),
        })
    };
    let early = open(&state);
    let awaits = Outcome::Rejected(Rejection::SurvivorsMissing(vec!["n2".into()]));
    assert_eq!(state.apply(10, early.clone()), awaits);
    state.apply(11, UpsertMember { name: "n2".into(), member: member(4), at: WallTime(0) }.into());
    assert!(matches!(state.apply(12, early), Outcome::Rejected(Rejection::Stale { .. })));
    assert_eq!(state.apply(13, open(&state)), Outcome::Applied);
}

#[test]
fn the_latest_group_prevails_even_if_a_clock_is_wrong() {
    let (first, plan) = (cluster(), plan("n2", &["n1", "n3"]));
    let second = first.recovered(&plan, &group(9, 500));
    let third = second.recovered(&plan, &group(3, 100));
    let [first, second, third] = [&first, &second, &third].map(ClusterState::succession);
    assert!(second.supersedes(&first) && third.supersedes(&second) && third.supersedes(&first));
    assert!(!first.supersedes(&second) && !second.supersedes(&second));
    assert!(!third.supersedes(&Succession { first: ClusterId(77), ..first.clone() }));
}

#[test]
fn a_recovery_keeps_the_archive_and_other_data_gets_a_new_one() {
    let recovered = cluster().recovered(&plan("n2", &["n1", "n3"]), &group(2, 5));
    assert_eq!(recovered.archive_group(), ClusterId(1));
    assert_eq!(recovered.group_of_data(&"n2".into(), ClusterId(1)), ClusterId(1));
    assert_eq!(recovered.group_of_data(&"n1".into(), ClusterId(1)), ClusterId(2));
    let refounded = recovered.for_other_data(&group(3, 6));
    assert_eq!((refounded.archive_group(), refounded.system_identifier()), (ClusterId(3), None));
}

fn position(timeline: u32, lsn: u64) -> Position {
    Position { timeline: Timeline(timeline), lsn: Lsn(lsn) }
}

fn ballot(lsn: u64) -> Ballot {
    Ballot { position: position(1, lsn), ..Ballot::default() }
}

/// The state after the first election of a recovery with n2 and n3.
fn elected(old: ClusterState, ballots: [Ballot; 2]) -> ClusterState {
    closed(with_ballots(old, ballots))
}

fn with_ballots(mut old: ClusterState, ballots: [Ballot; 2]) -> ClusterState {
    old.timelines.recorded.insert(Timeline(1), TimelineRecord { epoch: Epoch(1), parent: None });
    let mut both = plan("n2", &["n1"]);
    both.survivors.push(Survivor { name: "n3".into(), data_id: Some(DataId(8)), has_log: false });
    let (mut state, at) = (old.recovered(&both, &group(2, 5)), WallTime(0));
    for (node, name) in [(4, "n2"), (5, "n3")] {
        let (node_id, feature_level) = (NodeId(node), old.feature_level);
        let member = MemberRecord { node_id, feature_level, ..old.members[&name.into()].clone() };
        state.apply(10, UpsertMember { name: name.into(), member, at }.into());
    }
    let LeaderRecord { epoch, renewals, .. } = state.leader.clone().unwrap();
    let (reason, by) = (OpenReason::Operator, "n2".into());
    state.apply(
        11,
        OpenElection { observed_epoch: epoch, observed_renewals: renewals, reason, by, at }.into(),
    );
    let epoch = epoch.next();
    for (name, ballot) in ["n2", "n3"].into_iter().zip(ballots) {
        state.apply(12, CastBallot { epoch, member: name.into(), ballot, at }.into());
    }
    state
}

fn closed(mut state: ClusterState) -> ClusterState {
    let (epoch, at) = (state.epoch().next(), WallTime(0));
    let close = CloseElection { epoch, waited_ms: 0, missing: Vec::new(), expected: None, at };
    assert_eq!(state.apply(14, close.into()), Outcome::Applied);
    state
}

fn leader(state: &ClusterState) -> &str {
    state.held().unwrap().holder.as_str()
}

#[test]
fn a_survivor_on_a_timeline_that_its_log_lacks_wins_without_an_operator() {
    let fork = |timeline, lsn| HistoryEntry { timeline: Timeline(timeline), end: Lsn(lsn) };
    let history = vec![fork(1, 700), fork(2, 800)];
    let later = Ballot { position: position(3, 900), history, ..Ballot::default() };
    let by_hand =
        Ballot { ineligible: Some(Ineligible::UnknownTimeline(Timeline(3))), ..later.clone() };
    let state = elected(cluster(), [ballot(600), by_hand.clone()]);
    assert_eq!(leader(&state), "n3");
    assert!(state.timelines.is_known(Timeline(2)) && state.timelines.is_known(Timeline(3)));
    // The lost majority has abandoned what n2 has beyond the fork point. A promotion by hand has not.

    assert_eq!(leader(&elected(cluster(), [ballot(5000), later])), "n3");
    assert_eq!(leader(&elected(cluster(), [ballot(5000), by_hand])), "n2");
}

#[test]
fn a_survivor_with_other_data_wins_only_if_an_operator_allows_this_loss() {
    let unknown = Ballot { unknown_origin: true, ..ballot(900) };
    let written_outside =
        Ballot { ineligible: Some(Ineligible::UnknownTimeline(Timeline(1))), ..unknown.clone() };
    for (other_data, allow_data_loss, expected) in
        [(unknown.clone(), false, "n2"), (written_outside, false, "n2"), (unknown, true, "n3")]
    {
        let mut state = with_ballots(cluster(), [ballot(600), other_data]);
        let (epoch, candidate, at) = (state.epoch(), Some("n3".into()), WallTime(0));
        let request = Failover { epoch, candidate, allow_data_loss, holder_is_stopped: false, at };
        assert_eq!(state.apply(13, request.into()), Outcome::Applied);
        assert_eq!(leader(&closed(state)), expected);
    }
}

#[test]
fn the_tag_nofailover_decides_only_among_equal_survivors() {
    let mut old = cluster();
    old.members.get_mut(&"n2".into()).unwrap().tags.nofailover = true;
    assert_eq!(plan("n2", &["n1", "n3"]).check(&old), Ok(()));
    assert_eq!(leader(&elected(old.clone(), [ballot(601), ballot(600)])), "n2");
    assert_eq!(leader(&elected(old, [ballot(600), ballot(600)])), "n3");
}

#[test]
fn the_next_timeline_is_above_those_in_the_archive() {
    let plan = RecoveryPlan { archived_timeline: Timeline(18), ..plan("n2", &["n1", "n3"]) };
    let state = cluster().recovered(&plan, &group(2, 5));
    assert_eq!(state.timelines.next_free(), Timeline(35));
    assert!(state.may_have_granted(Timeline(18)) && !state.may_have_granted(Timeline(35)));
}

#[test]
fn logical_slots_are_created_again_only_for_other_data() {
    let mut old = cluster();
    old.settings_history
        .slots
        .insert("cdc".into(), crate::cluster::settings_history::SlotState::Created);
    let states =
        [old.recovered(&plan("n2", &["n1", "n3"]), &group(2, 5)), old.for_other_data(&group(2, 5))];
    assert_eq!(
        states.map(|state| state.settings_history.slot_is_new("cdc", Epoch(1))),
        [false, true]
    );
}
