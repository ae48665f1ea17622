//! A rolling upgrade of Howdah. The cluster begins at the feature level of an earlier version, and an operator installs the
//! new version on one machine after the other. The level rises when the last member has registered again.
//!
//! All members run today's code, which must follow the rules of the cluster's level. The code of the earlier version runs only
//! in `tests/compat`.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::command::{UpsertMember, UpsertWitness};

use howdah_core::member::Random;
use howdah_core::{BootInstant, Command, FEATURE_LEVEL, MemberName, WallTime};

use crate::sim::group::WITNESS;
use crate::sim::{FAULTS_LAST, Fault, STEP, Sim};

#[derive(Clone, Debug)]
pub(crate) struct Rollout {
    pub first_level: u32,
    upgraded: BTreeSet<MemberName>,
    /// Each machine that is added from now on has the new version, too.
    is_complete: bool,
    /// The operator leaves one machine on the earlier version, so that a downgrade remains possible.
    spares_one: bool,
    /// It is separate from that of the simulation, so that the seeds of runs without an upgrade keep their meaning.
    random: Random,
    /// `None` until the faults begin.
    next_at: Option<BootInstant>,
}

impl Rollout {
    pub fn new(seed: u64, first_level: u32) -> Self {
        let mut random = Random(seed.rotate_left(32));
        let spares_one = random.draw().is_multiple_of(4);
        let is_complete = first_level == FEATURE_LEVEL;
        Self {
            first_level,
            upgraded: BTreeSet::new(),
            is_complete,
            spares_one,
            random,
            next_at: None,
        }
    }

    /// The pauses are such that the last machine is usually upgraded during the faults.
    fn draw_pause(&mut self, machines: usize) -> Duration {
        let longest = FAULTS_LAST * 5 / 4 / u32::try_from(machines).unwrap_or(1);
        Duration::from_millis(self.random.draw() % howdah_core::millis(longest))
    }
}

impl Sim {
    /// The feature level of the version that is installed on this machine.
    pub(crate) fn installed_level(&self, name: &MemberName) -> u32 {
        let rollout = &self.rollout;
        // Once the cluster has the new level, it refuses the earlier version.
        let is_new = rollout.is_complete
            || rollout.upgraded.contains(name)
            || self.state.feature_level > rollout.first_level;
        if is_new { FEATURE_LEVEL } else { rollout.first_level }
    }

    /// Called in each step.
    pub(crate) fn run_rollout(&mut self) {
        if self.rollout.first_level == FEATURE_LEVEL {
            return;
        }
        if self.faults_active && !self.chance.is_exploration() {
            self.upgrade_next_machine();
        }
        let outdated = self.state.all_members().find(|(name, member)| {
            member.feature_level < self.installed_level(name)
                && self.can_register(name, member.node_id)
        });
        let Some((name, member)) = outdated else { return };
        let (name, at) = (name.clone(), WallTime(0));
        let member = howdah_core::MemberRecord { feature_level: FEATURE_LEVEL, ..member.clone() };
        let level_before = self.state.feature_level;
        let is_electing = self.state.election.is_some();
        self.commit(if name.as_str() == WITNESS {
            Command::from(UpsertWitness { name: name.clone(), member, at })
        } else {
            Command::from(UpsertMember { name: name.clone(), member, at })
        });
        if self.state.feature_level > level_before {
            self.note_situation(&name, "it raises the feature level");
            if is_electing {
                self.note_situation(&name, "it raises the feature level during an election");
            }
        }
    }

    fn can_register(&self, name: &MemberName, node_id: howdah_core::NodeId) -> bool {
        if self.node_of(name) != Some(node_id) || self.state.tombstones.contains(&node_id) {
            return false;
        }
        let Some(machine) = self.machines.get(name) else {
            return self.running_witness().is_some() && self.has_majority();
        };
        machine.agent.as_ref().is_some_and(|agent| !agent.is_stopping) && self.quorum(name)
    }

    fn upgrade_next_machine(&mut self) {
        let members = self.state.all_members().map(|(name, _)| name);
        let waiting: Vec<MemberName> =
            members.filter(|name| self.installed_level(name) < FEATURE_LEVEL).cloned().collect();
        if waiting.len() <= usize::from(self.rollout.spares_one) {
            return;
        }
        let due = self.rollout.next_at;
        if due.is_some_and(|at| self.now < at) {
            return;
        }
        let pause = self.rollout.draw_pause(self.state.all_members().count());
        self.rollout.next_at = Some(self.now + pause);
        if due.is_some() {
            let index = self.rollout.random.draw() as usize % waiting.len();
            // The operator runs `howdah restart --agents`, or restarts the service.
            let restarts = [Fault::AgentCrash, Fault::Shutdown { fast: false }];
            let restart = restarts[self.rollout.random.draw() as usize % restarts.len()];
            self.install_new_version(&waiting[index]);
            self.inject(&waiting[index], restart, STEP * 4);
        }
    }

    /// The next agent on this machine has the new version.
    pub(crate) fn install_new_version(&mut self, name: &MemberName) {
        self.rollout.upgraded.insert(name.clone());
        self.record(format!("{name}: the new version is installed"));
    }

    /// Called when the faults end. The operator upgrades all remaining machines at once.
    pub(crate) fn complete_rollout(&mut self) {
        if self.rollout.is_complete || self.rollout.spares_one {
            return;
        }
        for name in self.names.clone().iter() {
            if self.installed_level(name) < FEATURE_LEVEL {
                self.inject(name, Fault::AgentCrash, STEP * 4);
            }
        }
        self.rollout.is_complete = true;
    }

    /// Called in a healthy cluster.
    pub(crate) fn check_feature_level(&self) -> Result<(), String> {
        if self.rollout.is_complete && self.state.feature_level < FEATURE_LEVEL {
            return Err(
                self.error_report("all members are upgraded, but the feature level has not risen")
            );
        }
        Ok(())
    }
}
