//! An operator who makes mistakes (rule S13): `recover` and `adopt` on machines that were removed, replaced or copied,
//! Raft directories that are moved away, and disks of tablespaces that are not mounted.
//!
//! The invariant is that no acknowledged commit is destroyed unless the operator has accepted this very loss.

use std::collections::BTreeMap;
use std::sync::Arc;

use howdah_core::cluster::command::Failover;
use howdah_core::cluster::plans::recovery::{NewGroup, RecoveryPlan, Survivor};
use howdah_core::cluster::plans::succession::{
    Addresses, Greeting, Own, Reaction, Standing, awaited_before_founding,
};
use howdah_core::{
    BootInstant, ClusterId, ClusterState, DataId, LeaderRecord, MemberName, WallTime,
};

use crate::sim::Sim;

#[derive(Clone, Debug, Default)]
pub(crate) struct Careless {
    strays: Vec<Stray>,
    /// The machines that have lost their Raft directory and not joined again, with the members that they remember.
    without_log: BTreeMap<MemberName, Addresses>,
}

/// A machine with the files of a member, which is not that member's machine.
#[derive(Clone, Debug)]
struct Stray {
    state: Arc<ClusterState>,
    data_id: DataId,
    /// The group that a command would found there.
    group: NewGroup,
    /// `None` until the operator has run that command.
    founded: Option<Founded>,
}

#[derive(Clone, Debug)]
struct Founded {
    /// The cluster had removed or replaced the machine by then, so its operator cannot give up the cluster's data.
    was_dismissed: bool,
    /// The operator has declared that the cluster accepts no writes from this time on.
    ended_by: BootInstant,
    in_reach_at: BootInstant,
}

impl Sim {
    /// Like [`Self::with_membership`], but the operator makes mistakes, too.
    #[must_use]
    pub fn with_careless_operator(self) -> Self {
        Self { careless: Some(Careless::default()), ..self.with_membership() }
    }

    /// Makes a mistake every four seconds on average.
    pub(crate) fn make_mistakes(&mut self) {
        if self.careless.is_none() || !self.chance.once_in(80) {
            return;
        }
        let name = self.any_member();
        match self.chance.between(0, 7) {
            0 => self.leave_stray(&name),
            1 => self.move_raft_directory(&name),
            2 => self.unmount_tablespace(&name),
            _ => self.found_on_stray(),
        }
    }

    /// Keeps a copy of the machine's present files.
    pub(crate) fn leave_stray(&mut self, name: &MemberName) {
        let Some(machine) = self.machines.get(name) else { return };
        let state = self.applied_by(name).filter(|it| it.members.contains_key(name)).cloned();
        let Some(state) = state.filter(|it| it.leader.is_some()) else { return };
        let (data_id, node) = (machine.disk.identity.data_id, state.members[name].node_id);
        let group = NewGroup {
            node,
            last_entry: (0, 0, machine.applied as u64),
            ..self.new_group(name, ClusterId(self.now.0))
        };
        if let Some(careless) = &mut self.careless {
            careless.strays.push(Stray { state, data_id, group, founded: None });
        }
    }

    /// The machine is out of reach of the members, or the command would be refused.
    fn found_on_stray(&mut self) {
        let waits = |it: &Stray| it.founded.is_none();
        let Some(careless) = &mut self.careless else { return };
        let Some(nth) = careless.strays.iter().rposition(waits) else { return };
        let Stray { state, data_id, group, .. } = careless.strays.remove(nth);
        let group = NewGroup { now: self.wall_time(), ..group };
        let survivor =
            Survivor { name: group.member.clone(), data_id: Some(data_id), has_log: true };
        let plan = RecoveryPlan {
            survivors: vec![survivor],
            holder_is_stopped: true,
            ..RecoveryPlan::default()
        };
        let plan = RecoveryPlan { lost: plan.silent(&state), ..plan };
        let state = match self.chance.once_in(3) || plan.check(&state).is_err() {
            true => state.for_other_data(&group),
            false => state.recovered(&plan, &group),
        };
        let founded = Founded {
            was_dismissed: !is_recorded(&self.state, &group)
                && self.state.cluster_id == state.succession().first,
            ended_by: self.now + self.state.settings.ttl() * 3,
            in_reach_at: self.now + self.steps(0, 600),
        };
        self.note_situation(&group.member, "an operator founds a group on a stray copy of it");
        let stray = Stray { state: Arc::new(state), data_id, group, founded: Some(founded) };
        self.careless.iter_mut().for_each(|it| it.strays.push(stray.clone()));
    }

    /// A recovery continues from the survivors' state. If the lost members have dismissed a machine after that, the
    /// operator gives up this entry of the log together with their commits, and no member can know of it.
    pub(crate) fn forget_later_dismissals(&mut self, kept: &ClusterState) {
        for Stray { group, founded, .. } in
            self.careless.iter_mut().flat_map(|careless| &mut careless.strays)
        {
            if let Some(founded) = founded {
                founded.was_dismissed &= !is_recorded(kept, group);
            }
        }
    }

    /// The machine keeps its data. If too few logs remained, the operator would need `recover`; see `split`.
    fn move_raft_directory(&mut self, name: &MemberName) {
        let is_possible =
            self.has_settled_group() && !self.is_recovering() && self.node_of(name).is_some();
        let Some(group) = self.group.as_mut().filter(|it| is_possible && it.voters.len() > 1)
        else {
            return;
        };
        group.new_node(name);
        self.end_node(name);
        let mut remembered = self.state.addresses();
        remembered.remove(name);
        self.careless
            .iter_mut()
            .for_each(|it| _ = it.without_log.insert(name.clone(), remembered.clone()));
        self.note_situation(name, "its Raft directory is moved away");
    }

    /// A new node cannot end the maintenance mode of its predecessor, which might run on another machine. The operator
    /// follows the hint of `howdah resume`.
    pub(crate) fn confirm_stopped_holder(&mut self) {
        let needs_word = |it: &&LeaderRecord| {
            it.paused && it.node_replaced && !self.machines[&it.holder].is_primary()
        };
        let Some(epoch) = self.state.held().filter(needs_word).map(|it| it.epoch) else { return };
        if !self.state.failover.as_ref().is_some_and(|it| it.holder_is_stopped) {
            let (candidate, at) = (None, WallTime(0));
            self.commit(
                Failover { epoch, candidate, allow_data_loss: false, holder_is_stopped: true, at }
                    .into(),
            );
        }
    }

    fn unmount_tablespace(&mut self, name: &MemberName) {
        let (back, until) = (self.now + self.steps(2, 40), self.now + self.steps(40, 400));
        if let Some(machine) = self.machines.get_mut(name) {
            machine.crash(back);
            machine.unmounted_until = until;
        }
        self.note_situation(name, "it restarts without its tablespace");
    }

    /// Called in each step.
    pub(crate) fn run_strays(&mut self) {
        let Some(mut careless) = self.careless.take() else { return };
        careless.without_log.retain(|name, remembered| self.looks_for_group(name, remembered));
        careless.strays.retain(|stray| match &stray.founded {
            Some(founded) if self.now >= founded.in_reach_at => {
                self.greet(stray, founded).is_none()
            }
            _ => true,
        });
        self.careless = Some(careless);
    }

    /// The machine's configuration names no partner, like that of a cluster's first member.
    fn looks_for_group(&mut self, name: &MemberName, remembered: &Addresses) -> bool {
        let machine = &self.machines[name];
        let is_alone = machine.agent.is_some() && machine.is_cut(self.now);
        if is_alone && awaited_before_founding(remembered, |_| false).is_empty() {
            self.fail(format!("{name} founds a second cluster with its data"));
        }
        !self.machines[name].connected(self.now)
    }

    /// Lets the stray group greet a member that has the whole log; `None` if none is in reach.
    fn greet(&mut self, stray: &Stray, founded: &Founded) -> Option<()> {
        let is_current = |name: &&MemberName| {
            self.machines[*name].connected(self.now)
                && self.applied_by(name).is_some_and(|it| Arc::ptr_eq(it, &self.state))
        };
        let member = self.names.iter().find(is_current)?.clone();
        let (greeting, own) = (
            greeting(&stray.group.member, &stray.state, self.wall_time()),
            Own { member: &member, last_entry: self.last_entry() },
        );
        match self.state.react(own, &greeting) {
            Some(Reaction::Join(_) | Reaction::AdoptAgain(_)) => {
                self.check_accepted(&member, founded)
            }
            Some(Reaction::Stop(_)) if founded.was_dismissed => {
                self.fail(format!("{member} stops for a dismissed machine"))
            }
            Some(Reaction::Stop(_)) if !self.may_recover() => return None,
            Some(Reaction::Stop(rival)) => {
                self.note_situation(&member, "it stops for another side");
                let lasts = self.steps(10, 300);
                self.stop_for(rival.group.group, lasts);
            }
            Some(Reaction::Reject { .. }) => {
                self.note_situation(&member, "it rejects another group")
            }
            Some(Reaction::Report(_)) | None => {}
        }
        Some(())
    }

    /// The member would give up its data for that of the stray machine. The run continues without that machine.
    fn check_accepted(&mut self, member: &MemberName, founded: &Founded) {
        // The operator has confirmed that the server of a leader in maintenance mode is stopped.
        let has_written =
            self.durable.last_acknowledgement > founded.ended_by && !self.state.paused();
        if founded.was_dismissed {
            self.fail(format!("{member} joins the group of a dismissed machine"));
        } else if has_written {
            self.fail(format!(
                "{member} joins a group that lacks commits which no operator has given up"
            ));
        }
    }
}

/// Whether the founder of this group is still the machine of its member.
fn is_recorded(state: &ClusterState, group: &NewGroup) -> bool {
    state.any_member(&group.member).is_some_and(|member| member.node_id == group.node)
}

/// The stray group has been renewing its lease until now.
fn greeting(member: &MemberName, state: &ClusterState, now: WallTime) -> Greeting {
    let (group, members) = (Some(state.succession()), state.addresses());
    let standing =
        Standing { group: group.clone(), members, last_renewal: Some(now), ..Standing::default() };
    Greeting { member: member.clone(), newest: group, standing }
}
