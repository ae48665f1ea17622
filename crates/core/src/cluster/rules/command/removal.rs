//! Commands that remove a member, admit its name again, or record who votes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::activity::schedule::ScheduledPlan;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{ClusterState, EventDetail};
use crate::ids::{MemberName, WallTime};

/// The member begins to leave: it hands over, and gives up its vote and its place among the synchronous standbys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginRemoval {
    pub member: MemberName,
    pub at: WallTime,
}

impl Apply for BeginRemoval {
    fn request(&self, state: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::for_removal(state, &self.member))
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, at } = self;
        if state.any_member(&member).is_none() {
            return Err(Rejection::UnknownMember(member));
        }
        if state.is_last_server(&member) {
            return Err(Rejection::StillNeeded(member));
        }
        if state.membership.leaving.insert(member.clone()) {
            if let Some(record) = state.members.get_mut(&member) {
                record.tags = record.tags.clone().leaving();
            }
            entry.record(state, at, &member, EventDetail::MemberLeaves);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// Removes a member that leaves, and retires its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveMember {
    pub member: MemberName,
    pub at: WallTime,
}

impl Apply for RemoveMember {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Fence)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, at } = self;
        // A member is removed only after its removal has begun, and only when it does not lead and no election can need its
        // data (rule S11).
        if !state.is_leaving(&member) || state.must_keep(&member) {
            return Err(Rejection::StillNeeded(member));
        }
        let record = state.members.remove(&member);
        let record = record.or_else(|| state.membership.witnesses.remove(&member));
        state.tombstones.extend(record.map(|record| record.node_id));
        state.membership.leaving.remove(&member);
        state.membership.removed.insert(member.clone());
        state.fenced.remove(&member);
        let to_member = ScheduledPlan::Switchover { candidate: Some(member.clone()) };
        state
            .schedule
            .retain(|scheduled| scheduled.member != member && scheduled.plan != to_member);
        entry.record(state, at, &member, EventDetail::MemberRemoved);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// Lets a member with this name join again, or cancels its removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitMember {
    pub member: MemberName,
    pub at: WallTime,
}

impl Apply for AdmitMember {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, at } = self;
        if state.membership.removed.remove(&member) || state.membership.leaving.remove(&member) {
            entry.record(state, at, &member, EventDetail::MemberAdmitted);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// The Raft leader records the voters after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordVoters {
    pub voters: BTreeSet<MemberName>,
    pub at: WallTime,
}

impl Apply for RecordVoters {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { voters, at } = self;
        let before = std::mem::replace(&mut state.membership.voters, voters.clone());
        // The voters of a new cluster are no news.
        if !before.is_empty() && before != voters && state.system_identifier().is_some() {
            let event = EventDetail::VotersChanged { voters: voters.into_iter().collect() };
            entry.record(state, at, &MemberName::default(), event);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
