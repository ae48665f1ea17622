//! Commands that found the Raft group, add or change a member, or retire a node.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::earlier::Earlier;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{ClusterState, EventDetail, MemberRecord, Settings};
use crate::ids::{ClusterId, MemberName, NodeId, WallTime};

/// First command of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundGroup {
    pub cluster_id: ClusterId,
    pub scope: String,
    pub settings: Settings,
}

impl Apply for FoundGroup {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self { cluster_id, scope, settings } = self;
        if state.cluster_id != ClusterId(0) {
            return Err(Rejection::AlreadyFounded);
        }
        state.cluster_id = cluster_id;
        state.scope = scope;
        state.settings = settings;
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// Removes a Raft node from the group. Its id is never used again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetireNode {
    pub node_id: NodeId,
}

impl Apply for RetireNode {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        state.tombstones.insert(self.node_id);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// An operator has chosen this group, and gives up the writes that only the other one has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overrule {
    pub group: ClusterId,
    pub at: WallTime,
}

impl Apply for Overrule {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        state.overruled.insert(self.group, self.at);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// A member joined or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpsertMember {
    pub name: MemberName,
    pub member: MemberRecord,
    pub at: WallTime,
}

impl Apply for UpsertMember {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { name, mut member, at } = self;
        check_record(state, &name, &member)?;
        if state.is_witness(&name) {
            return Err(Rejection::OtherKind(name));
        }
        if state.must_keep_site(&name, &member.tags) {
            return Err(Rejection::MustKeepSite(name));
        }
        state.note_site(&name, &member.tags);
        // The new record must not undo the tags that the beginning of the member's removal has set.
        if state.is_leaving(&name) {
            member.tags = member.tags.leaving();
        }
        let event = match state.members.get(&name) {
            Some(known) if *known == member => return Ok(()),
            Some(known) if known.node_id != member.node_id => {
                EventDetail::MemberReplaced { node_id: member.node_id }
            }
            Some(_) => EventDetail::MemberChanged,
            None => EventDetail::MemberJoined { postgres_address: member.postgres_address.clone() },
        };
        let replaced = matches!(event, EventDetail::MemberReplaced { .. })
            && !state.replays(Earlier::OverlooksReplacedLeader);
        // If a new node takes the leader's name, the former node may be on another machine, where its PostgreSQL is still
        // running.
        if let Some(record) = state.leader.as_mut().filter(|record| record.holder == name) {
            record.node_replaced |= replaced;
        }
        state.members.insert(name.clone(), member);
        state.note_survivor(&name);
        // All releases store this event in the format of the level that results from it.
        state.raise_feature_level();
        entry.record(state, at, &name, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// A witness joined or changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpsertWitness {
    pub name: MemberName,
    pub member: MemberRecord,
    pub at: WallTime,
}

impl Apply for UpsertWitness {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { name, member, at } = self;
        check_record(state, &name, &member)?;
        if state.members.contains_key(&name) {
            return Err(Rejection::OtherKind(name));
        }
        state.note_site(&name, &member.tags);
        let node_id = member.node_id;
        let event = match state.membership.witnesses.insert(name.clone(), member.clone()) {
            Some(known) if known == member => return Ok(()),
            Some(known) if known.node_id != node_id => EventDetail::MemberReplaced { node_id },
            Some(_) => EventDetail::MemberChanged,
            None => EventDetail::WitnessJoined,
        };
        state.note_survivor(&name);
        entry.record(state, at, &name, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// Gives the cluster this feature level although older members have not returned. They can then return only with a newer
/// version, because an older one ends at this entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaiseLevel {
    pub level: u32,
}

impl RaiseLevel {
    /// A voter of an older version, if the group would have no majority without such voters.
    pub fn indispensable<'a>(&self, state: &'a ClusterState) -> Option<&'a MemberName> {
        // Until the log has recorded the voters, each member votes.
        let recorded = &state.membership.voters;
        let voters =
            state.all_members().filter(|(name, _)| recorded.is_empty() || recorded.contains(*name));
        let (new, old): (Vec<_>, Vec<_>) =
            voters.partition(|(_, member)| member.feature_level >= self.level);
        if new.len() > old.len() { None } else { old.first().map(|(name, _)| *name) }
    }
}

impl Apply for RaiseLevel {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        if let Some(member) = self.indispensable(state) {
            return Err(Rejection::TooOld { member: member.clone(), required: self.level });
        }
        state.raise_level_to(self.level);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}

    fn brief(&self) -> String {
        "raise-level".to_owned()
    }
}

/// Rejects the record of a retired node, of a removed member, or of a version that is too old for the cluster's feature
/// level.
fn check_record(
    state: &ClusterState,
    name: &MemberName,
    member: &MemberRecord,
) -> Result<(), Rejection> {
    let required = state.feature_level;
    if state.tombstones.contains(&member.node_id) || state.membership.removed.contains(name) {
        Err(Rejection::Retired(member.node_id))
    } else if member.feature_level < required && !state.replays(Earlier::AdmitsOlderMember) {
        Err(Rejection::TooOld { member: name.clone(), required })
    } else {
        Ok(())
    }
}
