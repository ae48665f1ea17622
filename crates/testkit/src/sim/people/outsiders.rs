//! What people do to machines behind Howdah's back, in the runs with an odd seed: they restore snapshots, bring in
//! other data, and lose a leader for good. An election may then need an operator.

use crate::sim::Exception;
use std::time::Duration;

use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::command::Failover;
use howdah_core::{BootInstant, Command, MemberName, WallTime};

use crate::sim::machine::host::Disk;
use crate::sim::{STEP, Sim};

/// After the faults, the operator intervenes in an election at this interval.
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Clone, Debug, Default)]
pub(crate) struct Outsiders {
    are_active: bool,
    /// The run begins with servers that another program controls.
    pub takes_over: bool,
    /// The `Wal::writer` of the cluster's data.
    pub writer: u8,
    last_writer: u8,
    /// A machine was restored from a snapshot, so commits may be on no disk any more.
    pub has_rolled_back: bool,
    pub has_lost_leader: bool,
    blocked_since: Option<BootInstant>,
    interventions: usize,
}

impl Outsiders {
    pub fn for_seed(seed: u64) -> Self {
        Self { are_active: seed % 2 == 1, takes_over: seed % 4 == 3, ..Self::default() }
    }
}

impl Sim {
    /// Called in each step of the faults.
    pub(crate) fn let_outsiders_act(&mut self) {
        if !self.outsiders.are_active || self.is_near_restore() || self.is_recovering() {
            return;
        }
        self.lose_new_leader();
        if !self.chance.once_in(100) {
            return;
        }
        let name = self.any_member();
        match self.chance.between(0, 7) {
            0..=4 => self.take_snapshot(&name),
            5 | 6 => self.lose_power_and_restore(&name),
            _ => self.bring_foreign_data(&name),
        }
    }

    pub(crate) fn take_snapshot(&mut self, name: &MemberName) {
        if let Some(machine) = self.machines.get_mut(name) {
            machine.image = Some(machine.disk.clone());
        }
    }

    /// The machine must not be running.
    pub(crate) fn restore_snapshot(&mut self, name: &MemberName) {
        let Some(machine) = self.machines.get_mut(name) else { return };
        let Some(image) = machine.image.take() else { return };
        machine.disk = image;
        self.outsiders.has_rolled_back = true;
        self.note_situation(name, "its machine was restored from a snapshot");
    }

    /// The machine is restored from its snapshot, in half of the cases after all machines have lost power.
    fn lose_power_and_restore(&mut self, name: &MemberName) {
        let has_data = |disk: &Disk| disk.system.is_some() && !disk.incomplete;
        // The simulated log is not restored, so it would contain a ballot that the member has forgotten.
        let may_have_voted = self.state.election.is_some() || self.state.barrier_pending();
        if may_have_voted || !self.machines[name].image.as_ref().is_some_and(has_data) {
            return;
        }
        let all = self.chance.once_in(2);
        for other in self.names.clone().iter().filter(|other| all || *other == name) {
            let back = self.now + self.steps(10, 200);
            if let Some(machine) = self.machines.get_mut(other) {
                machine.crash(back);
            }
        }
        self.restore_snapshot(name);
    }

    /// The machine is replaced by one with a copy of its data that was used for a test, and has more WAL.
    fn bring_foreign_data(&mut self, name: &MemberName) {
        let old = self.machines[name].disk.clone();
        if old.system.is_none()
            || old.incomplete
            || self.restores.are_random
            || !self.may_lose(name)
        {
            return;
        }
        self.replace_machine(name, STEP * 10);
        self.outsiders.last_writer += 1;
        let Some(Disk { system, wal, was_writable, .. }) =
            self.machines.get_mut(name).map(|it| &mut it.disk)
        else {
            return;
        };
        (*system, *wal, *was_writable) = (old.system, old.wal, true);
        (wal.writer, wal.end.lsn.0) = (self.outsiders.last_writer, wal.end.lsn.0 + 500_000);
        self.note_situation(name, "its machine was replaced by one with other data");
    }

    /// A new leader is lost for good after it has recorded its timeline, and before it has admitted clients.
    fn lose_new_leader(&mut self) {
        let leader = self.state.followable().filter(|_| self.state.barrier_pending());
        let Some(name) = leader.map(|record| record.holder.clone()) else { return };
        // Rewinds that have begun could leave no member with usable data.
        let mut jobs = self.machines.values().filter_map(|it| it.agent.as_ref()?.member.job());
        let is_replacing = jobs.any(|job| matches!(job, Job::Rewind | Job::Clone));
        let is_dispensable = self.others_have_data(&name) && !self.needs(&name) && !is_replacing;
        if is_dispensable && !self.outsiders.has_lost_leader && self.chance.once_in(30) {
            self.outsiders.has_lost_leader = true;
            // Until then, the guard would have killed the server, so the replacement is no second primary.
            self.replace_machine(&name, self.timings.ttl);
            self.note_situation(&name, "its machine was lost before it admitted clients");
        }
    }

    /// Only a backup can help: the leader was lost for good while all others rewound their data from it, or a snapshot with
    /// foreign data, or from before an upgrade, has replaced the last copy of the cluster's.
    pub(crate) fn has_lost_all_data(&self) -> bool {
        let disks = || self.machines.values().map(|it| &it.disk);
        let is_lost = |disk: &Disk| disk.system.is_none() || disk.incomplete;
        let is_foreign = |disk: &Disk| {
            !is_lost(disk)
                && (disk.wal.writer != self.outsiders.writer
                    || !self.has_current_system(disk) && disk.upgraded.is_none())
        };
        let has_cause = self.outsiders.has_lost_leader
            || self.outsiders.has_rolled_back && disks().any(is_foreign);
        has_cause && disks().all(|disk| is_lost(disk) || is_foreign(disk))
    }

    /// If a snapshot or a lost leader may have destroyed commits, an operator accepts their loss, and later names each
    /// member. In all other runs, the cluster must recover without help.
    pub(crate) fn help_blocked_election(&mut self) {
        // After the loss of a leader, the other complete member may have begun a rewind, or there may be none. After a
        // restore, the others may have only the data from before it.
        let may_be_alone = self.state.sync.record().is_none() || self.restores.are_random;
        let lacks_ballots =
            self.outsiders.has_lost_leader && (may_be_alone || self.needs(&MemberName::default()));
        // A restore can fail after it has replaced the leader's data, while a synchronous standby is lost, too.
        let is_unproven =
            self.restores.are_random && self.report.exception == Some(Exception::CommitsUnproven);
        let is_blocked = (self.outsiders.has_rolled_back || lacks_ballots || is_unproven)
            && self.state.election.is_some();
        let since = self.outsiders.blocked_since.unwrap_or(self.now);
        self.outsiders.blocked_since = is_blocked.then_some(since);
        if !is_blocked || self.now.since(since) < PATIENCE {
            return;
        }
        let nth = self.outsiders.interventions.checked_sub(1);
        let has_data = |name: &&MemberName| self.machines[*name].disk.system.is_some();
        let candidate =
            nth.and_then(|nth| self.names.iter().filter(has_data).cycle().nth(nth).cloned());
        (self.outsiders.blocked_since, self.outsiders.interventions) =
            (None, self.outsiders.interventions + 1);
        self.note_situation(&"an operator".into(), "accepts the loss of commits");
        let (epoch, at) = (self.state.epoch(), WallTime(0));
        let request =
            Failover { epoch, candidate, allow_data_loss: true, holder_is_stopped: false, at };
        self.commit(Command::from(request));
    }
}
