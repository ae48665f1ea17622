//! The fourth promise of docs/safety.md: faults that the workload causes, and that therefore follow the leader. After each
//! burst of them, the leader has changed at most once, the standbys have their data, and the cluster is healthy again.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::member::health::Symptom;
use howdah_core::member::host::HostRequest;
use howdah_core::{BootInstant, Epoch, MemberName};

use super::faults::Fault;
use super::machine::host::Running;
use super::{RECOVERY_LIMIT, Sim};

/// What the clients do to each primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// A statement crashes the server, 3 to 7 s after it has begun to admit clients.
    Crashes,
    /// After the same time, its commits hang until it ends.
    Hangs,
    /// The WAL fills the queues of all disks, which then need up to 20 s for a sync.
    BulkLoad,
}

pub const CAUSES: [Cause; 3] = [Cause::Crashes, Cause::Hangs, Cause::BulkLoad];

/// The requests of which a repair consists.
const REPAIR_STEPS: [fn(&HostRequest) -> bool; STEPS_OF_REPAIRS] = [
    |request| matches!(request, HostRequest::PrepareRewind { .. }),
    |request| matches!(request, HostRequest::Rewind { .. }),
    |request| matches!(request, HostRequest::Copy { .. }),
    |request| matches!(request, HostRequest::UseCopy { .. }),
    |request| matches!(request, HostRequest::Start(_)),
    |request| matches!(request, HostRequest::Follow(_)),
];
pub const STEPS_OF_REPAIRS: usize = 6;

#[derive(Clone, Debug, Default)]
pub(super) struct Workload {
    is_realistic: bool,
    /// The present cause, and its end.
    cause: Option<(Cause, BootInstant)>,
    /// When it strikes next.
    due: Option<BootInstant>,
}

impl Workload {
    /// Whether causes follow the leader, and a rewind copies the WAL of its source.
    pub fn is_realistic(&self) -> bool {
        self.is_realistic
    }
}

impl Sim {
    #[must_use]
    pub fn with_workload_faults(mut self) -> Self {
        self.workload.is_realistic = true;
        self
    }

    /// Called in each step of the random faults, with which these causes then overlap.
    pub(super) fn begin_workload_faults(&mut self) {
        if self.workload.is_realistic && self.chance.once_in(400) {
            let cause = CAUSES[self.chance.index_of(&CAUSES)];
            let lasts = self.steps(100, 600);
            self.begin_cause(cause, lasts);
        }
    }

    pub(super) fn run_workload(&mut self) -> Option<()> {
        let now = self.now;
        let (cause, _) = self.workload.cause.filter(|(_, until)| now < *until)?;
        let Some(primary) = self.writable_member() else {
            return self.workload.due.take().map(drop);
        };
        let wait = self.steps(60, 140);
        if now < *self.workload.due.get_or_insert(now + wait) {
            return None;
        }
        self.workload.due = None;
        match cause {
            Cause::Crashes => {
                // The statement leaves WAL that no standby has.
                self.write(500);
                self.fail_source(&primary, Fault::PostgresCrash, Duration::ZERO);
            }
            Cause::Hangs => self.inject(&primary, Fault::Gray(Symptom::NoCommits), Duration::ZERO),
            // The load waits for the disks, too.
            Cause::BulkLoad if self.machines.values().any(|machine| now < machine.busy_until) => {}
            Cause::BulkLoad => {
                for name in self.names.clone().iter() {
                    let queue = self.steps(0, 400);
                    self.machines.get_mut(name)?.busy_until = now + queue;
                }
                self.record("a bulk load fills the queues of the disks".to_owned());
            }
        }
        Some(())
    }

    /// Injects a fault into the primary, which ends the rewinds from it.
    fn fail_source(&mut self, primary: &MemberName, fault: Fault, lasts: Duration) {
        self.inject(primary, fault, lasts);
        let agents = self.machines.values_mut().filter_map(|machine| machine.agent.as_mut());
        for running in agents.flat_map(|agent| &mut agent.requests) {
            if matches!(running.request, HostRequest::Rewind { .. }) {
                running.due = self.now;
            }
        }
    }

    fn writable_member(&self) -> Option<MemberName> {
        let accepts = |name: &&MemberName| {
            self.machines[*name].server.as_ref().is_some_and(|server| server.accepts_writes())
        };
        self.names.iter().find(accepts).cloned()
    }

    /// When a majority of the disks has written an entry that is proposed now.
    pub(super) fn log_is_written_at(&self) -> BootInstant {
        let mut ends = Vec::from_iter(self.machines.values().map(|machine| machine.busy_until));
        ends.sort_unstable();
        ends.get(ends.len() / 2).copied().unwrap_or_default()
    }

    /// Runs without faults until the cluster is healthy.
    pub fn until_healthy(mut self) -> Result<Self, String> {
        self.await_repairs().map(|()| self)
    }

    pub(super) fn begin_cause(&mut self, cause: Cause, lasts: Duration) {
        self.workload.cause = Some((cause, self.now + lasts));
    }

    /// Lets this cause last for some time in a healthy cluster, and checks the promise.
    pub fn burst(&mut self, cause: Cause, lasts: Duration) -> Result<(), String> {
        let first_epoch = self.state.epoch();
        self.begin_cause(cause, lasts);
        self.outlast_cause(0)?;
        self.end_gray_faults();
        self.await_repairs()?;
        self.check_changes_since(first_epoch, u64::from(cause != Cause::BulkLoad))
    }

    /// Runs until the present cause ends, if there is one. Other faults explain the copies of this many members.
    pub(super) fn outlast_cause(&mut self, excused_copies: usize) -> Result<(), String> {
        let mut copying = BTreeSet::new();
        while self.workload.cause.is_some_and(|(_, until)| self.now < until) {
            self.checked_step()?;
            let is_copy = |running: &Running| matches!(running.request, HostRequest::Copy { .. });
            copying.extend(self.names.iter().filter(|name| self.runs(name, is_copy)).cloned());
            if copying.len() > excused_copies {
                return Err(self.error_report("the workload has cost a standby its data"));
            }
        }
        Ok(())
    }

    pub(super) fn check_changes_since(&self, epoch: Epoch, permitted: u64) -> Result<(), String> {
        match self.state.epoch().0 - epoch.0 {
            changes if changes > permitted => {
                Err(self
                    .error_report(&format!("the workload has changed the leader {changes} times")))
            }
            _ => Ok(()),
        }
    }

    /// When a repair has reached this step, its source gets `fault`. Returns whether the repair had this step.
    pub fn disturb_repair(&mut self, step: usize, fault: Fault) -> Result<bool, String> {
        let source = self.run_repair_to(|running, _| REPAIR_STEPS[step](&running.request))?;
        if let Some(source) = &source {
            self.fail_source(source, fault, Duration::from_secs(10));
        }
        self.await_repairs().map(|()| source.is_some())
    }

    /// Cuts the leader off, so that it must be repaired, and keeps the third member behind. Returns the source of the repair as
    /// soon as a request of that repair `is_wanted` at the given time, and `None` if none ever is.
    pub(super) fn run_repair_to(
        &mut self,
        is_wanted: impl Fn(&Running, BootInstant) -> bool,
    ) -> Result<Option<MemberName>, String> {
        let first = self.writable_member().ok_or("there is no primary")?;
        self.inject(&first, Fault::Isolation, Duration::from_secs(8));
        let limit = self.now + Duration::from_secs(60);
        while self.now < limit {
            self.checked_step()?;
            let Some(second) = self.writable_member().filter(|name| *name != first) else {
                continue;
            };
            self.write(10);
            for (name, machine) in &mut self.machines {
                if ![&first, &second].contains(&name) {
                    machine.lags_until = self.now + Duration::from_secs(1);
                }
            }
            if self.runs(&first, |running| is_wanted(running, self.now)) {
                return Ok(Some(second));
            }
        }
        Ok(None)
    }

    /// Whether this member's agent is waiting for such a request.
    fn runs(&self, name: &MemberName, is_wanted: impl Fn(&Running) -> bool) -> bool {
        self.machines[name].agent.iter().flat_map(|agent| &agent.requests).any(is_wanted)
    }

    fn await_repairs(&mut self) -> Result<(), String> {
        let (earliest, limit) = (self.now + Duration::from_secs(20), self.now + RECOVERY_LIMIT);
        while self.now < earliest || !self.is_healthy() {
            self.checked_step()?;
            if self.now > limit {
                return Err(self.error_report("the cluster has not returned to full health"));
            }
        }
        Ok(())
    }
}
