//! What a leader remembers of its own faults, for rules B1 and B2 in docs/protocol.md.

use super::Member;
use super::decide::{has_room_elsewhere, is_budget_spent, is_fragile};
use crate::cluster::ClusterState;
use crate::cluster::activity::job::Job;
use crate::ids::{BootInstant, Epoch};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Faults {
    /// The primary has ended unasked since the last step.
    has_crashed: bool,
    /// When the primary last crashed, hung or stopped its clients.
    last: Option<BootInstant>,
    /// See `LocalView::stayed`.
    pub stayed: Option<(Epoch, BootInstant)>,
    /// See `LocalView::all_full_at`.
    pub all_full_at: Option<BootInstant>,
    /// See `LocalView::unproven_restart`.
    pub unproven_restart: Option<BootInstant>,
}

impl Member {
    /// Called when the guard reports the end of this server, before it is processed.
    pub(super) fn note_end_of_server(&mut self, pid: i32) {
        let is_asked = self.job().is_some_and(|job| !job.is_short()) || self.postgres.restart;
        self.faults.has_crashed |=
            self.postgres.pid() == Some(pid) && self.postgres.may_write() && !is_asked;
    }

    /// Called before each decision.
    pub(super) fn observe_faults(&mut self, state: &ClusterState) {
        let has_crashed = std::mem::take(&mut self.faults.has_crashed);
        let Some(record) = state.held() else { return };
        if record.holder != self.config.me {
            self.faults = Faults::default();
            // What has failed together with the leader says nothing about this member (rule B3).
            if self.peers.get(&record.holder).is_some_and(|report| is_fragile(&report.status)) {
                self.postgres.copies.excuse();
            }
            return;
        }
        let recovers = self.job() == Some(Job::StartInPlace) && self.has_just_failed();
        let hangs = self.postgres.hangs(self.now, self.config.timings.probe_timeout);
        let is_down = has_crashed
            || recovers
            || self.postgres.may_write() && (hangs || self.stops_clients().is_some());
        if is_down {
            self.faults.last = Some(self.now);
        }
        if self.cannot_serve().is_some() && !has_room_elsewhere(&self.view(state)) {
            self.faults.all_full_at = Some(self.now);
        }
        if (is_down || self.cannot_serve().is_some()) && is_budget_spent(&self.view(state), record)
        {
            self.faults.stayed = Some((record.epoch, self.now));
        }
    }

    /// See `PeerFacts::has_just_failed`.
    pub(super) fn has_just_failed(&self) -> bool {
        self.faults.last.is_some_and(|at| self.now.since(at) < self.config.timings.remedy_helped)
    }
}
