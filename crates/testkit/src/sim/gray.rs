//! Gray faults: a server runs and answers its agent's old session, but clients cannot write. Such a fault ends only with the
//! server. In addition, standbys fall behind and catch up, which must not cost the leader its lease.

use std::time::Duration;

use howdah_core::cluster::history::event::ReleaseReason;
use howdah_core::member::health::Symptom;
use howdah_core::{Decision, MemberName, Reason};

use super::Sim;
use super::faults::Fault;

const SYMPTOMS: [Symptom; 3] = [Symptom::NeedsRestart, Symptom::NoAnswer, Symptom::NoCommits];

impl Sim {
    #[must_use]
    pub fn with_gray_faults(mut self) -> Self {
        self.has_gray_faults = true;
        self
    }

    /// Called in each step of the faults.
    pub(super) fn begin_gray_faults(&mut self) {
        if self.has_gray_faults && self.chance.once_in(900) {
            let name = self.any_member();
            self.inject_gray_fault(&name);
        }
        // As after a bulk load.
        if self.has_gray_faults && self.chance.once_in(600) {
            let lasts = self.steps(100, 400);
            for name in self.names.clone().iter() {
                self.inject(name, Fault::CatchUp, lasts);
            }
        }
    }

    /// After the other faults, the leader gets a gray one. Returns whether it has.
    pub(super) fn disturb_last_leader(&mut self) -> bool {
        let leader = self.state.held().map(|record| record.holder.clone());
        let Some(leader) = leader.filter(|_| self.has_gray_faults) else { return false };
        self.inject_gray_fault(&leader);
        true
    }

    fn inject_gray_fault(&mut self, name: &MemberName) {
        let symptom = SYMPTOMS[self.chance.index_of(&SYMPTOMS)];
        self.inject(name, Fault::Gray(symptom), Duration::ZERO);
    }

    pub(super) fn end_gray_faults(&mut self) {
        let servers = self.machines.values_mut().filter_map(|machine| machine.server.as_mut());
        servers.for_each(|server| server.gray = None);
    }

    /// Whether a restart would not repair the leader's server, and no standby could take over within the promises.
    pub(super) fn lacks_fit_successor(&self, leader: &MemberName) -> bool {
        let gray =
            |name: &MemberName| self.machines[name].server.as_ref().map(|server| server.gray);
        if matches!(gray(leader), None | Some(None | Some(Symptom::NeedsRestart))) {
            return false;
        }
        let end = self.machines[leader].disk.wal.end;
        let is_fit = |name: &MemberName| {
            let own = self.machines[name].disk.wal.end;
            let lag = end.lsn.bytes_since(own.lsn);
            // It lacks all that this leader has written, and will never receive it.
            let is_stranded = own.timeline != end.timeline && !self.lasting.can_confirm(name);
            gray(name) == Some(None)
                && !is_stranded
                && self.reach_of(name).is_some()
                && self.state.site_may_lead(name)
                && self.state.restrictions(name).permit_leading()
                && (self.state.may_be_synchronous() || self.state.settings.permits_lag(lag))
        };
        let can_close = self.state.sync.record().is_some_and(|sync| {
            let voters = sync.elections.voters.iter().filter(|voter| {
                voter.member != *leader
                    && self.reach_of(&voter.member).is_some()
                    && self.machines[&voter.member].disk.identity.data_id == voter.data_id
            });
            voters.count() >= sync.elections.votes
        });
        self.state.may_be_synchronous() && !can_close || !self.state.members.keys().any(is_fit)
    }

    /// Rule W4: a leader does not resign for the sake of standbys that have all been streaming from it for a while.
    pub(super) fn check_resignation(&mut self, name: &MemberName, decision: &Decision) {
        let Reason::GivesUpLease { reason: ReleaseReason::StandbysCannotConnect, .. } =
            decision.reason
        else {
            return;
        };
        let Some(sync) = self.state.sync.record() else { return };
        let streams = |voter: &MemberName| {
            let machine = &self.machines[voter];
            machine.streams_from(name)
                && self.now.since(machine.steady_since) > self.timings.status_valid
        };
        if self.has_gray_faults && sync.elections.voters.iter().all(|voter| streams(&voter.member))
        {
            self.fail(format!("{name} resigns although its standbys are connected"));
        }
    }
}
