//! Which nodes of the Raft group vote, and when a member that leaves is removed.
//!
//! The Raft leader carries out one step at a time. Each step follows from the present group and the replicated state, so
//! a new Raft leader continues the work of its predecessor.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use crate::cluster::ClusterState;
use crate::cluster::MemberRecord;
use crate::cluster::command::{Command, RecordVoters, RemoveMember, RetireNode};
use crate::ids::{MemberName, NodeId, WallTime};
use crate::options::raft::MAX_VOTERS;
use crate::safety_rules::safety_rules;

/// A voter that is silent for this long gives its vote to a learner.
pub const SILENT_LIMIT: Duration = Duration::from_secs(60);
/// A learner gets a vote when it has responded for this long, unless the group lacks one.
pub const STEADY_AFTER: Duration = Duration::from_secs(10);

/// Whether a node responds to the Raft leader, and since when this has been so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Contact {
    Responds(Duration),
    Silent(Duration),
}

/// A node of the group, as the Raft leader sees it.
#[derive(Clone, Debug)]
pub struct Node {
    pub id: NodeId,
    pub member: MemberName,
    pub votes: bool,
    pub contact: Contact,
    /// It has nearly all entries of the log.
    pub has_log: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterStep {
    /// All other nodes stay in the group without a vote.
    SetVoters(BTreeSet<NodeId>),
    /// The Raft leader is to lose its vote, so this voter takes over first.
    HandOver(NodeId),
    /// Removes a retired node that has no vote.
    DropNode(NodeId),
    Propose(Box<Command>),
}

/// The number of voters among this many nodes. An even number would tolerate no more failures than one voter less.
pub fn voters_for(nodes: usize) -> usize {
    (nodes.min(MAX_VOTERS).saturating_sub(1) & !1) + 1
}

/// The next step of the Raft leader `leader`; `None` if there is nothing to do now.
pub fn next_step(state: &ClusterState, nodes: &[Node], leader: NodeId) -> Option<VoterStep> {
    // A Raft leader of an older version would choose other voters, and each would undo the other's changes.
    if state.is_too_old() {
        return None;
    }
    let group = Group { state, nodes, leader };
    let change = group.retire_node().or_else(|| group.change_voters());
    change.or_else(|| group.drop_node()).or_else(|| group.command())
}

/// Whether the group has as many voters as it would have if all its nodes were ready to vote.
pub fn is_complete(state: &ClusterState, nodes: &[Node], leader: NodeId) -> bool {
    let group = Group { state, nodes, leader };
    let permitted: Vec<&Node> = nodes.iter().filter(|node| group.may_vote(&node.member)).collect();
    group.voters().count() >= group.size(&permitted)
}

/// Decides which node gets the next vote. The first field that differs decides, and the higher value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoteRank {
    is_healthy: bool,
    /// A single voter is the leader, so that the other member can fail without an outage.
    leads_as_single_voter: bool,
    may_lead_as_single_voter: bool,
    /// The votes are spread over the sites, and then over the zones.
    voters_at_site: Reverse<usize>,
    site_has_server: bool,
    is_not_delayed: bool,
    voters_in_zone: Reverse<usize>,
    /// The last three fields avoid needless changes of the group.
    votes: bool,
    responds: bool,
    leads_raft: bool,
}

/// The members that get the votes in this state. `facts` says whether a member votes now, and whether it responds.
pub fn forecast(
    state: &ClusterState,
    facts: impl Fn(&MemberName) -> (bool, bool),
) -> Vec<MemberName> {
    let node = |(member, record): (&MemberName, &MemberRecord)| {
        let (votes, responds) = facts(member);
        let contact = if responds {
            Contact::Responds(STEADY_AFTER)
        } else {
            Contact::Silent(Duration::ZERO)
        };
        Node { id: record.node_id, member: member.clone(), votes, contact, has_log: responds }
    };
    let group = Group {
        state,
        nodes: &state.all_members().map(node).collect::<Vec<_>>(),
        leader: NodeId::default(),
    };
    group.wanted().into_iter().map(|node| node.member.clone()).collect()
}

impl Node {
    fn responds(&self) -> bool {
        matches!(self.contact, Contact::Responds(_))
    }
}

struct Group<'a> {
    state: &'a ClusterState,
    nodes: &'a [Node],
    leader: NodeId,
}

impl<'a> Group<'a> {
    fn voters(&self) -> impl Iterator<Item = &'a Node> + Clone + use<'a> {
        self.nodes.iter().filter(|node| node.votes)
    }

    fn is_retired(&self, node: &Node) -> bool {
        self.state.tombstones.contains(&node.id)
    }

    /// Retires a node whose member was removed. The removal retires only the recorded node, and a new node of that member
    /// can have joined just before.
    fn retire_node(&self) -> Option<VoterStep> {
        let is_left = |node: &&Node| self.state.membership.removed.contains(&node.member);
        let node_id = self.nodes.iter().filter(is_left).find(|node| !self.is_retired(node))?.id;
        Some(VoterStep::Propose(Box::new(RetireNode { node_id }.into())))
    }

    /// The next step towards the wanted voters. No change begins unless a majority of the wanted voters responds.
    fn change_voters(&self) -> Option<VoterStep> {
        let wanted = self.wanted();
        let responding = wanted.iter().filter(|node| node.responds());
        let keeps_majority = responding.clone().count() * 2 > wanted.len();
        let is_possible = keeps_majority || !wanted.is_empty() && !safety_rules().voters_respond;
        let before = ids(self.voters());
        let after = ids(wanted.iter().copied());
        if before == after || !is_possible {
            return None;
        }
        if after.contains(&self.leader) {
            return Some(VoterStep::SetVoters(after));
        }
        // The Raft leader is to lose its vote, so it first hands over to a voter that stays and responds. If there is none,
        // the wanted nodes get their votes first, and the Raft leader keeps its own until then.
        Some(match responding.filter(|node| node.votes).max_by_key(|node| node.has_log) {
            Some(successor) => VoterStep::HandOver(successor.id),
            None => VoterStep::SetVoters(&after | &BTreeSet::from([self.leader])),
        })
    }

    /// Whether the member stays in the cluster, and is at a site that votes (rule T1). If only one site votes, a new node
    /// must wait until its member has a record, because its site is unknown until then.
    fn may_vote(&self, member: &MemberName) -> bool {
        let state = self.state;
        !state.is_leaving(member)
            && state.voting_site().is_none_or(|site| state.site_of(member) == Some(site))
    }

    /// The nodes that may vote, in the order of their names.
    fn candidates(&self) -> Vec<&'a Node> {
        let count = self.voters().count();
        let stays = |node: &&Node| !self.is_retired(node) && self.may_vote(&node.member);

        // A node normally gets a vote only after it has responded for a while. A group that is new, or that lacks a voter,
        // cannot wait for that.
        let is_urgent = count < 3
            || count.is_multiple_of(2)
            || self.state.system_identifier().is_none()
            || !self.voters().all(|node| stays(&node));
        let is_ready = |node: &&Node| match node.contact {
            _ if node.votes => true,
            Contact::Responds(since) => node.has_log && (is_urgent || since >= STEADY_AFTER),
            Contact::Silent(_) => false,
        };
        let mut candidates: Vec<&Node> = self.nodes.iter().filter(stays).filter(is_ready).collect();
        candidates.sort_by_key(|node| &node.member);
        candidates
    }

    /// The nodes that should vote. They are chosen one at a time, because the rank of a node depends on the sites and zones
    /// of those that were chosen before it.
    fn wanted(&self) -> Vec<&'a Node> {
        let mut candidates = self.candidates();
        let size = self.size(&candidates);
        let mut chosen = Vec::new();
        let per_site = if self.can_spread(&candidates, size) { size / 2 } else { size };
        while chosen.len() < size {
            // Even the silence of a whole site gives no other site a majority (rule T1).
            let ranked = candidates
                .iter()
                .enumerate()
                .rev()
                .filter(|(_, node)| self.at_site_of(node, &chosen) < per_site);
            let Some((best, _)) = ranked.max_by_key(|(_, node)| self.rank(node, &chosen, size))
            else {
                break;
            };
            chosen.push(candidates.remove(best));
        }
        chosen
    }

    /// The number of voters to choose among these candidates. It is normally odd. However, while the node of a member is
    /// being replaced, the other voters keep their votes, even if their number is even.
    fn size(&self, candidates: &[&Node]) -> usize {
        let members = self.state.all_members().filter(|(name, _)| self.may_vote(name)).count();
        let recorded = &self.state.membership.voters;
        let still_voting =
            candidates.iter().filter(|node| node.votes && recorded.contains(&node.member)).count();
        // Of three members, one gets a new node. The two candidates alone would have one voter, but both keep their votes.
        let kept = still_voting.min(voters_for(members));
        let size = voters_for(candidates.len()).max(kept);
        // With three sites, fewer voters are better than a majority at one of them.
        (3..=size)
            .rev()
            .filter(|size| size % 2 == 1)
            .find(|size| self.can_spread(candidates, *size))
            .unwrap_or(size)
    }

    /// Whether this many voters can be chosen so that no site has a majority of them.
    fn can_spread(&self, candidates: &[&Node], size: usize) -> bool {
        let at_site = |site| {
            candidates.iter().filter(|node| self.state.site_of(&node.member) == Some(site)).count()
        };
        self.state
            .members_by_site()
            .into_keys()
            .map(|site| at_site(site).min(size / 2))
            .sum::<usize>()
            >= size
    }

    fn at_site_of(&self, node: &Node, chosen: &[&Node]) -> usize {
        chosen
            .iter()
            .filter(|other| self.state.are_at_same_site(&other.member, &node.member))
            .count()
    }

    /// Of two candidates for the next vote, the one with the higher rank gets it.
    fn rank(&self, node: &Node, chosen: &[&Node], size: usize) -> VoteRank {
        let is_healthy = match node.contact {
            Contact::Responds(_) => true,
            // If there are fewer votes than before, those who respond keep theirs.
            Contact::Silent(since) => since < SILENT_LIMIT && size >= self.voters().count(),
        };
        let leads =
            self.state.held().is_some_and(|record| !record.evicted && record.holder == node.member);
        let tags = |node: &Node| self.state.any_member(&node.member).map(|member| &member.tags);
        let zone = |node: &Node| tags(node).and_then(|tags| tags.zone());
        let site = self.state.site_of(&node.member);
        VoteRank {
            is_healthy,
            leads_as_single_voter: size == 1 && leads,
            may_lead_as_single_voter: size == 1 && !self.state.is_witness(&node.member),
            voters_at_site: Reverse(self.at_site_of(node, chosen)),
            site_has_server: site.is_none_or(|site| self.state.servers_at(site).next().is_some()),
            is_not_delayed: !tags(node).is_some_and(|tags| tags.is_delayed()),
            voters_in_zone: Reverse(
                chosen.iter().filter(|other| zone(other) == zone(node)).count(),
            ),
            votes: node.votes,
            responds: node.responds(),
            leads_raft: node.id == self.leader,
        }
    }

    fn drop_node(&self) -> Option<VoterStep> {
        let mut retired = self.nodes.iter().filter(|node| self.is_retired(node));
        retired.find(|node| !node.votes).map(|node| VoterStep::DropNode(node.id))
    }

    /// The next command for the log: one that records the present voters, or else one that removes a leaving member that has
    /// no vote and is no longer needed (rule S11).
    fn command(&self) -> Option<VoterStep> {
        let state = self.state;
        let at = WallTime::default();
        let voters: BTreeSet<MemberName> = self.voters().map(|node| node.member.clone()).collect();
        if voters != state.membership.voters {
            return Some(VoterStep::Propose(Box::new(RecordVoters { voters, at }.into())));
        }
        let may_go = |name: &&MemberName| !voters.contains(*name) && !state.must_keep(name);
        let member = state.membership.leaving.iter().find(may_go)?.clone();
        Some(VoterStep::Propose(Box::new(RemoveMember { member, at }.into())))
    }
}

fn ids<'a>(nodes: impl Iterator<Item = &'a Node>) -> BTreeSet<NodeId> {
    nodes.map(|node| node.id).collect()
}

#[cfg(test)]
mod tests;
