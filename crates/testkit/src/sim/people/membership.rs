//! An operator who adds, removes and replaces members during the faults.

use howdah_core::cluster::command::{AdmitMember, BeginRemoval};
use howdah_core::{Command, MemberName, WallTime};

use crate::sim::Sim;
use crate::sim::group::WITNESS;

const HOSTS: [&str; 6] = ["n1", "n2", "n3", "n4", "n5", WITNESS];
const HOSTS_AT_SITES: [&str; 6] = ["n1", "n2", "n3", "d1", "d2", "d3"];

impl Sim {
    /// Lets an operator change the membership during the faults, and recover the cluster from the loss of its majority.
    #[must_use]
    pub fn with_membership(mut self) -> Self {
        self.simulate_group();
        self
    }

    /// Makes a request every five seconds on average.
    pub(crate) fn change_membership(&mut self) {
        if self.group.is_none() || self.state.leader.is_none() || !self.chance.once_in(100) {
            return;
        }
        let nth = usize::try_from(self.chance.between(0, HOSTS.len() as u64 - 1)).unwrap_or(0);
        let name = MemberName::from(if self.sites.exist() { HOSTS_AT_SITES } else { HOSTS }[nth]);
        match self.chance.between(0, 7) {
            _ if self.is_recovering() || !self.has_majority() => {}
            // A new site would have one server, which strict mode does not permit.
            _ if self.sites.are_drawn
                && self
                    .state
                    .members
                    .keys()
                    .all(|it| self.sites.of(it) != self.sites.of(&name)) => {}
            _ if self.node_of(&name).is_none() && self.sites.stay_small => {}
            _ if self.node_of(&name).is_none() => self.add(&name),
            0..=2 => self.remove_if_permitted(&name),
            3..=5 => self.replace(&name),
            _ => self.split(),
        }
    }

    pub(crate) fn add(&mut self, name: &MemberName) {
        self.commit(Command::from(AdmitMember { member: name.clone(), at: WallTime(0) }));
        if let Some(group) = &mut self.group {
            group.new_node(name);
        }
        if name.as_str() != WITNESS {
            self.machines.entry(name.clone()).or_default().is_outside = true;
            self.names = self.machines.keys().cloned().collect();
        }
        self.note_situation(name, "it is added");
    }

    /// Two servers stay at each site, so that commits can be acknowledged in strict mode.
    fn remove_if_permitted(&mut self, name: &MemberName) {
        let stays = |other: &&MemberName| {
            *other != name
                && !self.state.is_leaving(other)
                && self.state.are_at_same_site(other, name)
        };
        if self.state.members.keys().filter(stays).count() >= 2 {
            self.remove(name);
        }
    }

    pub(crate) fn remove(&mut self, name: &MemberName) {
        self.simulate_group();
        self.commit(Command::from(BeginRemoval { member: name.clone(), at: WallTime(0) }));
    }

    /// The host loses its data and its store, if the others can do without both. A witness only fails for a while.
    fn replace(&mut self, name: &MemberName) {
        let down = self.steps(10, 200);
        let has_machine = self.machines.contains_key(name);
        let is_dispensable = has_machine && self.may_lose(name) && self.has_settled_group();
        let Some(group) = &mut self.group else { return };
        let is_only_voter = group.voters.len() == 1 && group.voters.contains(&group.hosts[name]);
        if !has_machine {
            group.witness_down_until = self.now + down;
        } else if is_dispensable && !is_only_voter {
            self.leave_stray(name);
            self.group.iter_mut().for_each(|group| _ = group.new_node(name));
            self.end_node(name);
            self.replace_machine(name, down);
            self.note_situation(name, "it is replaced");
        }
    }
}
