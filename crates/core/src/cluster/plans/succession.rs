//! What a node does when it meets a node of another Raft group of its cluster (rule S13).
//!
//! `howdah recover` and `howdah adopt` found a successor, on the operator's word that the old group has ended. A node
//! joins the successor only if nothing contradicts that word, because its data may then be rewound.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::recovery::{Founder, LastEntry};
use crate::ids::{ClusterId, MemberName, NodeId, WallTime};
use crate::safety_rules::safety_rules;

/// A group learns within this time that an operator has decided against it, unless it is out of reach.
const NOTICE: Duration = Duration::from_secs(60);

/// The control address of each member.
pub type Addresses = BTreeMap<MemberName, String>;

/// The place of a Raft group among those of its cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Succession {
    pub first: ClusterId,
    /// When an operator declared the end of the predecessor; zero for the first group.
    pub at: WallTime,
    pub group: ClusterId,
    /// Those of this group and its ancestors, oldest first. Version 0.3.0 records none.
    pub founders: Vec<Founder>,
    /// See [`ClusterState::overruled`].
    pub overruled: BTreeMap<ClusterId, WallTime>,
    /// The group has no data yet, so it has accepted no write.
    pub awaits_data: bool,
}

impl Succession {
    /// Whether this group replaces `other`: because an operator has chosen it, or else because it is the later one.
    pub fn supersedes(&self, other: &Self) -> bool {
        let order = |succession: &Self| {
            (
                succession.at,
                succession.founders.last().map(|founder| founder.last_entry),
                succession.group,
            )
        };
        match (self.overruled.get(&other.group), other.overruled.get(&self.group)) {
            (None, None) => self.first == other.first && order(self) > order(other),
            // An operator has chosen between the two groups. If each was chosen once, the later choice counts.
            (own, theirs) => own > theirs,
        }
    }
}

/// What a node says about its own group in each greeting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// `None` if the node has applied no state.
    pub group: Option<Succession>,
    /// Those of its state. Without a state, those that the machine remembers.
    pub members: Addresses,
    pub last_renewal: Option<WallTime>,
    /// See [`Reaction::Reject`].
    pub rejects: Option<ClusterId>,
    /// See [`Reaction::Stop`].
    pub is_stopped: bool,
}

/// The contents of a greeting, or of its answer.
#[derive(Clone, Debug, Default)]
pub struct Greeting {
    pub member: MemberName,
    /// The newest group of the cluster that the other node knows.
    pub newest: Option<Succession>,
    pub standing: Standing,
}

/// Another group of this cluster with writes that this group lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rival {
    pub group: Succession,
    /// One of its members.
    pub member: MemberName,
    /// `None` if it is not known.
    pub last_renewal: Option<WallTime>,
    /// It has removed or replaced the machine on which this group was founded, so there is no choice.
    pub has_dismissed_us: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reaction {
    /// The node ends, and a new one joins this group.
    Join(Succession),
    /// The node founds a group for other data, as `howdah adopt` has requested at this time, because its log is newer
    /// than the one that was used.
    AdoptAgain(WallTime),
    /// The node stays in its group. With `must_stop`, it tells the nodes of the other group to stop.
    Reject { group: ClusterId, must_stop: bool },
    /// The member stops serving clients and takes no further part in its group, until an operator has chosen one of the two.
    Stop(Rival),
    /// The other group has stopped, and waits for that choice.
    Report(Rival),
}

/// What a node knows of itself, apart from its state.
#[derive(Clone, Copy, Debug)]
pub struct Own<'a> {
    pub member: &'a MemberName,
    pub last_entry: LastEntry,
}

impl ClusterState {
    pub fn succession(&self) -> Succession {
        let group = self.cluster_id;
        let recovery = self.recovery.as_ref();
        Succession {
            first: recovery.map_or(group, |recovery| recovery.first),
            at: recovery.map_or(WallTime(0), |recovery| recovery.at),
            group,
            founders: recovery.map(|recovery| recovery.founders.clone()).unwrap_or_default(),
            overruled: self.overruled.clone(),
            awaits_data: self.system_identifier().is_none(),
        }
    }

    pub fn addresses(&self) -> Addresses {
        self.all_members()
            .map(|(name, member)| (name.clone(), member.control_address.clone()))
            .collect()
    }

    /// Whether another machine has taken the place of the one that was this node of `member`.
    pub fn has_replaced(&self, member: &MemberName, node: NodeId) -> bool {
        self.any_member(member).is_some() && self.has_dismissed(member, node)
    }

    /// Whether this node of `member` was replaced or removed. A recovery retires all nodes, but dismisses none.
    fn has_dismissed(&self, member: &MemberName, node: NodeId) -> bool {
        let is_recorded = self.any_member(member).is_some_and(|member| member.node_id == node);
        self.tombstones.contains(&node) && !is_recorded && safety_rules().dismissed
    }

    /// What a node with this state does after a greeting; `None` if nothing follows from it.
    pub fn react(&self, own: Own<'_>, greeting: &Greeting) -> Option<Reaction> {
        let ours = self.succession();
        let theirs =
            greeting.standing.group.as_ref().filter(|succession| succession.group != ours.group);
        let successor =
            greeting.newest.iter().chain(theirs).find(|succession| succession.supersedes(&ours));
        if let Some(successor) = successor {
            return Some(self.meet_successor(own, successor, greeting));
        }
        // The sender knows no successor of this group. Its own group can be this one, a predecessor, or a rival (rule S13).
        let theirs = theirs?;
        let standing = &greeting.standing;
        let has_dismissed_us = standing.rejects == Some(ours.group);
        let rival = Rival { has_dismissed_us, ..rival(theirs, &greeting.member, greeting) };
        let is_usurper =
            self.is_usurper(own, greeting) && !ours.overruled.contains_key(&theirs.group);
        // This group should not have been founded: the other one rejects it, or still runs and counts on this member.
        if has_dismissed_us || is_usurper {
            // A group that has no data yet loses nothing by giving way.
            return Some(if ours.awaits_data {
                Reaction::Join(theirs.clone())
            } else {
                Reaction::Stop(rival)
            });
        }
        standing.is_stopped.then_some(Reaction::Report(rival))
    }

    /// A node follows a successor only if nothing contradicts the operator who has founded it (rule S13).
    fn meet_successor(&self, own: Own<'_>, theirs: &Succession, greeting: &Greeting) -> Reaction {
        let has_outlived = self.has_outlived(own, theirs) && safety_rules().outlived;
        let is_dismissed =
            self.has_dismissed_founder(theirs, greeting, has_outlived) && safety_rules().dismissed;
        let founder = theirs.founders.last();

        // The successor was founded by mistake: on a machine that this group had removed, or without data while this group
        // was working.
        if is_dismissed || has_outlived && theirs.awaits_data {
            return Reaction::Reject {
                group: theirs.group,
                must_stop: has_outlived || theirs.awaits_data,
            };
        }

        // Both groups have continued, so only an operator can choose.
        if has_outlived {
            let greeter_is_in_it = greeting.standing.group.as_ref() == Some(theirs);
            let member = match founder {
                Some(founder) if !greeter_is_in_it => &founder.member,
                _ => &greeting.member,
            };
            return Reaction::Stop(rival(theirs, member, greeting));
        }

        // `howdah adopt` has run on a member with an older log than this one.
        let has_newer_log = founder.is_some_and(|founder| {
            founder.predecessor == self.cluster_id && founder.last_entry < own.last_entry
        });
        if theirs.awaits_data && has_newer_log && !self.is_witness(own.member) {
            return Reaction::AdoptAgain(theirs.at);
        }
        Reaction::Join(theirs.clone())
    }

    /// The founders of the other group and its ancestors that are not among those of this group, oldest first.
    fn other_founders<'a>(&'a self, theirs: &'a Succession) -> impl Iterator<Item = &'a Founder> {
        let ours = self.recovery.as_ref().map_or(&[][..], |recovery| &recovery.founders);
        theirs.founders.iter().filter(|founder| !ours.contains(founder))
    }

    /// Whether this group may have accepted writes after an operator had declared its end. Later recoveries of the other
    /// side say nothing about this one.
    fn has_outlived(&self, own: Own<'_>, theirs: &Succession) -> bool {
        // An operator has chosen the other group over this one. This group needs some time to learn that, so only a renewal
        // after that time contradicts the choice.
        if let Some(chosen_at) = theirs.overruled.get(&self.cluster_id) {
            return self.last_renewal > Some(*chosen_at + NOTICE);
        }
        let first = self.other_founders(theirs).next();
        // A leader in maintenance mode can write without a renewal. That contradicts the operator unless the mode was known
        // when the other group was founded (rule S13).
        let has_no_deadline =
            self.held().is_some_and(|record| record.paused && record.holder == *own.member);
        let was_overlooked = first.is_some_and(|founder| !founder.knew_of_pause);
        self.last_renewal > Some(first.map_or(theirs.at, |founder| founder.at))
            || has_no_deadline && was_overlooked
    }

    /// Whether the other group was founded on a machine that this group has removed or replaced (rule S13).
    fn has_dismissed_founder(
        &self,
        theirs: &Succession,
        greeting: &Greeting,
        has_outlived: bool,
    ) -> bool {
        if theirs.founders.is_empty() {
            // Only older versions name no founder, so the founder's machine has missed the upgrade of all members.
            return has_outlived || self.membership.removed.contains(&greeting.member);
        }
        self.other_founders(theirs).any(|founder| self.has_dismissed(&founder.member, founder.node))
    }

    /// Whether this member has founded a new cluster in the place of one that still runs, and still counts on it. That
    /// happens if its machine has lost all files, and was out of reach at its next start.
    fn is_usurper(&self, own: Own<'_>, Greeting { member, standing, .. }: &Greeting) -> bool {
        let address = self.any_member(own.member).map(|member| &member.control_address);
        let is_claimed = address.is_some() && standing.members.get(own.member) == address;
        let is_unrelated = standing
            .group
            .as_ref()
            .is_some_and(|succession| succession.first != self.succession().first);
        let runs = standing.last_renewal.is_some_and(|at| Some(at + NOTICE) > self.last_renewal);
        is_claimed
            && is_unrelated
            && runs
            && !standing.is_stopped
            && self.any_member(member).is_none()
    }
}

/// Describes `group` as a rival. The renewal in the greeting applies to it only if the sender belongs to this group.
fn rival(group: &Succession, member: &MemberName, greeting: &Greeting) -> Rival {
    let is_theirs =
        greeting.standing.group.as_ref().is_some_and(|succession| succession.group == group.group);
    let last_renewal = if is_theirs { greeting.standing.last_renewal } else { None };
    Rival { group: group.clone(), member: member.clone(), last_renewal, has_dismissed_us: false }
}

/// The members that must answer, and have no group, before a node without a log may found one. Until then, the cluster
/// that its machine remembers may still exist.
pub fn awaited_before_founding(
    remembered: &Addresses,
    has_answered: impl Fn(&MemberName) -> bool,
) -> Addresses {
    let mut awaited = remembered.clone();
    awaited.retain(|name, _| !has_answered(name) && safety_rules().remembered_members);
    awaited
}

#[cfg(test)]
mod tests;
