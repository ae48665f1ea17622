use super::*;
use crate::cluster::{Bootstrap, LeaderRecord, LeaseState, MemberRecord};

const LONG: Duration = SILENT_LIMIT;

/// A cluster whose leader and Raft leader is `n1`.
struct Cluster {
    state: ClusterState,
    nodes: Vec<Node>,
    raft_leader: NodeId,
}

impl Cluster {
    /// The first `voters` of the members vote.
    fn new(members: u64, voters: u64) -> Self {
        let mut state =
            ClusterState { feature_level: crate::level::FEATURE_LEVEL, ..ClusterState::default() };
        state.bootstrap = Bootstrap::Done { system_identifier: 1 };
        let node = |number: u64| Node {
            id: NodeId(number),
            member: MemberName(format!("n{number}")),
            votes: number <= voters,
            contact: Contact::Responds(LONG),
            has_log: true,
        };
        let nodes: Vec<Node> = (1..=members).map(node).collect();
        for node in &nodes {
            let member = MemberRecord { node_id: node.id, ..MemberRecord::default() };
            state.members.insert(node.member.clone(), member);
            state.membership.voters.extend(node.votes.then(|| node.member.clone()));
        }
        let mut cluster = Self { state, nodes, raft_leader: NodeId(1) };
        cluster.lead("n1");
        cluster
    }

    /// Each letter is the site of a member. A capital letter stands for a witness.
    fn at_sites(sites: &str) -> Self {
        let mut cluster = Self::new(sites.len() as u64, 1);
        let state = &mut cluster.state;
        for ((name, mut member), site) in
            std::mem::take(&mut state.members).into_iter().zip(sites.chars())
        {
            member
                .tags
                .other
                .insert(crate::cluster::sites::SITE.into(), site.to_ascii_lowercase().into());
            let list = if site.is_uppercase() {
                &mut state.membership.witnesses
            } else {
                &mut state.members
            };
            list.insert(name, member);
        }
        state.sites = Some(crate::cluster::sites::Sites { active: Some("a".into()), next: None });

        cluster
    }

    fn lead(&mut self, holder: &str) {
        let (holder, state) = (holder.into(), LeaseState::Held);
        self.state.leader = Some(LeaderRecord { holder, state, ..LeaderRecord::default() });
    }

    fn set_zones(&mut self, zones: &str) {
        for (member, zone) in self.state.members.values_mut().zip(zones.chars()) {
            member.tags.other.insert("zone".into(), zone.into());
        }
    }

    /// Carries out all steps, and returns the numbers of the voters.
    fn settle(&mut self) -> Vec<u64> {
        for index in 0..20 {
            match next_step(&self.state, &self.nodes, self.raft_leader) {
                Some(VoterStep::SetVoters(voters)) => {
                    assert!(voters.contains(&self.raft_leader));
                    self.nodes.iter_mut().for_each(|node| node.votes = voters.contains(&node.id));
                }
                Some(VoterStep::HandOver(node)) => self.raft_leader = node,
                Some(VoterStep::DropNode(id)) => self.nodes.retain(|node| node.id != id),
                Some(VoterStep::Propose(command)) => drop(self.state.apply(index, *command)),
                None => {
                    return self
                        .nodes
                        .iter()
                        .filter(|node| node.votes)
                        .map(|node| node.id.0)
                        .collect();
                }
            }
        }
        panic!("the voters change without end");
    }
}

#[test]
fn the_number_of_voters_is_odd_and_at_most_five() {
    for (members, voters) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (6, 5), (9, 5)] {
        assert_eq!(Cluster::new(members, 1).settle().len(), voters, "{members} members");
        assert_eq!(Cluster::new(members, members.min(5)).settle().len(), voters);
    }
}

#[test]
fn a_group_is_complete_without_the_votes_that_its_sites_forbid() {
    for (sites, voters) in [("aaaaa", 5), ("aaabb", 3), ("abbbb", 1), ("aaabc", 3), ("aabbc", 5)] {
        let mut cluster = Cluster::at_sites(sites);
        let is_complete =
            |cluster: &Cluster| is_complete(&cluster.state, &cluster.nodes, cluster.raft_leader);
        assert_eq!(is_complete(&cluster), voters == 1, "{sites}");
        assert_eq!(cluster.settle().len(), voters, "{sites}");
        assert!(is_complete(&cluster), "{sites}");
    }
}

#[test]
fn a_witness_at_another_site_votes_only_if_two_servers_need_it() {
    for (sites, voters) in [
        ("aaB", &[1, 2, 3][..]),
        ("aBBa", &[1, 2, 4]),
        ("aaaB", &[1, 2, 3]),
        ("aBB", &[1]),
        ("aabB", &[1]),
    ] {
        assert_eq!(Cluster::at_sites(sites).settle(), voters, "{sites}");
    }
}

#[test]
fn a_silent_third_site_gives_no_other_one_a_majority() {
    let mut cluster = Cluster::at_sites("aaabbC");
    assert_eq!(cluster.settle(), [1, 2, 4, 5, 6]);
    cluster.nodes[5].contact = Contact::Silent(LONG);
    cluster.nodes[1].contact = Contact::Silent(LONG);
    assert_eq!(cluster.settle(), [1, 3, 4, 5, 6]);
}

#[test]
fn a_silent_voter_exchanges_its_vote_with_a_steady_spare() {
    let mut cluster = Cluster::new(4, 3);
    cluster.nodes[1].contact = Contact::Silent(LONG / 2);
    assert_eq!(cluster.settle(), [1, 2, 3]);
    cluster.nodes[1].contact = Contact::Silent(LONG);
    cluster.nodes[3].contact = Contact::Responds(STEADY_AFTER / 2);
    assert_eq!(cluster.settle(), [1, 2, 3]);
    cluster.nodes[3].contact = Contact::Responds(STEADY_AFTER);
    assert_eq!(cluster.settle(), [1, 3, 4]);
    cluster.nodes[1].contact = Contact::Responds(LONG);
    assert_eq!(cluster.settle(), [1, 3, 4]);
}

#[test]
fn silence_never_reduces_the_number_of_voters() {
    let mut cluster = Cluster::new(5, 5);
    cluster.nodes[3].contact = Contact::Silent(LONG * 100);
    cluster.nodes[4].contact = Contact::Silent(LONG * 100);
    assert_eq!(cluster.settle(), [1, 2, 3, 4, 5]);
}

#[test]
fn voters_are_spread_over_zones_and_delayed_standbys_come_last() {
    let mut cluster = Cluster::new(4, 3);
    cluster.set_zones("aabc");
    assert_eq!(cluster.settle(), [1, 3, 4]);
    let n4 = cluster.state.members.get_mut(&MemberName::from("n4")).unwrap();
    n4.tags = n4.tags.clone().delayed();
    assert_eq!(cluster.settle(), [1, 2, 3]);
}

#[test]
fn a_single_vote_follows_the_leader() {
    let mut cluster = Cluster::new(2, 1);
    cluster.lead("n2");
    assert_eq!((cluster.settle(), cluster.raft_leader), (vec![2], NodeId(2)));
    cluster.lead("n1");
    cluster.nodes[0].contact = Contact::Silent(Duration::ZERO);
    cluster.nodes[0].has_log = false;
    assert_eq!(cluster.settle(), [2]);
}

#[test]
fn the_others_keep_their_votes_while_a_node_is_replaced() {
    let mut cluster = Cluster::new(3, 3);
    cluster.state.tombstones.insert(NodeId(3));
    assert_eq!((cluster.settle(), cluster.nodes.len()), (vec![1, 2], 2));
}

#[test]
fn a_raft_leader_that_leaves_hands_over() {
    let mut cluster = Cluster::new(4, 3);
    cluster.lead("n2");
    cluster.state.membership.leaving.insert("n1".into());
    assert_eq!(cluster.settle(), [2, 3, 4]);
}

#[test]
#[cfg(feature = "fault-injection")]
fn no_change_leads_to_voters_without_a_reachable_majority() {
    use crate::safety_rules::{SafetyRules, with_rules};

    let voters_after_replacement = || {
        let mut cluster = Cluster::new(3, 3);
        cluster.nodes[1].contact = Contact::Silent(LONG);
        cluster.state.tombstones.insert(NodeId(3));
        cluster.settle()
    };
    assert_eq!(voters_after_replacement(), [1, 2, 3]);
    let rules = SafetyRules::all_but("voters_respond").unwrap();
    assert_eq!(with_rules(rules, voters_after_replacement), [1, 2]);
}
