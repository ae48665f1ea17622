//! What a Raft group remembers of the groups that it has replaced (rules S12 and S13).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::ids::{ClusterId, Incarnation, MemberName, NodeId, Position, Timeline, WallTime};

/// Members that are lost may have used this many further timeline numbers, which also name files in the archive.
pub const TIMELINES_SKIPPED: u32 = 16;

/// Term, Raft leader and index of the last entry of a log. Within one group, the highest value is the newest.
pub type LastEntry = (u64, u64, u64);

/// How the present Raft group came about.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// The first Raft group of this cluster.
    pub first: ClusterId,
    pub predecessor: ClusterId,
    /// The group whose id is a part of the archive's name.
    pub archive: ClusterId,
    /// Later than that of the predecessor, whatever the clocks show.
    pub at: WallTime,
    /// The members whose data is known to belong to the history in this state.
    pub survivors: BTreeSet<MemberName>,
    /// Survivors that have not joined yet. With them, the old group could still renew a lease.
    pub awaited: BTreeSet<MemberName>,
    /// The first election needs the ballots of these members, so that it loses no more than was announced.
    pub candidates: BTreeSet<MemberName>,
    /// See `Succession::founders`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<Founder>,
    /// See `RecoveryPlan::archived`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub archived: Option<Position>,
    /// The highest timeline number that the lost members may have used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_skipped: Option<Timeline>,
}

/// The machine on which a successor was founded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founder {
    pub member: MemberName,
    /// Its node in the predecessor.
    pub node: NodeId,
    pub predecessor: ClusterId,
    /// The end of the log from which the successor's first state was derived.
    pub last_entry: LastEntry,
    /// See `Succession::at`.
    pub at: WallTime,
    /// The operator knew of maintenance mode, in which a leader can write without renewing its lease.
    pub knew_of_pause: bool,
}

impl ClusterState {
    /// The id that is a part of the archive's name: that of a Raft group or, after an upgrade, the system identifier.
    pub fn archive_group(&self) -> ClusterId {
        match (self.upgrades.in_force(), &self.upgrades.last, &self.recovery) {
            (Some(last), _, _) => ClusterId(last.bundle.system_identifier),
            (None, Some(undone), _) => undone.previous.archive_group,
            (None, None, Some(recovery)) => recovery.archive,
            (None, None, None) => self.cluster_id,
        }
    }

    /// The survivors of a recovery that have not joined this group yet.
    pub fn awaited_survivors(&self) -> Vec<MemberName> {
        self.recovery.iter().flat_map(|recovery| &recovery.awaited).cloned().collect()
    }

    /// Whether the first election of a recovery is still to come, and needs the ballot of this member.
    pub fn is_recovery_candidate(&self, member: &MemberName) -> bool {
        self.recovery.as_ref().is_some_and(|recovery| recovery.candidates.contains(member))
    }

    /// Like [`Self::is_recovery_candidate`], but also after an operator has ended the wait for the survivors.
    pub fn is_survivor_before_election(&self, member: &MemberName) -> bool {
        self.awaits_first_election()
            && self.recovery.as_ref().is_some_and(|recovery| recovery.survivors.contains(member))
    }

    /// Whether the cluster was recovered, and has had no leader since. A recovery leaves the incarnation 0 in the leader
    /// record, and the next grant replaces it.
    pub fn awaits_first_election(&self) -> bool {
        self.recovery.is_some()
            && self.leader.as_ref().is_some_and(|record| record.incarnation == Incarnation(0))
    }

    /// Whether the log knows this timeline, or the lost members may have begun it before a recovery.
    pub fn may_have_granted(&self, timeline: Timeline) -> bool {
        let was_skipped = self.recovery.is_some() && timeline < self.timelines.next_free();
        self.timelines.is_known(timeline) || was_skipped
    }

    /// The group whose data counts as this cluster's on `member`, whose identity file names the group `recorded`.
    pub fn group_of_data(&self, member: &MemberName, recorded: ClusterId) -> ClusterId {
        let continues = |recovery: &Recovery| {
            recovery.predecessor == recorded && recovery.survivors.contains(member)
        };
        if self.recovery.as_ref().is_some_and(continues) { recorded } else { self.cluster_id }
    }

    /// Called when a member has recorded its node. An awaited survivor could have helped the old group to renew a lease
    /// until a moment ago. Its arrival therefore counts as a renewal, so that the members wait for a full `ttl` again
    /// (rule S12).
    pub(crate) fn note_survivor(&mut self, name: &MemberName) {
        let was_awaited =
            self.recovery.as_mut().is_some_and(|recovery| recovery.awaited.remove(name));
        if was_awaited && let Some(record) = &mut self.leader {
            record.renewals += 1;
        }
    }

    /// No survivor is awaited any longer.
    pub(crate) fn end_recovery(&mut self) {
        if let Some(recovery) = &mut self.recovery {
            recovery.awaited.clear();
            recovery.candidates.clear();
        }
    }
}
