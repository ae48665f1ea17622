//! The simulated Raft group of the runs in which members come and go. Its leader follows `core::voters`.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::cluster::command::{RetireNode, UpsertMember, UpsertWitness};
use howdah_core::cluster::plans::voters::{self, Contact, VoterStep};
use howdah_core::{BootInstant, Command, MemberName, NodeId, WallTime};

use super::machine::host::Disk;
use super::{STEP, Sim};

/// The name of the only witness. It has no `Machine`, because it only votes.
pub(super) const WITNESS: &str = "w";

#[derive(Clone, Debug)]
struct Node {
    member: MemberName,
    responds: bool,
    /// When `responds` last changed.
    since: BootInstant,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Group {
    /// The node whose store is on each host.
    pub hosts: BTreeMap<MemberName, NodeId>,
    nodes: BTreeMap<NodeId, Node>,
    pub voters: BTreeSet<NodeId>,
    /// During a change of the voters, an entry needs a majority of these, too.
    pub next_voters: Option<BTreeSet<NodeId>>,
    leader: NodeId,
    /// Nodes of an earlier group.
    pub superseded: BTreeSet<NodeId>,
    pub witness_down_until: BootInstant,
    pub witness_is_apart: bool,
    last_id: u64,
}

impl Group {
    /// The host begins with an empty store.
    pub fn new_node(&mut self, name: &MemberName) -> NodeId {
        self.last_id += 1;
        self.hosts.insert(name.clone(), NodeId(self.last_id));
        NodeId(self.last_id)
    }

    /// Begins a group whose only node is a new one on this host.
    pub fn found(&mut self, founder: &MemberName, now: BootInstant) {
        self.superseded.extend(self.hosts.values());
        let (id, member) = (self.new_node(founder), founder.clone());
        self.nodes = BTreeMap::from([(id, Node { member, responds: false, since: now })]);
        (self.voters, self.next_voters) = (BTreeSet::from([id]), None);
    }

    /// Whether each host has a node of this group, and the voters do not change.
    pub fn is_settled(&self) -> bool {
        self.next_voters.is_none()
            && self.hosts.len() == self.nodes.len()
            && self.hosts.values().all(|id| self.nodes.contains_key(id))
    }
}

impl Sim {
    /// From now on, only the voters count for a majority.
    pub(super) fn simulate_group(&mut self) {
        let mut group = Group::default();
        for (name, member) in &self.state.members {
            let node = Node { member: name.clone(), responds: true, since: self.now };
            group.hosts.insert(name.clone(), member.node_id);
            group.nodes.insert(member.node_id, node);
            group.voters.insert(member.node_id);
            group.last_id = group.last_id.max(member.node_id.0);
        }
        self.group.get_or_insert(group);
    }

    /// The node that runs on this host; `None` after its removal.
    pub(super) fn node_of(&self, name: &MemberName) -> Option<NodeId> {
        match &self.group {
            Some(group) => group.hosts.get(name).copied(),
            None => self.state.members.get(name).map(|member| member.node_id),
        }
    }

    pub(super) fn running_witness(&self) -> Option<(MemberName, NodeId)> {
        let (group, name) = (self.group.as_ref()?, MemberName::from(WITNESS));
        let id = *group.hosts.get(&name).filter(|_| self.is_up(group, &name))?;
        Some((name, id))
    }

    fn is_up(&self, group: &Group, name: &MemberName) -> bool {
        let as_witness = || self.now >= group.witness_down_until && !group.witness_is_apart;
        self.machines.get(name).map_or_else(as_witness, |machine| machine.is_up(self.now))
    }

    fn responds(&self, group: &Group, id: NodeId) -> bool {
        let host = group.hosts.iter().find(|(_, node)| **node == id);
        host.is_some_and(|(name, _)| self.is_up(group, name))
    }

    /// Whether entries can be committed.
    pub(super) fn has_majority(&self) -> bool {
        let Some(group) = &self.group else {
            let up = self.machines.values().filter(|machine| machine.connected(self.now)).count();
            return up * 2 > self.machines.len();
        };
        [&group.voters].into_iter().chain(&group.next_voters).all(|voters| {
            voters.iter().filter(|id| self.responds(group, **id)).count() * 2 > voters.len()
        })
    }

    /// Lets nodes join and leave, and the Raft leader make a step.
    pub(super) fn run_group(&mut self) {
        let Some(mut group) = self.group.clone() else { return };
        let (now, has_majority) = (self.now, self.has_majority());
        for id in group.nodes.keys().copied().collect::<Vec<_>>() {
            let responds = self.responds(&group, id);
            if let Some(node) = group.nodes.get_mut(&id).filter(|it| it.responds != responds) {
                (node.responds, node.since) = (responds, now);
            }
        }
        if has_majority && self.chance.once_in(4) {
            for (name, id) in group.hosts.clone() {
                if self.is_up(&group, &name) && self.chance.once_in(2) {
                    self.connect(&mut group, &name, id);
                }
            }
            self.lead(&mut group);
        }
        for (name, machine) in &mut self.machines {
            let node = group.hosts.get(name);
            machine.is_outside = !node.is_some_and(|id| group.nodes.contains_key(id));
        }
        self.group = Some(group);
    }

    /// What happens when the node `id` is in contact with the Raft leader.
    fn connect(&mut self, group: &mut Group, name: &MemberName, id: NodeId) {
        let recorded = self.state.any_member(name).map(|member| member.node_id);
        let previous = group.nodes.iter().find(|(_, node)| node.member == *name);
        match previous.map(|(previous, _)| *previous) {
            Some(previous) if previous == id => {
                if recorded != Some(id) && !self.state.tombstones.contains(&id) {
                    self.record_node(name, id);
                }
            }
            Some(node_id) if !self.state.tombstones.contains(&node_id) => {
                self.commit(Command::from(RetireNode { node_id }));
            }
            Some(_) => {}
            None if self.state.membership.removed.contains(name) => {
                self.leave_stray(name);
                group.hosts.remove(name);
                self.end_node(name);
                if let Some(machine) = self.machines.get_mut(name) {
                    (machine.disk, machine.image) = (Disk::default(), None);
                }
                self.note_situation(name, "it was removed");
            }
            None if group.superseded.contains(&id) || self.state.tombstones.contains(&id) => {
                group.new_node(name);
                self.end_node(name);
                self.note_situation(name, "it has found the new group");
            }
            None => {
                let node = Node { member: name.clone(), responds: true, since: self.now };
                group.nodes.insert(id, node);
            }
        }
    }

    /// The agent kills PostgreSQL and ends.
    pub(super) fn end_node(&mut self, name: &MemberName) {
        let back = self.now + STEP * 4;
        if let Some(machine) = self.machines.get_mut(name) {
            machine.crash(back);
            machine.applied = 0;
        }
    }

    fn record_node(&mut self, name: &MemberName, node_id: NodeId) {
        let (name, at, feature_level) = (name.clone(), WallTime(0), self.installed_level(name));
        let tags = self.sites.tags_of(&name);
        let member =
            howdah_core::MemberRecord { node_id, feature_level, tags, ..Default::default() };
        self.commit(if name.as_str() == WITNESS {
            Command::from(UpsertWitness { name, member, at })
        } else {
            Command::from(UpsertMember { name, member, at })
        });
    }

    fn lead(&mut self, group: &mut Group) {
        if let Some(voters) = group.next_voters.take() {
            group.voters = voters;
            return;
        }
        let may_lead = |id: &NodeId| group.voters.contains(id) && self.responds(group, *id);
        let leader = [&group.leader].into_iter().chain(&group.voters).find(|id| may_lead(id));
        let Some(leader) = leader.copied() else { return };
        group.leader = leader;
        let nodes = group.nodes.iter().map(|(id, node)| {
            let time = self.now.since(node.since);
            let contact =
                if node.responds { Contact::Responds(time) } else { Contact::Silent(time) };
            let (member, votes) = (node.member.clone(), group.voters.contains(id));
            voters::Node { id: *id, member, votes, contact, has_log: node.responds }
        });
        match voters::next_step(&self.state, &nodes.collect::<Vec<_>>(), leader) {
            Some(VoterStep::SetVoters(voters)) => group.next_voters = Some(voters),
            Some(VoterStep::HandOver(successor)) => group.leader = successor,
            Some(VoterStep::DropNode(id)) => _ = group.nodes.remove(&id),
            Some(VoterStep::Propose(command)) => self.commit(*command),
            None => {}
        }
    }

    fn has_right_voters(&self, group: &Group) -> bool {
        let voters = group.voters.iter().filter_map(|id| Some(&group.nodes.get(id)?.member));
        let expected = self.expected_voters(&voters.collect::<Vec<_>>());
        let count = group.voters.len();
        expected.map_or(count == voters::voters_for(group.nodes.len()), |it| it && count % 2 == 1)
    }

    /// Whether no change of the membership is pending.
    pub(super) fn has_settled_group(&self) -> bool {
        self.group.as_ref().is_none_or(|group| {
            let is_recorded = |(name, id): (&MemberName, &NodeId)| {
                self.state.any_member(name).is_some_and(|member| member.node_id == *id)
            };
            group.is_settled()
                && group.hosts.iter().all(is_recorded)
                && self.has_right_voters(group)
                && self.state.membership.leaving.is_empty()
        })
    }
}
