//! Raft groups on the loopback interface, with ports 24600 to 24699.

#![allow(clippy::unwrap_used)]

mod harness;

use std::path::Path;
use std::time::{Duration, Instant};

use howdah_consensus::{Fatal, ProposeError, Proposed};
use howdah_core::cluster::command::{MembersTooOld, RetireNode, UpsertMember};
use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::{Command, NodeId, Outcome, WallTime};
use howdah_rpc::raft::raft_client::RaftClient;
use howdah_rpc::raft::{Envelope, JoinRequest, JoinResponse};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng};

use harness::{Member, TIMEOUT, leader, members, renewal, wait_for, wait_for_group};

fn ids(members: &[Member]) -> Vec<NodeId> {
    members.iter().map(|member| member.status().node_id).collect()
}

fn start_all(members: &mut [Member]) {
    members.iter_mut().for_each(Member::start);
}

fn upsert(name: &str, node_id: NodeId) -> Command {
    let member = howdah_core::MemberRecord {
        node_id,
        feature_level: howdah_core::level::PREVIOUS_LEVEL,
        ..howdah_core::MemberRecord::default()
    };
    Command::from(UpsertMember { name: name.into(), member, at: WallTime(1) })
}

/// Gives the cluster a feature level. Until then, only the commands that lead to one are proposed.
fn register(members: &[Member]) {
    members[0].propose(upsert(&members[0].name, members[0].status().node_id));
}

#[test]
fn a_leader_is_elected_although_each_vote_takes_longer_than_the_election_timeout() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24695, 3);
    for member in &mut members {
        member.vote_delay = Duration::from_secs(2);
    }
    start_all(&mut members);
    wait_for_group(&members, 3);
    let lost = leader(&members);
    members[lost].kill();
    wait_for_group(&members, 3);
}

#[test]
fn one_group_is_founded_in_every_start_order() {
    let mut rng = StdRng::seed_from_u64(1);
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    for (round, order) in orders.into_iter().enumerate() {
        let root = tempfile::tempdir().unwrap();
        let mut members = members(root.path(), 24600, 3);
        for at in order {
            members[at].start();
            std::thread::sleep(Duration::from_millis(rng.random_range(0..400)));
        }
        let all = wait_for_group(&members, 3);
        assert_eq!(all.len(), 3, "order {round}");
        assert!(all.iter().all(|status| status.cluster_id == all[0].cluster_id));
    }
}

#[test]
fn one_group_is_founded_even_if_members_are_killed() {
    let (root, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(1));
    for round in 0..4 {
        let dir = root.path().join(round.to_string());
        let mut members = members(&dir, 24605, 3);
        start_all(&mut members);
        for _ in 0..4 {
            std::thread::sleep(Duration::from_millis(rng.random_range(0..250)));
            let at = rng.random_range(0..3);
            members[at].kill();
            members[at].start();
        }
        wait_for_group(&members, 3);
    }
}

#[test]
fn a_restart_of_all_members_preserves_group_ids_and_state() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24610, 3);
    start_all(&mut members);
    let before = wait_for_group(&members, 3);
    let proposed = members[0].propose(upsert("n1", before[0].node_id));
    assert_eq!(proposed.outcome, Outcome::Applied);
    members.iter_mut().for_each(Member::kill);
    start_all(&mut members);
    let after = wait_for_group(&members, 3);
    for (before, after) in before.iter().zip(&after) {
        assert_eq!((before.node_id, before.cluster_id), (after.node_id, after.cluster_id));
    }
    for member in &members {
        wait_for("the applied command", || {
            let applied = member.node().applied();
            let applied = applied.borrow();
            let known = applied.state.members.get(&"n1".into())?.node_id;
            (known == before[0].node_id && applied.index >= proposed.index).then_some(())
        });
    }
}

#[test]
fn leadership_can_be_transferred_and_a_closed_store_can_be_opened_again() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24615, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    let first = leader(&members);
    let running = members[first].running.as_ref().unwrap();
    running.runtime.block_on(running.node.transfer_leadership());
    wait_for("another leader", || {
        members.iter().position(|member| member.status().is_leader).filter(|at| *at != first)
    });
    wait_for_group(&members, 3);
    let id = members[first].status().node_id;
    let running = members[first].running.as_ref().unwrap();
    running.runtime.block_on(running.node.shutdown()).unwrap();
    assert_eq!(*running.node.fatal().borrow(), None, "a clean shutdown was reported as a failure");
    members[first].kill();
    members[first].start();
    wait_for_group(&members, 3);
    assert_eq!(members[first].status().node_id, id);
}

/// In a new group, kills the follower with the higher id, and then stops the leader. Returns the remaining member, or `None`
/// if the leader has changed before, or if the transfer has reached its time limit. A stall of the machine can cause both.
fn stop_follower_and_leader(root: &Path) -> Option<Member> {
    let mut members = members(root, 24675, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    let first = leader(&members);
    let mut others = [(first + 1) % 3, (first + 2) % 3];
    others.sort_by_key(|index| members[*index].status().node_id);
    members[others[1]].kill();
    let status = wait_for("one silent voter", || {
        Some(members[first].status()).filter(|status| status.reached == 2 || !status.is_leader)
    });
    let running = members[first].running.as_ref().filter(|_| status.is_leader)?;
    let began = Instant::now();
    running.runtime.block_on(running.node.transfer_leadership());
    if began.elapsed() >= Duration::from_secs(1) {
        return None;
    }
    members[first].kill();
    Some(members.swap_remove(others[0]))
}

#[test]
fn a_leader_that_stops_hands_over_to_the_only_other_running_voter() {
    let roots = [(); 5].map(|()| tempfile::tempdir().unwrap());
    let last = roots.iter().find_map(|root| stop_follower_and_leader(root.path()));
    let last = last.expect("no transfer has ended within its time limit");
    wait_for("the new leader", || last.status().is_leader.then_some(()));
}

#[test]
fn a_killed_leader_is_replaced_and_followers_forward_commands() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24620, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    register(&members);
    let first = leader(&members);
    let follower = (first + 1) % 3;
    let proposed = members[follower].propose(renewal(1));
    members[first].kill();
    let second = wait_for("another leader", || {
        members.iter().position(|m| m.running.is_some() && m.status().is_leader)
    });
    assert_ne!(first, second);
    let third = 3 - first - second;
    let next = members[third].propose(renewal(2));
    assert!(next.index > proposed.index);
    assert!(matches!(next.outcome, Outcome::Rejected(_)), "there is no lease to renew");
    members[first].start();
    wait_for_group(&members, 3);
    wait_for("the applied command on the previous leader", || {
        (members[first].node().applied().borrow().index >= next.index).then_some(())
    });
}

/// Lets the leader append a command while the others are down, and lets them elect another one while it is suspended.
/// Returns the result, or `None` if the leader had noticed the lost quorum before it could append the command.
fn propose_at_a_replaced_leader(
    members: &mut Vec<Member>,
) -> Option<Result<Proposed, ProposeError>> {
    wait_for_group(members, 3);
    let old = members.remove(leader(members));
    members.iter_mut().for_each(Member::kill);
    let (node, last_log) = (old.node().clone(), old.status().last_log);
    let runtime = &old.running.as_ref().unwrap().runtime;
    let proposal = runtime.spawn(async move { node.propose(renewal(1), TIMEOUT).await });
    wait_for("the end of the quorum", || (!old.status().quorum).then_some(()));
    let is_appended = old.status().last_log > last_log;
    let other = old.suspend(|| {
        start_all(members);
        members[0].propose(renewal(2))
    });
    let result = runtime.block_on(proposal).unwrap();
    assert!(result.iter().all(|proposed| proposed.index > other.index));
    members.push(old);
    is_appended.then_some(result)
}

#[test]
fn a_command_that_the_next_leader_discards_is_sent_again() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24690, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    register(&members);
    // On a busy machine, the second attempt can meet a further election or a connection that has timed out.
    wait_for("an applied command", || {
        let result = propose_at_a_replaced_leader(&mut members)?;
        result.inspect_err(|why| assert!(!why.to_string().contains("discarded"), "{why}")).ok()
    });
}

#[test]
fn without_a_quorum_no_command_is_applied() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24625, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    register(&members);
    let last = leader(&members);
    for at in (0..3).filter(|at| *at != last) {
        members[at].kill();
    }
    wait_for("the leader to notice the lost quorum", || {
        (!members[last].status().quorum).then_some(())
    });
    let running = members[last].running.as_ref().unwrap();
    let proposed = running.node.propose(renewal(1), Duration::from_secs(1));
    let error = running.runtime.block_on(proposed).unwrap_err();
    assert!(matches!(error, ProposeError::NotReady(_) | ProposeError::Unknown(_)), "{error}");
}

#[test]
fn a_member_with_an_empty_directory_returns_as_a_new_node() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24630, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    let previous = ids(&members);
    members[2].kill();
    members[2].wipe();
    members[2].start();
    let new = members[2].status().node_id;
    assert_ne!(new, previous[2]);
    let all = wait_for("the new node to replace the previous one", || {
        let all = wait_for_group(&members, 3);
        let voters: Vec<NodeId> = all[0].voters.iter().map(|node| node.node_id).collect();
        (voters.contains(&new) && !voters.contains(&previous[2])).then_some(all)
    });
    assert_eq!(all[2].cluster_id, all[0].cluster_id);
    let applied = members[0].node().applied();
    assert!(applied.borrow().state.tombstones.contains(&previous[2]));
}

fn copy_store(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for item in std::fs::read_dir(from).unwrap() {
        let item = item.unwrap();
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy_store(&item.path(), &target);
        } else {
            std::fs::copy(item.path(), target).unwrap();
        }
    }
}

#[test]
fn a_node_whose_store_is_replaced_by_an_old_copy_is_removed() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24680, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    register(&members);
    let first = leader(&members);
    let follower = (first + 1) % 3;
    let node_id = members[follower].status().node_id;
    let older = root.path().join("older");
    members[follower].kill();
    copy_store(&members[follower].dir, &older);
    members[follower].start();
    wait_for_group(&members, 3);
    for at in 0..20 {
        members[first].propose(renewal(at));
    }
    wait_for_group(&members, 3);
    let last = members[first].node().applied().borrow().index;
    wait_for("all entries on the follower", || {
        (members[follower].node().applied().borrow().index >= last).then_some(())
    });
    members[follower].kill();
    members[follower].wipe();
    copy_store(&older, &members[follower].dir);
    members[follower].start();
    wait_for("the member to learn of its removal", || {
        (*members[follower].node().fatal().borrow() == Some(Fatal::Superseded)).then_some(())
    });
    // The other members continue, with the same leader.
    assert_eq!(*members[first].node().fatal().borrow(), None);
    assert_eq!(leader(&members), first);
    wait_for("the removal of the voter", || {
        let status = members[first].status();
        (status.voters.iter().all(|node| node.node_id != node_id) && status.quorum).then_some(())
    });
    // After a restart, the member joins again as a new node.
    members[follower].kill();
    members[follower].start();
    let all = wait_for_group(&members, 3);
    assert_ne!(all[follower].node_id, node_id);
}

#[test]
fn a_removed_node_learns_of_its_removal_again_after_a_restart() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24635, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    let gone = (leader(&members) + 1) % 3;
    let node_id = members[gone].status().node_id;
    // Another node has replaced it.
    members[(gone + 1) % 3].propose(upsert(&members[gone].name, NodeId(42)));
    members[(gone + 1) % 3].propose(Command::from(RetireNode { node_id }));
    wait_for("the member to learn of its removal", || {
        matches!(&*members[gone].node().fatal().borrow(), Some(Fatal::Removed(_))).then_some(())
    });
    members[gone].kill();
    wait_for_group(&members, 1);
    // It remains removed if it is restarted with the same store.
    members[gone].start();
    wait_for("the member to learn of its removal again", || {
        matches!(&*members[gone].node().fatal().borrow(), Some(Fatal::Removed(_))).then_some(())
    });
}

#[test]
fn a_raft_leader_and_one_follower_are_no_majority_of_five() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24685, 5);
    start_all(&mut members);
    wait_for_group(&members, 5);
    let first = leader(&members);
    for member in &members {
        let (node_id, control_address) = (member.status().node_id, member.address.clone());
        let record = howdah_core::MemberRecord {
            node_id,
            control_address,
            feature_level: howdah_core::level::PREVIOUS_LEVEL,
            ..Default::default()
        };
        let (name, at) = (member.name.as_str().into(), WallTime(1));
        members[first].propose(Command::from(UpsertMember { name, member: record, at }));
    }
    (2..5).for_each(|nth| members[(first + nth) % 5].kill());
    let running = members[(first + 1) % 5].running.as_ref().unwrap();
    wait_for("a survey without a quorum", || {
        let survey = running.runtime.block_on(running.node.survey()).unwrap();
        (survey.copies.len() == 2 && survey.copies.values().all(|it| !it.has_quorum)).then_some(())
    });
}

#[test]
fn a_member_with_a_large_lag_receives_a_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24640, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    let late = (leader(&members) + 1) % 3;
    let other = (late + 1) % 3;
    members[late].kill();
    members[other].propose(upsert("mark", NodeId(42)));
    let at = leader(&members);
    let running = members[at].running.as_ref().unwrap();
    let mut last = 0;
    for chunk in 0..70u64 {
        let many = (0..100).map(|at| running.node.propose(renewal(chunk * 100 + at), TIMEOUT));
        for proposed in running.runtime.block_on(futures::future::join_all(many)) {
            last = last.max(proposed.unwrap().index);
        }
    }
    let snapshots = |member: &Member| {
        let names = std::fs::read_dir(&member.dir).unwrap();
        names
            .filter(|n| n.as_ref().unwrap().file_name().to_string_lossy().starts_with("snap-"))
            .count()
    };
    wait_for("a snapshot on the leader", || (snapshots(&members[at]) > 0).then_some(()));
    assert_eq!(snapshots(&members[late]), 0);
    members[late].start();
    wait_for("the last entry on the late member", || {
        let applied = members[late].node().applied();
        let applied = applied.borrow();
        (applied.index >= last && applied.state.members.contains_key(&"mark".into())).then_some(())
    });
    assert!(snapshots(&members[late]) > 0, "the member has caught up without a snapshot");
    wait_for_group(&members, 3);
}

fn join(member: &Member, request: JoinRequest) -> JoinResponse {
    let running = member.running.as_ref().unwrap();
    running.runtime.block_on(async {
        let mut client = RaftClient::connect(format!("http://{}", member.address)).await.unwrap();
        client.join(request).await.unwrap().into_inner()
    })
}

fn refusal(answer: &JoinResponse) -> JoinRefusal {
    serde_json::from_slice(&answer.refusal).unwrap()
}

#[test]
fn messages_and_requests_of_foreign_or_duplicate_members_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24645, 2);
    start_all(&mut members);
    let all = wait_for_group(&members, 1);
    let at = leader(&members);
    let duplicate = JoinRequest {
        previous_node_id: 0,
        scope: "demo".into(),
        member: members[1 - at].name.clone(),
        node_id: 4711,
        address: "127.0.0.1:24649".into(),
    };
    let answer = join(&members[at], duplicate.clone());
    assert!(!answer.accepted && matches!(refusal(&answer), JoinRefusal::NameInUse { .. }));
    let answer = join(&members[at], JoinRequest { scope: "other".into(), ..duplicate.clone() });
    assert!(!answer.accepted && matches!(refusal(&answer), JoinRefusal::OtherCluster { .. }));
    let answer = join(&members[1 - at], duplicate);
    assert!(!answer.accepted && answer.leader_address == members[at].address);

    let running = members[at].running.as_ref().unwrap();
    let (ours, me) = (all[at].cluster_id.unwrap().0, all[at].node_id.0);
    let rejected = |cluster_id: u64, target: u64| {
        running.runtime.block_on(async {
            let address = format!("http://{}", members[at].address);
            let mut client = RaftClient::connect(address).await.unwrap();
            let envelope =
                Envelope { cluster_id, sender: 5, target, payload: vec![9], encoding: 1 };
            client.vote(envelope).await.unwrap_err()
        })
    };
    assert!(rejected(ours + 1, me).message().contains("belongs to group"));
    assert!(rejected(ours, me + 1).message().contains("this is node"));
    assert!(rejected(ours, me).message().contains("cannot be decoded"));
    wait_for_group(&members, 1);
}

#[test]
fn a_member_does_not_join_another_cluster() {
    let root = tempfile::tempdir().unwrap();
    let mut ours = members(root.path(), 24650, 2);
    start_all(&mut ours);
    wait_for_group(&ours, 1);
    let mut others = members(&root.path().join("other"), 24652, 1);
    others[0].scope = "other".to_owned();
    others[0].start();
    let other = wait_for_group(&others, 1);
    // A member of the other cluster with a wrong partner address must join only its own cluster.
    let mut misconfigured = members(&root.path().join("misconfigured"), 24653, 1);
    misconfigured[0].scope = "other".to_owned();
    misconfigured[0].name = "n9".to_owned();
    misconfigured[0].partners = vec![ours[0].address.clone(), others[0].address.clone()];
    misconfigured[0].start();
    wait_for("the member to join its own cluster", || {
        (misconfigured[0].status().cluster_id == other[0].cluster_id).then_some(())
    });
    assert_eq!(wait_for_group(&ours, 1)[0].learners.len(), 1);
}

#[test]
fn a_single_node_founds_a_group_and_rejects_large_commands() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24655, 1);
    start_all(&mut members);
    let all = wait_for_group(&members, 1);
    assert!(all[0].is_leader && all[0].reached == 1);
    let running = members[0].running.as_ref().unwrap();
    let large = upsert(&"x".repeat(70_000), NodeId(1));
    let proposed = running.node.propose(large, TIMEOUT);
    let error = running.runtime.block_on(proposed).unwrap_err();
    assert!(matches!(&error, ProposeError::Refused(why) if why.contains("the limit")), "{error}");

    // The only member has the previous level, so a command of this version is not proposed.
    register(&members);
    let newer = Command::from(howdah_core::cluster::command::RaiseLevel {
        level: howdah_core::FEATURE_LEVEL,
    });
    let error = running.runtime.block_on(running.node.propose(newer, TIMEOUT)).unwrap_err();
    assert_eq!(
        error,
        ProposeError::MembersTooOld(MembersTooOld { required: howdah_core::FEATURE_LEVEL })
    );
}

#[test]
fn a_clone_does_not_displace_the_running_original() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24670, 4);
    let mut clone = members.pop().unwrap();
    members.iter_mut().for_each(|member| member.partners.retain(|it| *it != clone.address));
    start_all(&mut members);
    wait_for_group(&members, 3);
    // The clone of a Raft leader would continue its term.
    let first = leader(&members);
    members[first].kill();
    let copied =
        std::process::Command::new("cp").arg("-a").args([&members[first].dir, &clone.dir]).status();
    assert!(copied.unwrap().success());
    members[first].start();
    let before = wait_for_group(&members, 3);

    (clone.name, clone.partners) = (members[first].name.clone(), Vec::new());
    clone.start();
    let why = wait_for("the end of the clone", || clone.node().fatal().borrow().clone());
    assert!(matches!(why, Fatal::NameInUse(JoinRefusal::IsClone { .. })), "{why}");
    assert_eq!(wait_for_group(&members, 3)[0].voters, before[0].voters);
    assert!(members.iter().all(|member| member.node().fatal().borrow().is_none()));
}

#[test]
fn a_member_can_move_to_another_address() {
    let root = tempfile::tempdir().unwrap();
    let mut members = members(root.path(), 24660, 3);
    start_all(&mut members);
    wait_for_group(&members, 3);
    members[2].kill();
    members[2].address = "127.0.0.1:24664".to_owned();
    members[2].start();
    wait_for("the new address in the membership", || {
        let all = wait_for_group(&members, 3);
        all[0].voters.iter().any(|node| node.address == members[2].address).then_some(())
    });
}
