//! Conditions that outlast the random faults: a member with a defect, steps of PostgreSQL that take minutes, and a leader that
//! does not return. An operator repairs them only after the cluster has accepted writes again.

use std::time::Duration;

use howdah_core::cluster::rules::activity::Activity;
use howdah_core::member::UpgradeStep;
use howdah_core::member::host::HostRequest;
use howdah_core::{Change, ChangeKind, MemberName};

use super::Sim;
use super::faults::Fault;
use super::machine::host::Running;

const UNTIL_REPAIRED: Duration = Duration::from_secs(86_400);
/// Work that takes at least this long is not counted as a delay by Howdah.
const LONG: Duration = Duration::from_secs(20);
const LONGEST: Duration = Duration::from_secs(180);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Defect {
    CannotStart,
    CannotPromote,
    /// Its WAL receiver is connected, but confirms nothing.
    IsSilent,
}

/// The kinds of work that grow with the data.
const GROWING: [fn(&HostRequest) -> bool; KINDS_OF_WORK] = [
    |request| matches!(request, HostRequest::Promote { .. }),
    |request| matches!(request, HostRequest::Start(_)),
    |request| matches!(request, HostRequest::Checkpoint),
    |request| matches!(request, HostRequest::ShutDown { .. } | HostRequest::HandOver { .. }),
    |request| matches!(request, HostRequest::PrepareRewind { .. } | HostRequest::Rewind { .. }),
    |request| matches!(request, HostRequest::Copy { .. }),
    |request| matches!(request, HostRequest::FetchWal(_) | HostRequest::AddWal(_)),
    |request| matches!(request, HostRequest::UseCopy { .. } | HostRequest::RemoveOldData),
    |request| matches!(request, HostRequest::PreparePrimary { .. } | HostRequest::AdmitClients),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::Prepare, .. }),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::Stop, .. }),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::Convert, .. }),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::Link, .. }),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::AddFiles { .. }, .. }),
    |request| matches!(request, HostRequest::Upgrade { step: UpgradeStep::Swap { .. }, .. }),
    |request| {
        matches!(
            request,
            HostRequest::Upgrade { step: UpgradeStep::FindOld | UpgradeStep::SwapBack, .. }
        )
    },
];
pub const KINDS_OF_WORK: usize = 16;
/// Random runs choose among the first kinds, which follow from faults. The others need a request, and have trials.
const KINDS_AFTER_FAULTS: usize = 7;

#[derive(Clone, Debug, Default)]
pub(super) struct Lasting {
    are_random: bool,
    defect: Option<(MemberName, Defect)>,
    /// An index of `GROWING`, and how long this work takes on all machines.
    slow: Option<(usize, Duration)>,
    lost: Option<MemberName>,
}

impl Lasting {
    fn defect_of(&self, name: &MemberName) -> Option<Defect> {
        self.defect.as_ref().filter(|(member, _)| member == name).map(|(_, defect)| *defect)
    }

    pub fn can_lead(&self, name: &MemberName) -> bool {
        matches!(self.defect_of(name), None | Some(Defect::IsSilent))
    }

    pub fn can_confirm(&self, name: &MemberName) -> bool {
        matches!(self.defect_of(name), None | Some(Defect::CannotPromote))
    }

    pub fn is_lost(&self, name: &MemberName) -> bool {
        self.lost.as_ref() == Some(name)
    }

    pub fn is_silent(&self, name: &MemberName) -> bool {
        self.defect_of(name) == Some(Defect::IsSilent)
    }

    pub fn prevents(&self, name: &MemberName, request: &HostRequest) -> bool {
        matches!(
            (self.defect_of(name), request),
            (Some(Defect::CannotStart), HostRequest::Start(_))
                | (Some(Defect::CannotPromote), HostRequest::BlockClients)
        )
    }

    /// How much longer than usual the request takes.
    pub fn delay_of(&self, request: &HostRequest) -> Duration {
        self.slow
            .filter(|(kind, _)| GROWING[*kind](request))
            .map_or(Duration::ZERO, |(_, takes)| takes)
    }
}

impl Sim {
    #[must_use]
    pub fn with_lasting_faults(mut self) -> Self {
        self.lasting.are_random = true;
        self
    }

    /// The same cluster, in which this kind of work takes this long on all machines.
    #[must_use]
    pub fn with_slow_work(mut self, kind: usize, takes: Duration) -> Self {
        self.lasting.slow = Some((kind, takes));
        self
    }

    /// Lets the requested activity end without any fault. Each change of leader must then be one that was asked for.
    pub fn end_without_fault(&mut self) -> Result<(), String> {
        let first_epoch = self.state.epoch();
        let is_idle = |sim: &Self| {
            let is_work = |activity| !matches!(activity, Activity::KeepsOldData(_));
            sim.is_healthy() && !sim.has_long_work() && !sim.state.activities().any(is_work)
        };
        // A member needs a moment to begin what it was asked to do.
        let (earliest, limit) = (self.now + LONG, self.now + Duration::from_secs(3 * 3600));
        while self.now < earliest || !is_idle(self) {
            self.checked_step()?;
            let is_election =
                |change: &Change| change.epoch > first_epoch && change.kind == ChangeKind::Election;
            if self.state.changes.back().is_some_and(is_election) {
                return Err(self.error_report("a lease has ended without a fault"));
            }
            if self.now > limit {
                return Err(self.error_report("the activity did not end"));
            }
        }
        Ok(())
    }

    /// Called in each step of the faults. Most runs get a defect, and half of them slow work.
    pub(super) fn begin_lasting_faults(&mut self) {
        if !self.lasting.are_random || self.state.system_identifier().is_none() {
            return;
        }
        if self.lasting.defect.is_none() && self.chance.once_in(1200) {
            let defects = [Defect::CannotStart, Defect::CannotPromote, Defect::IsSilent];
            let (name, defect) = (self.any_member(), defects[self.chance.index_of(&defects)]);
            self.record(format!("{name}: has the defect {defect:?}"));
            self.lasting.defect = Some((name, defect));
        }
        if self.lasting.slow.is_none() && self.chance.once_in(2500) {
            let takes = Duration::from_secs(self.chance.between(LONG.as_secs(), LONGEST.as_secs()));
            self.lasting.slow = Some((self.chance.index_of(&GROWING[..KINDS_AFTER_FAULTS]), takes));
            self.note_situation(&"all members".into(), "have work that takes minutes");
        }
    }

    /// In every second run, the leader's machine fails for good while one member is behind. Returns whether it has.
    pub(super) fn lose_leader(&mut self) -> bool {
        // Without a majority, nothing is promised.
        let is_only_voter = self.state.membership.voters.len() == 1;
        if !self.lasting.are_random || self.chance.once_in(2) || is_only_voter {
            return false;
        }
        let Some(leader) = self.state.held().map(|record| record.holder.clone()) else {
            return false;
        };
        let behind = self.any_member();
        self.inject(&behind, Fault::Lag, super::STEP * 4);
        (0..3).for_each(|_| self.step());
        self.inject(&leader, Fault::MachineCrash, UNTIL_REPAIRED);
        self.lasting.lost = Some(leader);
        true
    }

    pub(super) fn has_long_work(&self) -> bool {
        let mut requests = self
            .machines
            .values()
            .filter_map(|machine| machine.agent.as_ref())
            .flat_map(|agent| &agent.requests);
        requests.any(|running| running.due.since(running.began) >= LONG && self.now < running.due)
    }

    /// Whether the agent gives up its wait for PostgreSQL, which makes progress until the request is due.
    pub(super) fn gives_up(&self, running: &mut Running) -> bool {
        let limit = match running.request {
            HostRequest::Promote { .. } => self.timings.promotion_failed,
            HostRequest::HandOver { .. } => self.timings.shutdown_progress,
            _ => return false,
        };
        running.timer.note_progress(self.now.min(running.due).since(running.began));
        running.timer.idle(self.now.since(running.began)) >= limit && !running.answered
    }

    pub(super) fn repair(&mut self) {
        let Lasting { lost, slow, .. } = std::mem::take(&mut self.lasting);
        lost.iter().for_each(|name| self.start_machine(name));
        while slow.is_some() && self.has_long_work() && self.failure.is_none() {
            self.step();
        }
    }
}
