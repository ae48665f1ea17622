//! Major upgrades: the operator who requests, finishes and undoes them at any moment, and what must be true afterwards.

use std::collections::BTreeMap;

use howdah_core::cluster::command::{AdvanceUpgrade, UpgradeChange};
use howdah_core::cluster::upgrade::UpgradePlan;
use howdah_core::{ClusterState, Epoch, MemberName, Timeline};

use crate::sim::Sim;
use crate::sim::machine::host::Disk;
use crate::sim::machine::requests::SYSTEM;
use crate::wal::Wal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Upgrades {
    pub are_random: bool,
    /// For each `Wal::system` that `pg_upgrade` has created, the WAL of the data on which it ran.
    pub converted: BTreeMap<u64, Wal>,
    /// The value of `Sim::used_timelines` for each system identifier that the cluster has left.
    used_timelines: BTreeMap<u64, BTreeMap<Timeline, Epoch>>,
    /// The `Wal::system` of the cluster's data.
    system: u64,
    /// The index of the entry that has last changed the system identifier.
    changed_at: usize,
}

impl Sim {
    /// Lets an operator upgrade the cluster during the faults, without the checks of the command.
    #[must_use]
    pub fn with_upgrades(mut self) -> Self {
        self.upgrades.are_random = true;
        self
    }

    /// Makes a request every 1.5 seconds on average. The log rejects many of them.
    pub(crate) fn request_upgrades(&mut self) {
        if !self.upgrades.are_random || self.is_recovering() || !self.chance.once_in(30) {
            return;
        }
        let (begun, member) = (self.state.upgrades.begun, self.any_member());
        let command = match self.state.upgrades.way_back() {
            Some((last, _)) if self.chance.once_in(4) => {
                AdvanceUpgrade::new(last.id, UpgradeChange::Finish)
            }
            Some(_) => AdvanceUpgrade::new(begun + 1, UpgradeChange::Undo),
            None => {
                // An upgrade with a keeper needs all three members, so it succeeds less often.
                let standby =
                    self.names.iter().filter(|it| self.state.first_upstream() != Some(it)).cycle();
                let standby = standby.take(4).nth(self.chance.between(0, 3) as usize).cloned();
                let keeper = standby.filter(|_| !self.chance.once_in(3));
                let max_pause_ms = self.chance.between(1_000, 20_000);
                self.upgrade_request(keeper, max_pause_ms)
            }
        };
        self.propose(&member, None, command.into());
    }

    pub(crate) fn request_upgrade(&mut self, keeper: Option<MemberName>) {
        self.commit(self.upgrade_request(keeper, 30_000).into());
    }

    /// An upgrade without a keeper, or with this one, that may pause the writes for an hour.
    pub fn request_long_upgrade(&mut self, keeper: Option<MemberName>) {
        self.commit(self.upgrade_request(keeper, 3_600_000).into());
    }

    pub(crate) fn request_undo(&mut self) {
        self.commit(AdvanceUpgrade::new(self.state.upgrades.begun + 1, UpgradeChange::Undo).into());
    }

    pub(crate) fn upgrade_request(
        &self,
        keeper: Option<MemberName>,
        max_pause_ms: u64,
    ) -> AdvanceUpgrade {
        let from = self.state.postgres_major().unwrap_or_default();
        let plan = UpgradePlan { from, to: from + 1, keeper, max_pause_ms };
        AdvanceUpgrade::new(
            self.state.upgrades.begun + 1,
            UpgradeChange::Request { epoch: self.state.epoch(), plan },
        )
    }

    /// Each agent removes the data that it no longer needs, according to the state that it has applied.
    pub(crate) fn tidy_after_upgrades(&mut self) {
        for name in self
            .names
            .clone()
            .iter()
            .filter(|_| !self.upgrades.converted.is_empty())
            .collect::<Vec<_>>()
        {
            let Some(state) = self.applied_by(name).cloned() else { continue };
            if let Some(machine) = self.machines.get_mut(name).filter(|it| it.agent.is_some()) {
                machine.disk.upgraded.take_if(|it| !state.upgrades.needs_new_data(name, it.id));
                machine.disk.previous.take_if(|(id, _)| !state.upgrades.needs_old_data(*id));
            }
        }
    }

    /// A node that has started does not know at once how much of its log is committed.
    pub(crate) fn start_with_old_state(&mut self, name: &MemberName) {
        let before = self.upgrades.changed_at.saturating_sub(1);
        let is_same_group = self
            .states
            .get(before.wrapping_sub(self.first_state))
            .is_some_and(|it| it.cluster_id == self.state.cluster_id);
        if self.upgrades.are_random
            && is_same_group
            && self.machines[name].applied > before
            && self.goes_wrong(2)
        {
            let until = self.now + self.steps(4, 40);
            if let Some(machine) = self.machines.get_mut(name) {
                (machine.applied, machine.receives_nothing_until) = (before, until);
            }
            self.note_situation(name, "it starts with the state from before a change of version");
        }
    }

    pub(crate) fn has_current_system(&self, disk: &Disk) -> bool {
        disk.system.is_some() && disk.wal.system == self.upgrades.system
    }

    /// The lost members of a recovery can have data of an upgrade of which the survivors know nothing. Their agents end,
    /// and the operator moves this data away.
    pub(crate) fn replace_unknown_system(&mut self, name: &MemberName) {
        let disk = &self.machines[name].disk;
        let is_known =
            disk.system_identifier().is_some_and(|it| self.state.upgrades.retired.contains(&it));
        if self.state.recovery.is_some() && !self.has_current_system(disk) && !is_known {
            self.replace_machine(name, crate::sim::STEP * 10);
            self.note_situation(name, "its data of an unknown upgrade is moved away");
        }
    }

    /// Called when the log has completed an upgrade. The leader's data must not have changed since `pg_upgrade` ran.
    pub(crate) fn check_upgrade(&mut self) {
        let state = self.state.clone();
        self.return_to_system_of(&state);
        let source = self.upgrades.converted[&self.upgrades.system].clone();
        if let Some((timeline, lsn)) = self.first_commit_missing_in(&source) {
            self.fail(format!(
                "the new version lacks the acknowledged commit at {lsn} of timeline {timeline}"
            ));
        }
        let is_other = |disk: &Disk| disk.upgraded.as_ref().is_some_and(|it| it.source != source);
        let mut ready = state.upgrades.last.iter().flat_map(|last| last.ready.keys());
        if let Some(name) = ready.find(|name| is_other(&self.machines[*name].disk)) {
            self.fail(format!("{name} has built the new version from other data than the leader"));
        }
        self.forget_commits();
    }

    /// Called when the log has undone an upgrade. The commits from before it must remain.
    pub(crate) fn check_undo(&mut self) {
        let source = self.upgrades.converted[&self.upgrades.system].clone();
        self.return_to_system_of(&self.state.clone());
        self.forget_commits();
        self.keep_commits_of(&source);
    }

    /// Timeline numbers are unique within one system.
    pub(crate) fn return_to_system_of(&mut self, state: &ClusterState) {
        let system = state.system_identifier().map_or(0, |identifier| identifier - SYSTEM);
        let left = std::mem::replace(&mut self.upgrades.system, system);
        if left != system {
            let used = self.upgrades.used_timelines.remove(&system).unwrap_or_default();
            self.upgrades
                .used_timelines
                .insert(left, std::mem::replace(&mut self.used_timelines, used));
            self.upgrades.changed_at = self.next_index() - 1;
        }
    }
}
