//! A new Raft group that replaces an earlier one: after the loss of its majority, or for other data (rule S12).
//!
//! The new group begins with a state that is derived from the newest one that the survivors have. The lost members may
//! have continued for a while, so this state assumes nothing about the end of the old group.

use std::collections::BTreeSet;

use crate::cluster::membership::MembershipRefusal;
use crate::cluster::plans::succession::Succession;
use crate::cluster::recovery::{Founder, LastEntry, Recovery, TIMELINES_SKIPPED};
use crate::cluster::rules::apply::Entry;
use crate::cluster::rules::election::protection::Protection;
use crate::cluster::sync::Standby;
use crate::cluster::{ClusterState, EventDetail, FailoverRequest, LeaseState};
use crate::ids::{
    ClusterId, DataId, Epoch, Incarnation, MemberName, NodeId, Position, Timeline, WallTime,
};
use crate::safety_rules::safety_rules;

/// The lost members may have used this many further epochs.
const EPOCHS_SKIPPED: u64 = 100;
/// The number of founders that a group remembers.
const FOUNDERS_KEPT: usize = 16;

/// A member that answers after the loss of the majority.
#[derive(Clone, Debug)]
pub struct Survivor {
    pub name: MemberName,
    /// `None` if it has no data of this cluster.
    pub data_id: Option<DataId>,
    /// Its node belongs to the old group. Otherwise, its Raft directory was lost.
    pub has_log: bool,
}

/// What an operator has requested, and who has answered.
#[derive(Clone, Debug, Default)]
pub struct RecoveryPlan {
    pub survivors: Vec<Survivor>,
    pub lost: BTreeSet<MemberName>,
    /// The operator guarantees that the leader's PostgreSQL is stopped.
    pub holder_is_stopped: bool,
    /// The end of the archive, if the survivors replay it before they vote.
    pub archived: Option<Position>,
    /// The highest timeline in the archive.
    pub archived_timeline: Timeline,
    /// See [`ClusterState::overruled`].
    pub overrules: Option<ClusterId>,
}

/// What a recovery loses of the commits that were acknowledged until the survivors lost contact with a majority.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// One of the candidates has each of them.
    Nothing,
    /// Those that none of these candidates has received.
    NotReceivedBy(BTreeSet<MemberName>),
}

impl RecoveryPlan {
    /// Those on which the recovery relies.
    fn survivors(&self) -> impl Iterator<Item = &Survivor> {
        self.survivors
            .iter()
            .filter(|survivor| survivor.has_log || safety_rules().survivor_without_log)
    }

    fn survives(&self, name: &MemberName) -> bool {
        self.survivors().any(|survivor| survivor.name == *name)
    }

    /// The members that do not answer.
    pub fn silent(&self, state: &ClusterState) -> BTreeSet<MemberName> {
        state
            .all_members()
            .map(|(name, _)| name)
            .filter(|name| !self.survives(name))
            .cloned()
            .collect()
    }

    /// The survivors whose data the election considers. No tag or fence excludes one.
    pub fn candidates(&self, state: &ClusterState) -> BTreeSet<Standby> {
        let candidate = |survivor: &Survivor| {
            state.members.get(&survivor.name)?;
            Some(Standby { member: survivor.name.clone(), data_id: survivor.data_id? })
        };
        self.survivors().filter_map(candidate).collect()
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
        let has_data = self.survivors().any(|survivor| survivor.data_id.is_some());
        let record = match &state.leader {
            Some(record) if has_data => record,
            _ => return Err(MembershipRefusal::NoSurvivorWithData),
        };
        if self.candidates(state).is_empty() {
            return Err(MembershipRefusal::NoSurvivorMayLead);
        }
        // In maintenance mode, a lost leader has no deadline, and may still accept writes. A mere request for the mode
        // counts, too, because the leader may have entered it after the last entry that the survivors have.
        let has_no_deadline = record.paused || state.pause_wanted;
        if has_no_deadline && !self.survives(&record.holder) && !self.holder_is_stopped {
            return Err(MembershipRefusal::LeaderMayWrite(record.holder.clone()));
        }
        Ok(())
    }

    /// What the recovery loses. It loses nothing if the candidates meet the election quorum or include a complete member
    /// (rule S7). Without a quorum, they must include the last leader that may have accepted writes.
    pub fn loss(&self, state: &ClusterState) -> Loss {
        let candidates = self.candidates(state);
        let names: BTreeSet<MemberName> =
            candidates.iter().map(|standby| standby.member.clone()).collect();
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

/// A new group, and the node that founds it.
#[derive(Clone, Debug, Default)]
pub struct NewGroup {
    pub id: ClusterId,
    /// When the operator has declared the end of the old group.
    pub now: WallTime,
    pub member: MemberName,
    pub node: NodeId,
    /// Of the log from which the first state is derived.
    pub last_entry: LastEntry,
}

impl NewGroup {
    /// Above the index of every entry in the old state.
    pub fn index(&self) -> u64 {
        self.last_entry.2.saturating_add(1)
    }
}

impl ClusterState {
    /// The first state of a group that continues with the survivors' data. An election follows when all survivors have
    /// joined, and every lease of the old group has expired.
    #[must_use]
    pub fn recovered(&self, plan: &RecoveryPlan, group: &NewGroup) -> Self {
        let knew_of_pause = plan.holder_is_stopped || self.paused() || self.pause_wanted;
        // The last lease may have been renewed once more than the survivors know.
        let last_lease = self.last_renewal.map_or(group.now, |at| at + self.settings.ttl());
        let mut state = self.successor(group, group.now.max(last_lease), knew_of_pause);
        let survivors: BTreeSet<_> =
            plan.survivors().map(|survivor| survivor.name.clone()).collect();
        let candidates: BTreeSet<_> =
            plan.candidates(self).into_iter().map(|standby| standby.member).collect();

        // The lost majority may have used further timelines and epochs, so a range of both is skipped (rule S12).
        let last_used = (self.timelines.next_free().0 - 1).max(plan.archived_timeline.0);
        // A group that this one overrules has skipped numbers, too, and has used those after them.
        let skipped = TIMELINES_SKIPPED * if plan.overrules.is_some() { 3 } else { 1 };
        let last_skipped = Timeline(last_used.saturating_add(skipped));
        if let Some(recovery) = &mut state.recovery {
            recovery.candidates =
                if safety_rules().recovery_ballots { candidates.clone() } else { BTreeSet::new() };
            recovery.awaited = survivors.clone();
            recovery.survivors = survivors;
            recovery.archived = plan.archived;
            recovery.last_skipped = Some(last_skipped);
        }
        state.continue_at_site_of(&candidates);
        state.overruled.extend(plan.overrules.map(|other| (other, group.now)));
        let epoch = Epoch(self.epoch().0.saturating_add(EPOCHS_SKIPPED));
        if safety_rules().recovery_skips_timelines {
            state.timelines.reserved.insert(last_skipped, epoch);
        }
        state.end_old_epochs(epoch);
        // The lost members may have completed the upgrade.
        let bundle = self.upgrades.attempt.as_ref().and_then(|attempt| attempt.bundle.as_ref());
        state.upgrades.retired.extend(bundle.map(|bundle| bundle.system_identifier));
        for activity in self.activities().filter(|activity| activity.ends_without(&plan.lost)) {
            state.cancel(&activity, Entry { index: group.index() }, group.now);
        }
        let lost = plan.lost.iter().cloned().collect();
        let event = EventDetail::Recovered { lost };
        state.record_event(group.index(), group.now, &MemberName::default(), event);
        state
    }

    /// Leaves a lease that no member can use, and a request for the election after it.
    fn end_old_epochs(&mut self, epoch: Epoch) {
        let waits = safety_rules().recovery_waits;
        if let Some(record) = &mut self.leader {
            // The lease appears to be held and renewed, so the members wait for a full `ttl` before they open the election
            // (rules S3 and S12). No member can renew it, because it is evicted and belongs to no guard.
            record.state = if waits { LeaseState::Held } else { LeaseState::Released };
            record.epoch = epoch;
            record.incarnation = Incarnation(0);
            record.renewals = 1;
            record.ttl_ms = record.ttl_ms.max(self.settings.lease_ms());
            record.evicted = true;
            record.node_replaced = true;
            record.paused = false;
            record.support = None;
            record.grace = None;
        }
        self.election = None;
        self.transfer = None;
        let candidate = None;
        let allow_data_loss = true;
        let holder_is_stopped = true;
        self.failover =
            Some(FailoverRequest { epoch, candidate, allow_data_loss, holder_is_stopped });
    }

    /// The first state of a group that chooses its data as a new cluster does. It keeps what does not depend on the data.
    #[must_use]
    pub fn for_other_data(&self, group: &NewGroup) -> Self {
        let old = self.successor(group, group.now.max(self.last_renewal.unwrap_or_default()), true);
        let new = Self::default();
        // Each field is listed, so that the compiler asks for a decision about a new one.
        let mut state = Self {
            cluster_id: old.cluster_id,
            scope: old.scope,
            feature_level: old.feature_level,
            settings: old.settings,
            settings_history: old.settings_history,
            secrets: old.secrets,
            members: old.members,
            membership: old.membership,
            sites: old.sites.map(|_| crate::cluster::sites::Sites::default()),
            has_own_site_tag: old.has_own_site_tag,
            recovery: old.recovery.map(|recovery| Recovery { archive: group.id, ..recovery }),
            tombstones: old.tombstones,
            overruled: old.overruled,
            backups: old.backups.for_other_data(),
            tokens: old.tokens,
            revoked_viewers: old.revoked_viewers,
            audits: old.audits,
            events: old.events,

            // These describe the old data and its leaders.
            own_hba_replaces: new.own_hba_replaces,
            last_renewal: new.last_renewal,
            bootstrap: new.bootstrap,
            promotion: new.promotion,
            leader: new.leader,
            election: new.election,
            timelines: new.timelines,
            sync: new.sync,
            acknowledged: new.acknowledged,
            foreign_data_since: new.foreign_data_since,
            upgrades: new.upgrades,
            changes: new.changes,
            could_not_serve: new.could_not_serve,
            journal: new.journal,

            // These were requested for the old data.
            switchover: new.switchover,
            transfer: new.transfer,
            failover: new.failover,
            schedule: new.schedule,
            sequence: new.sequence,
            applying: new.applying,
            migrations: new.migrations,
            pause_wanted: new.pause_wanted,
            fenced: new.fenced,
            requested: new.requested,
        };
        // The other data has its own slots.
        state.settings_history.slots_since.clear();
        state.settings_history.slots.clear();
        state.record_event(
            group.index(),
            group.now,
            &MemberName::default(),
            EventDetail::Refounded,
        );
        state
    }

    /// A copy of this state for a new group that replaces this one from the time `at` on. All nodes are retired, so all
    /// members join the new group as new nodes.
    fn successor(&self, group: &NewGroup, at: WallTime, knew_of_pause: bool) -> Self {
        let Succession { first, at: before, group: predecessor, mut founders, .. } =
            self.succession();
        // Of two groups, the later one prevails (rule S13), so the new one must be later than this one, whatever the clocks
        // show.
        let at = at.max(WallTime(before.0.saturating_add(1)));
        let NewGroup { member, node, last_entry, .. } = group.clone();
        founders.drain(..founders.len().saturating_sub(FOUNDERS_KEPT - 1));
        founders.push(Founder { member, node, predecessor, last_entry, at, knew_of_pause });
        let archive = self.archive_group();
        let mut state = self.clone();
        state.cluster_id = group.id;
        // The lost members must not keep the level too low for the survivors.
        state.raise_level_to(crate::level::PREVIOUS_LEVEL);
        state.recovery =
            Some(Recovery { first, predecessor, archive, at, founders, ..Recovery::default() });
        state.tombstones.extend(self.all_members().map(|(_, member)| member.node_id));
        state.membership.voters.clear();
        state
    }
}

#[cfg(test)]
mod tests;
