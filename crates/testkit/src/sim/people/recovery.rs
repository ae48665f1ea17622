//! The loss of the majority, and an operator who recovers the cluster with the survivors (rule S12).
//!
//! At first, the survivors are cut off, and the others continue without them. The recovery then begins with the outdated
//! state of the survivors. The lost members keep running out of reach, and return later.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::command::Failover;
use howdah_core::cluster::plans::recovery::{Loss, NewGroup, RecoveryPlan, Survivor};
use howdah_core::cluster::recovery::LastEntry;
use howdah_core::{
    Ballot, BootInstant, ClusterId, ClusterState, Incarnation, LeaderRecord, MemberName, Reason,
    Rejection, WallTime,
};

use crate::sim::Sim;
use crate::sim::checks::durability::DurableCommits;
use crate::sim::group::WITNESS;
use crate::sim::machine::host::Machine;

#[derive(Clone, Debug, Default)]
pub(crate) enum Recovery {
    #[default]
    None,
    Split(Box<Split>),
    /// The new group exists. The lost members are out of reach until this time.
    Founded {
        returns_at: BootInstant,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct Split {
    survivors: BTreeSet<MemberName>,
    /// What the survivors know, and what had been acknowledged when they were cut off.
    state: Arc<ClusterState>,
    durable: DurableCommits,
    ends_at: BootInstant,
    /// The survivors whose Raft directory was moved away.
    without_log: BTreeSet<MemberName>,
    /// The other side, for which all members have stopped.
    rival: Option<ClusterId>,
}

/// Whether this is the lease with which a new group begins, and which no member can use.
pub(crate) fn is_first_of_recovery(record: &LeaderRecord) -> bool {
    record.incarnation == Incarnation(0)
}

impl Sim {
    /// Like [`Self::with_membership`], but the majority is often lost during a rewind, and the operator acts at once.
    /// Random times hardly ever meet a rewind.
    #[must_use]
    pub fn with_recoveries_during_rewinds(self) -> Self {
        Self { recovers_during_rewinds: true, ..self.with_membership() }
    }

    /// From the loss of the majority until the new group has all members again, nothing else destroys data.
    pub(crate) fn is_recovering(&self) -> bool {
        !matches!(self.recovery, Recovery::None)
    }

    /// Whether the operator waits for the first leader of a new group.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.state.leader.as_ref().is_some_and(is_first_of_recovery)
    }

    /// Whether the simulation can tell which commits a recovery must keep.
    pub(crate) fn may_recover(&self) -> bool {
        let may_lack_commits = self.outsiders.has_rolled_back || self.outsiders.has_lost_leader;
        let is_settled = self.has_settled_group() || self.careless.is_some();
        !may_lack_commits && is_settled && !self.is_recovering()
    }

    /// Cuts off some members, who are no majority.
    pub(crate) fn split(&mut self) {
        let (now, bits, lasts) = (self.now, self.chance.next(), self.steps(0, 300));
        let Some(group) = &self.group else { return };
        let chosen = self.state.members.keys().enumerate().filter(|(nth, _)| bits >> nth & 1 == 1);
        let survivors: BTreeSet<MemberName> = chosen.map(|(_, name)| name.clone()).collect();
        let votes =
            |name: &&MemberName| group.hosts.get(*name).is_some_and(|id| group.voters.contains(id));
        let is_minority = survivors.iter().filter(votes).count() * 2 < group.voters.len();
        let is_current =
            |name| self.applied_by(name).is_some_and(|it| Arc::ptr_eq(it, &self.state));
        if !is_minority || !self.may_recover() || !survivors.iter().any(is_current) {
            return;
        }
        self.set_apart(|name| survivors.contains(name));
        self.record(format!("the majority is lost for {survivors:?}"));
        let (state, durable) = (self.state.clone(), self.durable.clone());
        let ends_at = if self.recovers_during_rewinds { now } else { now + lasts };
        let loses_logs = self.careless.is_some() && self.chance.once_in(2);
        let without_log = survivors.iter().skip(1).filter(|_| loses_logs).cloned().collect();
        let split = Split { survivors, state, durable, ends_at, without_log, rival: None };
        self.recovery = Recovery::Split(Box::new(split));
    }

    /// All members stop for another side, until the operator chooses theirs.
    pub(crate) fn stop_for(&mut self, rival: ClusterId, lasts: Duration) {
        self.simulate_group();
        let survivors: BTreeSet<_> = self.state.members.keys().cloned().collect();
        let (state, durable) = (self.state.clone(), self.durable.clone());
        let (ends_at, without_log) = (self.now + lasts, BTreeSet::new());
        self.set_apart(|_| true);
        self.lose_proposals();
        let back = self.now + crate::sim::STEP * 4;
        self.machines.values_mut().for_each(|machine| machine.crash(back));
        let split = Split { survivors, state, durable, ends_at, without_log, rival: Some(rival) };
        self.recovery = Recovery::Split(Box::new(split));
    }

    pub(crate) fn is_stopped_side(&self) -> bool {
        matches!(&self.recovery, Recovery::Split(split) if split.rival.is_some())
    }

    fn set_apart(&mut self, is_apart: impl Fn(&MemberName) -> bool) {
        for (name, machine) in &mut self.machines {
            machine.is_apart = is_apart(name);
        }
        if let Some(group) = &mut self.group {
            group.witness_is_apart = is_apart(&WITNESS.into());
        }
    }

    pub(crate) fn continue_recovery(&mut self) {
        let now = self.now;
        match &self.recovery {
            Recovery::None if self.is_time_to_split() => self.split(),
            Recovery::Split(split) if now >= split.ends_at => {
                let runs = |name| {
                    self.machines[name].agent.is_some() && !self.machines[name].is_frozen(now)
                };
                if split.survivors.iter().all(runs) {
                    self.recover_group(&split.clone());
                }
            }
            Recovery::Founded { returns_at } if now >= *returns_at => {
                self.set_apart(|_| false);
                if self.has_settled_group() && !self.awaits_recovery() {
                    self.recovery = Recovery::None;
                }
            }
            _ => {}
        }
    }

    /// A survivor has lost its data, or a part of its WAL, after it was counted. Only an operator can accept more loss than
    /// the recovery has announced, and does so as the blocked election advises.
    pub(crate) fn give_up_damaged_survivors(&mut self) {
        let Some(open) = self.state.election.as_ref().filter(|_| self.awaits_recovery()) else {
            return;
        };
        let has_lost_wal = |(name, ballot): (&MemberName, &Ballot)| {
            self.state.is_recovery_candidate(name) && ballot.unknown_origin
        };
        let advice = |machine: &Machine| match &machine.agent.as_ref()?.member.decision().reason {
            // An operator waits for a volume that is only missing.
            Reason::ElectionBlocked(Rejection::SurvivorsWithoutData(names)) => {
                names.iter().all(|name| self.machines[name].disk.incomplete).then_some(None)
            }
            Reason::ElectionBlocked(Rejection::NoneEligible(_))
                if open.ballots.iter().any(has_lost_wal) =>
            {
                let longest = open.ballots.iter().max_by_key(|(_, ballot)| ballot.position);
                Some(longest.map(|(name, _)| name.clone()))
            }
            _ => None,
        };
        let Some(candidate) = self.machines.values().find_map(advice) else { return };
        if self.chance.once_in(100) {
            self.note_situation(&"an operator".into(), "gives up a damaged survivor");
            let (epoch, at) = (self.state.epoch(), WallTime(0));
            let request =
                Failover { epoch, candidate, allow_data_loss: true, holder_is_stopped: false, at };
            self.commit(request.into());
        }
    }

    fn is_time_to_split(&self) -> bool {
        self.recovers_during_rewinds
            && self.faults_active
            && self.has_majority()
            && self.names.iter().any(|name| self.is_rewinding(name))
    }

    fn is_rewinding(&self, name: &MemberName) -> bool {
        self.machines[name].agent.as_ref().is_some_and(|it| it.member.job() == Some(Job::Rewind))
    }

    fn plan(&self, split: &Split) -> RecoveryPlan {
        let survivor = |name: &MemberName| {
            let disk = &self.machines[name].disk;
            // `howdah recover` does not rely on such data, even if the rewind has not changed it yet.
            let has_data = disk.system_identifier() == split.state.system_identifier()
                && !disk.incomplete
                && !self.is_rewinding(name);
            let is_known = disk.identity.descends_from(split.state.cluster_id);
            let data_id = (has_data && is_known).then_some(disk.identity.data_id);
            Survivor { name: name.clone(), data_id, has_log: !split.without_log.contains(name) }
        };
        let survivors = split.survivors.iter().map(survivor).collect();
        let plan = RecoveryPlan {
            survivors,
            holder_is_stopped: true,
            overrules: split.rival,
            ..RecoveryPlan::default()
        };
        RecoveryPlan { lost: plan.silent(&split.state), ..plan }
    }

    pub(crate) fn new_group(&self, founder: &MemberName, id: ClusterId) -> NewGroup {
        let (node, last_entry) = (self.node_of(founder).unwrap_or_default(), self.last_entry());
        NewGroup { id, now: self.wall_time(), member: founder.clone(), node, last_entry }
    }

    pub(crate) fn last_entry(&self) -> LastEntry {
        (0, 0, self.next_index() as u64 - 1)
    }

    fn recover_group(&mut self, split: &Split) {
        let (now, plan) = (self.now, self.plan(split));
        let loss = plan.loss(&split.state);
        let is_possible = plan.check(&split.state).is_ok();
        let Some(founder) = split.survivors.first().filter(|_| is_possible) else {
            self.recovery = Recovery::None;
            if split.rival.is_some() {
                self.names.clone().iter().for_each(|name| self.end_agent(name));
            }
            return self.set_apart(|_| false);
        };
        if split.survivors.iter().any(|name| self.is_rewinding(name)) {
            self.note_situation(founder, "it recovers the cluster during a rewind");
        }
        // A leader in maintenance mode has no deadline, so the operator stops the lost machines.
        if self.state.pause_wanted || self.state.paused() {
            let lost =
                self.machines.iter_mut().filter(|(name, _)| !split.survivors.contains(*name));
            lost.for_each(|(_, machine)| machine.crash(now));
        }
        self.set_apart(|name| !split.survivors.contains(name));
        self.machines.values_mut().for_each(|machine| machine.is_outside = true);
        let group = self.new_group(founder, ClusterId(self.state.cluster_id.0 + 1));
        self.lose_proposals();
        if let Some(group) = &mut self.group {
            group.found(founder, now);
        }
        self.end_node(founder);
        if !split.without_log.is_empty() {
            self.note_situation(founder, "it recovers with a survivor that has no log");
        }
        self.forget_later_dismissals(&split.state);
        self.return_to_system_of(&split.state);
        self.keep_only_announced(split.durable.clone(), &loss, &plan);
        self.state = Arc::new(split.state.recovered(&plan, &group));
        self.states.push_back(self.state.clone());
        self.recovery = Recovery::Founded { returns_at: now + self.steps(0, 600) };
        self.note_situation(
            founder,
            match loss {
                Loss::Nothing => "it recovers the cluster without a loss",
                Loss::NotReceivedBy(_) => "it recovers the cluster with a possible loss",
            },
        );
    }
}
