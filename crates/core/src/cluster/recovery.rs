//! A new Raft group that replaces an earlier one: after the loss of its majority, or for other data (rule S12).
//!
//! The new group begins with a state that is derived from the newest one that the survivors have. The lost members may
//! have continued for a while, so this state assumes nothing about the end of the old group.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::backup::Backups;
use crate::event::EventDetail;
use crate::ids::{ClusterId, DataId, Epoch, Incarnation, MemberName, Timeline, WallTime};
use crate::level::V0_3_0;
use crate::membership::MembershipRefusal;
use crate::protection::Protection;
use crate::record::{FailoverRequest, LeaseState};
use crate::safety_rules::safety_rules;
use crate::state::ClusterState;
use crate::sync::Standby;

/// The lost members may have used this many further epochs.
const EPOCHS_SKIPPED: u64 = 100;
/// The same for timeline numbers, which also name files in the archive.
const TIMELINES_SKIPPED: u32 = 16;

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
}

/// The place of a Raft group among those of its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Succession {
    pub first: ClusterId,
    /// Zero for the first group.
    pub at: WallTime,
    pub group: ClusterId,
}

impl Succession {
    /// Whether the nodes of `other` must leave their group for this one. Of two recoveries, the later one prevails.
    pub fn supersedes(&self, other: &Self) -> bool {
        self.first == other.first && (self.at, self.group) > (other.at, other.group)
    }
}

/// A member that answers after the loss of the majority.
#[derive(Clone, Debug)]
pub struct Survivor {
    pub name: MemberName,
    /// `None` if it has no data of this cluster.
    pub data_id: Option<DataId>,
}

/// What an operator has requested, and who has answered.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub survivors: Vec<Survivor>,
    pub lost: BTreeSet<MemberName>,
    /// The operator guarantees that the leader's PostgreSQL is stopped.
    pub holder_is_stopped: bool,
}

/// What a recovery loses of the commits that were acknowledged until the survivors lost contact with a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// One of the candidates has each of them.
    Nothing,
    /// Those that none of these candidates has received.
    NotReceivedBy(BTreeSet<MemberName>),
}

impl Plan {
    fn survives(&self, name: &MemberName) -> bool {
        self.survivors.iter().any(|survivor| survivor.name == *name)
    }

    /// The members that do not answer.
    pub fn silent(&self, state: &ClusterState) -> BTreeSet<MemberName> {
        state.all_members().map(|(name, _)| name).filter(|it| !self.survives(it)).cloned().collect()
    }

    /// The survivors that may win the election.
    fn candidates(&self, state: &ClusterState) -> BTreeSet<Standby> {
        let candidate = |survivor: &Survivor| {
            let tags = &state.members.get(&survivor.name)?.tags;
            let may_lead = !tags.nofailover
                && !tags.has_other_collation()
                && !state.fenced.contains(&survivor.name);
            let data_id = survivor.data_id.filter(|_| may_lead)?;
            Some(Standby { member: survivor.name.clone(), data_id })
        };
        self.survivors.iter().filter_map(candidate).collect()
    }

    /// # Errors
    /// The first condition of a recovery that is not met.
    pub fn check(&self, state: &ClusterState) -> Result<(), MembershipRefusal> {
        if let Some(name) = self.lost.iter().find(|name| self.survives(name)) {
            return Err(MembershipRefusal::NotLost(name.clone()));
        }
        let unlisted: Vec<_> = self.silent(state).difference(&self.lost).cloned().collect();
        if !unlisted.is_empty() {
            return Err(MembershipRefusal::Silent(unlisted));
        }
        let has_data = self.survivors.iter().any(|survivor| survivor.data_id.is_some());
        let Some(record) = state.leader.as_ref().filter(|_| has_data) else {
            return Err(MembershipRefusal::NoSurvivorWithData);
        };
        // The leader may have entered maintenance mode after the last entry that the survivors have.
        let has_no_deadline = record.paused || state.pause_wanted;
        if has_no_deadline && !self.survives(&record.holder) && !self.holder_is_stopped {
            return Err(MembershipRefusal::LeaderMayWrite(record.holder.clone()));
        }
        Ok(())
    }

    pub fn loss(&self, state: &ClusterState) -> Loss {
        let candidates = self.candidates(state);
        let names: BTreeSet<MemberName> = candidates.iter().map(|it| it.member.clone()).collect();
        let is_complete = match state.protection() {
            Protection::Quorum(sync) => {
                sync.elections.voters.intersection(&candidates).count() >= sync.elections.votes
                    || !sync.complete.is_disjoint(&candidates)
            }
            Protection::None | Protection::LeaderOnly => {
                state.last_leaders().last().is_some_and(|writer| names.contains(writer))
            }
        };
        if is_complete { Loss::Nothing } else { Loss::NotReceivedBy(names) }
    }
}

/// The identity of a new group.
#[derive(Clone, Copy, Debug)]
pub struct NewGroup {
    pub id: ClusterId,
    /// Above the index of every entry in the old state.
    pub index: u64,
    pub now: WallTime,
}

impl ClusterState {
    pub fn succession(&self) -> Succession {
        let group = self.cluster_id;
        let (first, at) =
            self.recovery.as_ref().map_or((group, WallTime(0)), |it| (it.first, it.at));
        Succession { first, at, group }
    }

    /// The group whose id is a part of the archive's name.
    pub fn archive_group(&self) -> ClusterId {
        self.recovery.as_ref().map_or(self.cluster_id, |recovery| recovery.archive)
    }

    /// The survivors of a recovery that have not joined this group yet.
    pub fn awaited_survivors(&self) -> Vec<MemberName> {
        self.recovery.iter().flat_map(|recovery| &recovery.awaited).cloned().collect()
    }

    /// The group whose data counts as this cluster's on `member`, whose identity file names the group `recorded`.
    pub fn group_of_data(&self, member: &MemberName, recorded: ClusterId) -> ClusterId {
        let continues = |it: &Recovery| it.predecessor == recorded && it.survivors.contains(member);
        if self.recovery.as_ref().is_some_and(continues) { recorded } else { self.cluster_id }
    }

    /// The first state of a group that continues with the survivors' data. An election follows when all survivors have
    /// joined, and every lease of the old group has expired.
    #[must_use]
    pub fn recovered(&self, plan: &Plan, group: NewGroup) -> Self {
        let mut state = self.successor(group);
        let survivors: BTreeSet<_> = plan.survivors.iter().map(|it| it.name.clone()).collect();
        let candidates = plan.candidates(self).into_iter().map(|standby| standby.member);
        if let Some(recovery) = &mut state.recovery {
            recovery.candidates = candidates.filter(|_| safety_rules().recovery_ballots).collect();
            (recovery.awaited, recovery.survivors) = (survivors.clone(), survivors);
        }
        let epoch = Epoch(self.epoch().0.saturating_add(EPOCHS_SKIPPED));
        if safety_rules().recovery_skips_timelines {
            let last = self.timelines.next_free().0.saturating_add(TIMELINES_SKIPPED - 1);
            state.timelines.reserved.insert(Timeline(last), epoch);
        }
        state.end_old_epochs(epoch);
        let lost = plan.lost.iter().cloned().collect();
        let event = EventDetail::Recovered { lost };
        state.record_event(group.index, group.now, &MemberName::default(), event);
        state
    }

    /// Leaves a lease that no member can use, and a request for the election after it.
    fn end_old_epochs(&mut self, epoch: Epoch) {
        let waits = safety_rules().recovery_waits;
        if let Some(record) = &mut self.leader {
            record.state = if waits { LeaseState::Held } else { LeaseState::Released };
            (record.epoch, record.incarnation, record.renewals) = (epoch, Incarnation(0), 1);
            record.ttl_ms = record.ttl_ms.max(self.settings.lease_ms());
            (record.evicted, record.node_replaced, record.paused) = (true, true, false);
            record.support = None;
        }
        (self.election, self.switchover, self.transfer) = (None, None, None);
        let (candidate, allow_data_loss, holder_is_stopped) = (None, true, true);
        self.failover =
            Some(FailoverRequest { epoch, candidate, allow_data_loss, holder_is_stopped });
    }

    /// The first state of a group that chooses its data as a new cluster does. It keeps what does not depend on the data.
    #[must_use]
    pub fn for_other_data(&self, group: NewGroup) -> Self {
        let old = self.successor(group);
        let Backups { key, key_exported, .. } = old.backups;
        let mut state = Self {
            cluster_id: old.cluster_id,
            scope: old.scope,
            feature_level: old.feature_level,
            settings: old.settings,
            settings_history: old.settings_history,
            secrets: old.secrets,
            members: old.members,
            membership: old.membership,
            recovery: old.recovery.map(|recovery| Recovery { archive: group.id, ..recovery }),
            tombstones: old.tombstones,
            backups: Backups { key, key_exported, ..Backups::default() },
            tokens: old.tokens,
            audits: old.audits,
            events: old.events,
            ..Self::default()
        };
        // The other data has its own slots.
        state.settings_history.slots_since.clear();
        state.settings_history.slots.clear();
        state.record_event(group.index, group.now, &MemberName::default(), EventDetail::Refounded);
        state
    }

    /// All members join the new group as new nodes.
    fn successor(&self, group: NewGroup) -> Self {
        let Succession { first, at, group: predecessor } = self.succession();
        let at = group.now.max(WallTime(at.0.saturating_add(1)));
        let archive = self.archive_group();
        let mut state = self.clone();
        state.cluster_id = group.id;
        state.feature_level = self.feature_level.max(V0_3_0);
        state.recovery = Some(Recovery { first, predecessor, archive, at, ..Recovery::default() });
        state.tombstones.extend(self.all_members().map(|(_, member)| member.node_id));
        state.membership.voters.clear();
        state
    }

    /// Called when a member has recorded its node. The time to live begins again, because until a moment ago, this member
    /// could have helped the old group to renew a lease.
    pub(crate) fn note_survivor(&mut self, name: &MemberName) {
        let was_awaited = self.recovery.as_mut().is_some_and(|it| it.awaited.remove(name));
        if let Some(record) = self.leader.as_mut().filter(|_| was_awaited) {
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

#[cfg(test)]
mod tests;
