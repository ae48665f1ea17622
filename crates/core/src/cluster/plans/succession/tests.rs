use super::*;
use crate::cluster::command::{Overrule, RemoveMember, UpsertMember};
use crate::cluster::plans::recovery::{NewGroup, RecoveryPlan};
use crate::cluster::{Bootstrap, LeaderRecord, MemberRecord};

const LAST: LastEntry = (1, 1, 50);

fn member(name: &str, node: u64) -> MemberRecord {
    let control_address = format!("{name}:7432");
    MemberRecord {
        node_id: NodeId(node),
        feature_level: crate::level::FEATURE_LEVEL,
        control_address,
        ..MemberRecord::default()
    }
}

fn second(second: u64) -> WallTime {
    WallTime(second * 1000)
}

/// Its lease was last renewed at this second.
fn cluster(renewed: u64) -> ClusterState {
    let members = ["n1", "n2", "n3"].into_iter().zip(1..);
    ClusterState {
        cluster_id: ClusterId(1),
        feature_level: crate::level::FEATURE_LEVEL,
        bootstrap: Bootstrap::Done { system_identifier: 1 },
        members: members.map(|(name, node)| (name.into(), member(name, node))).collect(),
        leader: Some(LeaderRecord::default()),
        last_renewal: Some(second(renewed)),
        ..ClusterState::default()
    }
}

fn by(old: &ClusterState, name: &str, id: u64, at: u64) -> NewGroup {
    let node = old.members[&name.into()].node_id;
    NewGroup { id: ClusterId(id), now: second(at), member: name.into(), node, last_entry: LAST }
}

/// n3 was cut off at second 100, and recovered at second 200.
fn recovered() -> ClusterState {
    let old = cluster(100);
    old.recovered(&RecoveryPlan::default(), &by(&old, "n3", 2, 200))
}

fn adopted() -> ClusterState {
    let old = cluster(100);
    old.for_other_data(&by(&old, "n3", 2, 200))
}

fn greeting(name: &str, state: &ClusterState) -> Greeting {
    let standing = Standing {
        group: Some(state.succession()),
        members: state.addresses(),
        last_renewal: state.last_renewal,
        ..Standing::default()
    };
    Greeting { member: name.into(), newest: Some(state.succession()), standing }
}

fn react(state: &ClusterState, name: &str, greeting: &Greeting) -> Option<Reaction> {
    state.react(Own { member: &name.into(), last_entry: LAST }, greeting)
}

fn joins(reaction: Option<Reaction>) -> bool {
    matches!(reaction, Some(Reaction::Join(_)))
}

fn stops(reaction: Option<Reaction>) -> bool {
    matches!(reaction, Some(Reaction::Stop(_)))
}

#[test]
fn a_group_that_has_outlived_its_recovery_stops_until_an_operator_has_chosen() {
    let mut new = recovered();
    assert!(joins(react(&cluster(199), "n1", &greeting("n3", &new))));
    assert!(stops(react(&cluster(201), "n1", &greeting("n3", &new))));
    let mut stopped = greeting("n1", &cluster(201));
    assert_eq!(react(&new, "n3", &stopped), None);
    stopped.standing.is_stopped = true;
    assert!(matches!(react(&new, "n3", &stopped), Some(Reaction::Report(_))));

    let old = cluster(201);
    let plan = RecoveryPlan { overrules: Some(new.cluster_id), ..RecoveryPlan::default() };
    let kept = old.recovered(&plan, &by(&old, "n1", 3, 300));
    let still_runs = ClusterState { last_renewal: Some(second(302)), ..new.clone() };
    assert!(joins(react(&still_runs, "n3", &greeting("n1", &kept))));
    let out_of_reach = ClusterState { last_renewal: Some(second(900)), ..new.clone() };
    assert!(stops(react(&out_of_reach, "n3", &greeting("n1", &kept))));

    new.apply(60, Overrule { group: old.cluster_id, at: second(300) }.into());
    assert!(joins(react(&old, "n1", &greeting("n3", &new))));
}

#[test]
fn no_group_follows_a_machine_that_it_has_dismissed() {
    let (name, at) = (MemberName::from("n3"), WallTime(0));
    let (mut replaced, mut removed) = (cluster(150), cluster(150));
    replaced.tombstones.insert(NodeId(3));
    replaced.apply(60, UpsertMember { name: name.clone(), member: member("n3", 9), at }.into());
    removed.membership.leaving.insert(name.clone());
    removed.bootstrap = Bootstrap::Pending;
    removed.apply(60, RemoveMember { member: name.clone(), at }.into());
    assert!(replaced.has_replaced(&name, NodeId(3)) && !removed.has_replaced(&name, NodeId(3)));
    let twice = recovered().recovered(&RecoveryPlan::default(), &by(&recovered(), "n3", 2, 210));
    for old in [replaced, removed] {
        let plan = RecoveryPlan { overrules: Some(ClusterId(1)), ..RecoveryPlan::default() };
        let chosen = recovered().recovered(&plan, &by(&recovered(), "n3", 2, 210));
        for (new, must_stop) in
            [(recovered(), false), (chosen, false), (twice.clone(), false), (adopted(), true)]
        {
            let rejection = Reaction::Reject { group: ClusterId(2), must_stop };
            assert_eq!(react(&old, "n1", &greeting("n3", &new)), Some(rejection));
        }
    }
    let mut rejection = greeting("n1", &cluster(201));
    rejection.standing.rejects = Some(ClusterId(2));
    assert!(stops(react(&recovered(), "n3", &rejection)));
    assert!(joins(react(&adopted(), "n3", &rejection)));
}

#[test]
fn a_recovery_dismisses_neither_a_lost_member_nor_its_own_founder() {
    let (old, mut first) = (cluster(100), recovered());
    first.apply(
        60,
        UpsertMember { name: "n3".into(), member: member("n3", 9), at: second(0) }.into(),
    );
    let by_lost = old.recovered(&RecoveryPlan::default(), &by(&old, "n2", 3, 300));
    let by_survivor = first.recovered(&RecoveryPlan::default(), &by(&first, "n3", 4, 300));
    assert!(joins(react(&first, "n3", &greeting("n2", &by_lost))));
    assert!(joins(react(&first, "n1", &greeting("n3", &by_survivor))));
}

#[test]
fn an_adoption_needs_a_stopped_cluster_and_ends_with_its_newest_log() {
    let adoption = greeting("n3", &adopted());
    let rejection = Reaction::Reject { group: ClusterId(2), must_stop: true };
    assert_eq!(react(&cluster(201), "n1", &adoption), Some(rejection));
    let (old, last_entry) = (cluster(150), (1, 1, 51));
    assert!(joins(react(&old, "n1", &adoption)));
    let reaction = old.react(Own { member: &"n1".into(), last_entry }, &adoption);
    assert_eq!(reaction, Some(Reaction::AdoptAgain(second(200))));
    let again = old.for_other_data(&NewGroup { last_entry, ..by(&old, "n1", 0, 200) });
    assert!(joins(react(&adopted(), "n3", &greeting("n1", &again))));
}

#[test]
fn a_new_cluster_in_the_place_of_a_member_stops_only_for_one_that_runs() {
    let mut alone = ClusterState { cluster_id: ClusterId(7), ..cluster(1000) };
    alone.members.retain(|name, _| name.as_str() == "n1");
    assert!(stops(react(&alone, "n1", &greeting("n2", &cluster(999)))));
    assert_eq!(react(&alone, "n1", &greeting("n2", &cluster(100))), None);
    assert_eq!(react(&cluster(999), "n2", &greeting("n1", &alone)), None);
}

#[test]
fn a_later_recovery_of_one_side_does_not_end_the_other() {
    let twice = recovered().recovered(&RecoveryPlan::default(), &by(&recovered(), "n3", 3, 900));
    assert!(stops(react(&cluster(500), "n1", &greeting("n3", &twice))));
    assert!(joins(react(&cluster(150), "n1", &greeting("n3", &twice))));
}

#[test]
fn a_leader_in_maintenance_mode_stops_unless_the_operator_knew_of_it() {
    let mut paused = cluster(150);
    paused.leader = Some(LeaderRecord {
        holder: "n1".into(),
        paused: true,
        state: crate::cluster::LeaseState::Held,
        ..LeaderRecord::default()
    });
    assert!(stops(react(&paused, "n1", &greeting("n3", &recovered()))));
    assert!(joins(react(&paused, "n2", &greeting("n3", &recovered()))));
    let (old, plan) =
        (cluster(100), RecoveryPlan { holder_is_stopped: true, ..RecoveryPlan::default() });
    assert!(joins(react(
        &paused,
        "n1",
        &greeting("n3", &old.recovered(&plan, &by(&old, "n3", 2, 200)))
    )));
}

#[test]
fn a_machine_that_has_missed_an_upgrade_cannot_stop_the_cluster() {
    let old = cluster(100);
    let mut recovered = old.recovered(&RecoveryPlan::default(), &by(&old, "n3", 2, 200));
    // Version 0.3.0 has recorded no founder.
    recovered.recovery.as_mut().unwrap().founders.clear();
    let stray = greeting("n3", &recovered);
    assert!(matches!(react(&cluster(201), "n1", &stray), Some(Reaction::Reject { .. })));
}
