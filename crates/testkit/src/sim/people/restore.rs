//! Restores of the whole cluster: the archive, the operator who begins and cancels them, and the runner's actions.

use std::time::Duration;

use howdah_core::cluster::backup::{BackupCommand, RestorePlan, Run, StoreTask, Target};
use howdah_core::member::host::HostEvent;
use howdah_core::procedure::{Restore, RestoreAction, RestoreAnswer};
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Command, Epoch, Lsn, MemberName, Position, WallTime};

use crate::sim::Sim;
use crate::sim::machine::host::Machine;
use crate::sim::machine::procedures::{Runners, Running, Simulated};
use crate::wal::Wal;

#[derive(Clone, Debug, Default)]
pub(crate) struct Restores {
    pub are_random: bool,
    /// States of the WAL that leaders have archived, including those of abandoned timelines.
    archive: Vec<Wal>,
    /// The target of each restore, in the order of the task ids.
    targets: Vec<Wal>,
    /// The epoch that the last restore has begun.
    pub epoch: Epoch,
}

impl Simulated for Restore {
    fn due(sim: &Sim, name: &MemberName) -> Option<Self> {
        // Most steps of time have no restore, and need no view.
        sim.applied_by(name)?.backups.restoring.as_ref()?;
        sim.with_view(name, Self::due)?
    }

    fn slot(runners: &mut Runners) -> &mut Option<Running<Self>> {
        &mut runners.restore
    }

    fn takes(sim: &mut Sim, action: &RestoreAction) -> Duration {
        if matches!(action, RestoreAction::Recover(_)) { sim.steps(5, 60) } else { Duration::ZERO }
    }

    fn perform(sim: &mut Sim, name: &MemberName, action: RestoreAction) -> Option<Self::Answer> {
        let (now, state) = (sim.now, sim.applied_by(name)?);
        let wal = sim.restored_wal(state, state.backups.begun)?;
        if matches!(action, RestoreAction::Recover(_)) && sim.goes_wrong(10) {
            return Some(Err(Diagnostic("simulated".to_owned())));
        }
        let machine = sim.machines.get_mut(name)?;
        match action {
            RestoreAction::Recover(_) => machine.disk.copy = Some(wal),
            RestoreAction::Replace { keep_old } => {
                machine.tell(now, HostEvent::RestoreReady { keep_old })
            }
            RestoreAction::ReadFork(_) => {
                return Some(Ok(RestoreAnswer::Fork(*machine.disk.wal.history.last()?)));
            }
        }
        Some(Ok(RestoreAnswer::Recovered { keep_old: true }))
    }
}

impl Sim {
    /// Lets an operator restore the cluster during the faults, and cancel some of the restores.
    #[must_use]
    pub fn with_restores(mut self) -> Self {
        self.restores.are_random = true;
        self
    }

    /// Begins a restore every 20 seconds on average, and cancels it after 10.
    pub(crate) fn request_restores(&mut self) {
        if !self.restores.are_random {
            return;
        }
        if self.chance.once_in(100) {
            self.archive_wal();
        }
        if let Some(run) = &self.state.backups.running {
            let runner = run.runner.clone();
            if self.chance.once_in(200) {
                self.cancel_restore();
            } else if self.is_lost_and_dispensable(&runner) && self.chance.once_in(40) {
                self.abandon_task();
            }
        } else if !self.restores.archive.is_empty() && self.chance.once_in(400) {
            let nth = self.chance.between(0, self.restores.archive.len() as u64 - 1);
            let runner = self.any_member();
            self.begin_restore(runner, usize::try_from(nth).unwrap_or(0));
        }
    }

    /// Notes the WAL of the leader, if it is open for writes, as a possible target. Returns the number of this target.
    pub(crate) fn archive_wal(&mut self) -> Option<usize> {
        let record = self.state.followable()?;
        let machine = &self.machines[&record.holder];
        let server = machine.server.as_ref().filter(|server| server.admits_clients())?;
        server.primary_epoch.filter(|epoch| *epoch == record.epoch)?;
        let (epoch, wal) = (record.epoch, machine.disk.wal.clone());
        if self.state.backups.archive.is_none() {
            let (destination, from, at) = ("/backups".to_owned(), Position::default(), WallTime(0));
            let open = BackupCommand::Open {
                epoch,
                destination,
                segment_size: 1 << 24,
                from,
                beside: None,
                at,
            };
            self.commit(Command::Backup(open));
        }
        self.restores.archive.push(wal);
        Some(self.restores.archive.len() - 1)
    }

    pub(crate) fn begin_restore(&mut self, runner: MemberName, target: usize) {
        let wal = self.restores.archive[target].clone();
        let plan = RestorePlan {
            keeps_closed: false,
            target: Target::Lsn(wal.end.lsn),
            backup: "b".to_owned(),
            timeline: wal.end.timeline,
            must_reach: Lsn(0),
            needs_all_wal: false,
        };
        self.begin_task(runner, StoreTask::Restore(plan));
        self.restores.targets.resize(self.state.backups.begun as usize, wal);
    }

    /// Begins a restore to the last target that was noted, or a backup.
    pub(crate) fn begin_on_standby(&mut self, is_restore: bool) {
        let target = self.restores.archive.len().checked_sub(1).or_else(|| self.archive_wal());
        match target.filter(|_| is_restore) {
            Some(target) => self.begin_restore("n2".into(), target),
            None => self.begin_task("n2".into(), StoreTask::Backup { full: true }),
        }
    }

    fn begin_task(&mut self, runner: MemberName, task: StoreTask) {
        let (id, epoch) = (self.state.backups.begun + 1, self.state.epoch());
        let run =
            Run { id, task, runner, epoch, at: WallTime(0), slot: None, attempt: 0, store: None };
        self.commit(Command::Backup(BackupCommand::Begin(run)));
    }

    pub(crate) fn cancel_restore(&mut self) {
        let (id, cause) = (self.state.backups.begun, Diagnostic("cancelled".to_owned()));
        self.commit(Command::Backup(BackupCommand::CancelRestore { id, cause, at: WallTime(0) }));
    }

    /// Ends the running task, even a restore that is decided.
    pub(crate) fn abandon_task(&mut self) {
        let (id, result) = (self.state.backups.begun, Err(Diagnostic("abandoned".to_owned())));
        let end = BackupCommand::End { id, result, recoverable_since: None, at: WallTime(0) };
        self.commit(Command::Backup(end));
    }

    /// Whether the runner is unreachable, and the other members can continue without its data and without an operator.
    fn is_lost_and_dispensable(&self, runner: &MemberName) -> bool {
        let is_current = |Machine { disk, .. }: &Machine| {
            let foreign = self.state.timelines.foreign_from(disk.wal.end, &disk.wal.history);
            disk.system.is_some() && !disk.incomplete && foreign.is_none()
        };
        !self.machines[runner].connected(self.now)
            && !self.needs(runner)
            && self.machines.iter().all(|(name, machine)| name == runner || is_current(machine))
    }

    /// Whether a restore is running, or has failed and no leader was elected since. A further loss of data could then
    /// leave no member that can lead.
    pub(crate) fn is_near_restore(&self) -> bool {
        let backups = &self.state.backups;
        let last = backups.results.back().map(|ended| ended.run.epoch);
        self.state.awaits_other_data() || last == Some(self.state.epoch())
    }

    /// The WAL that the restore `id` must produce, if `state` says that it is running.
    fn restored_wal(&self, state: &ClusterState, id: u64) -> Option<Wal> {
        let mut wal = self.restores.targets.get(usize::try_from(id).ok()? - 1)?.clone();
        wal.fork(state.backups.restoring.as_ref()?.timeline);
        Some(wal)
    }

    /// Called after a restore has granted the lease. The new leader must have the data of the target.
    pub(crate) fn check_restore(&mut self, before: &ClusterState) {
        let Some(run) = &before.backups.running else { return };
        let found = &self.machines[&run.runner].disk.wal;
        if self.restored_wal(before, run.id).as_ref() != Some(found) {
            let what =
                format!("{} leads after a restore, but has WAL up to {}", run.runner, found.end);
            self.fail(what);
        }
        self.forget_commits();
        self.restores.epoch = self.state.epoch();
    }
}
