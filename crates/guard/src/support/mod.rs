//! Support, the short lease that the guards renew among themselves (docs/early-elections.md). This module reads no clock and
//! has no socket, so that the simulation and the model checker can run it, too.
//!
//! Each guard has both sides: it sends beats while its member leads, and answers those of another leader.

pub mod datagram;
mod pace;
pub mod promise;

use std::collections::BTreeSet;

use howdah_core::support::{SupportReport, Terms};
use howdah_core::{BootInstant, ClusterState, Epoch, Incarnation, MemberName};

use crate::wire::{Armed, Refusal};
pub use pace::Pace;
use pace::{Listener, Rounds};
use promise::{Backing, Beat, Margins, Promise};

impl Pace {
    /// The pace that the settings ask for. Terms can still be in force after they were switched off.
    pub fn of(state: &ClusterState) -> Self {
        let timings = state.settings.timings();
        Self {
            promise: state.settings.failover_after().unwrap_or(timings.failover_after),
            longest_promise: timings.failover_after_max,
            forget_after: timings.supporter_silence,
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct Support {
    backing: Backing,
    rounds: Rounds,
    promise: Promise,
    listener: Listener,
    /// Beats are sent even if no terms are enforced.
    is_wanted: bool,
    is_suspended: bool,
}

impl Support {
    pub fn configure(&mut self, is_wanted: bool, pace: Pace, peers: BTreeSet<MemberName>) {
        (self.is_wanted, self.rounds.pace, self.rounds.names) = (is_wanted, pace, peers);
    }

    /// Called when the member has joined another Raft group, whose epochs can be lower. Beats of the old one are no longer
    /// accepted.
    pub fn join_other_group(&mut self) {
        (self.promise, self.listener) = (Promise::default(), Listener::default());
    }

    /// See [`Backing::enforce`].
    pub fn enforce(
        &mut self,
        armed: Armed,
        seen: u64,
        terms: Terms,
        now: BootInstant,
    ) -> Result<(), Refusal> {
        self.backing.enforce(armed, seen, terms, now)
    }

    /// See [`Backing::relax`].
    pub fn relax(&mut self, epoch: Epoch, renewals: u64) {
        self.backing.relax(epoch, renewals);
    }

    /// Called when the lease is lost, and no primary is left. The epoch can occur again in another Raft group.
    pub fn forget_terms(&mut self) {
        self.backing = Backing::default();
    }

    /// The terms that apply to the primary of this epoch.
    pub fn terms(&self, epoch: Epoch) -> Option<&Terms> {
        self.backing.terms(epoch)
    }

    /// Whether the primary of this epoch may run now.
    pub fn permits(&self, epoch: Epoch, now: BootInstant) -> Result<(), Refusal> {
        self.ends_at(epoch).is_none_or(|end| now < end).then_some(()).ok_or(Refusal::NoSupport)
    }

    /// See [`Backing::ends_at`].
    pub fn ends_at(&self, epoch: Epoch) -> Option<BootInstant> {
        self.backing.ends_at(epoch)
    }

    /// Returns whether PostgreSQL is to be suspended, if this has changed. `primary` is the epoch of the running primary.
    pub fn update_suspension(&mut self, primary: Option<Epoch>, now: BootInstant) -> Option<bool> {
        let must_suspend = primary.is_some_and(|epoch| self.permits(epoch, now).is_err());
        if std::mem::replace(&mut self.is_suspended, must_suspend) == must_suspend {
            return None;
        }
        if must_suspend {
            self.rounds.note_silent_leader(primary?, now);
        } else {
            primary?;
            self.rounds.be_cautious(now);
        }
        Some(must_suspend)
    }

    fn beats_under(&self, armed: Option<Armed>) -> Option<Armed> {
        armed.filter(|it| self.is_wanted || self.backing.terms(it.epoch).is_some())
    }

    /// Does what is due, after all datagrams were read. Returns the beats to send.
    pub fn tick(&mut self, armed: Option<Armed>, now: BootInstant) -> Vec<(MemberName, Beat)> {
        self.listener.check(self.promise.until(), now);
        let Some(Armed { epoch, renewals, .. }) = self.beats_under(armed) else {
            self.rounds.forget();
            return Vec::new();
        };
        let beat = Beat { epoch, renewals, sent: now, promise: self.rounds.promise(now) };
        self.rounds.due(now).into_iter().map(|name| (name, beat)).collect()
    }

    /// When [`Self::tick`] or [`Self::update_suspension`] is due.
    pub fn wake_at(&self, armed: Option<Armed>, now: BootInstant) -> Option<BootInstant> {
        let end = armed.and_then(|it| self.backing.ends_at(it.epoch)).filter(|end| *end > now);
        let beat = self.beats_under(armed).map(|_| self.rounds.wake_at(now));
        [end, beat, self.listener.wake_at()].into_iter().flatten().min()
    }

    /// Returns whether the beat is to be answered.
    pub fn receive_beat(&mut self, beat: &Beat, now: BootInstant) -> bool {
        // A former leader must not delay the replacement of the present one.
        if self.listener.epoch > Some(beat.epoch) {
            return false;
        }
        let is_answered = self.promise.extend(beat, now);
        self.listener.heard(beat.epoch, self.promise.until());
        is_answered
    }

    pub fn receive_answer(
        &mut self,
        by: &MemberName,
        incarnation: Incarnation,
        beat: &Beat,
        now: BootInstant,
    ) {
        self.backing.answered(by, incarnation, beat.epoch, Margins::REAL.end_of(beat, now));
        self.rounds.answered(by, incarnation, beat.sent.min(now), now);
    }

    /// See [`Promise::withdraw`].
    pub fn withdraw(
        &mut self,
        epoch: Epoch,
        renewals: u64,

        now: BootInstant,
    ) -> Result<(), Refusal> {
        self.promise.withdraw(epoch, renewals, now)?;
        self.rounds.note_silent_leader(epoch, now);
        Ok(())
    }

    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    pub fn report(&self, armed: Option<Armed>, now: BootInstant) -> SupportReport {
        let terms = armed.and_then(|it| self.backing.terms(it.epoch));
        SupportReport {
            answering: self.rounds.answering(),
            steady: self.rounds.steady(now),
            is_late: terms.is_some_and(|it| self.is_suspended || self.rounds.is_late(it)),
            is_suspended: self.is_suspended,
            silent_epoch: self.listener.silent_epoch(),
        }
    }
}
