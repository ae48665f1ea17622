//! Support, the short lease that the guards renew among themselves (docs/protocol.md, "Early elections"). This module reads no clock and
//! has no socket, so that the simulation and the model checker can run it, too.
//!
//! Each guard has both sides: it sends beats while its member leads, and answers those of another leader.

pub mod datagram;
mod pace;
pub mod promise;

use std::collections::BTreeSet;

use howdah_core::cluster::rules::election::support::SupportReport;
use howdah_core::cluster::support::Terms;
use howdah_core::{BootInstant, ClusterState, Epoch, Incarnation, MemberName};

use crate::terms::{Armed, Refusal};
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
        armed.filter(|armed| self.is_wanted || self.backing.terms(armed.epoch).is_some())
    }

    /// Does what is due, after all datagrams were read. Returns the beats to send.
    pub fn tick(&mut self, armed: Option<Armed>, now: BootInstant) -> Vec<(MemberName, Beat)> {
        self.listener.check(self.promise.until(), now);
        let Some(Armed { epoch, renewals, .. }) = self.beats_under(armed) else {
            self.rounds.forget();
            return Vec::new();
        };
        let due = self.rounds.due(now);
        let beat = |name| {
            let promise = self.rounds.ask(&name, now);
            (name, Beat { epoch, renewals, sent: now, promise })
        };
        due.into_iter().map(beat).collect()
    }

    /// When [`Self::tick`] or [`Self::update_suspension`] is due.
    pub fn wake_at(&self, armed: Option<Armed>, now: BootInstant) -> Option<BootInstant> {
        let end =
            armed.and_then(|armed| self.backing.ends_at(armed.epoch)).filter(|end| *end > now);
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
        // A leader that gets no answers asks for ever shorter promises, and then counts as silent.
        if beat.promise > Margins::REAL.suspension || self.listener.epoch != Some(beat.epoch) {
            self.listener.heard(beat.epoch, self.promise.until());
        }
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
        self.rounds.answered(by, incarnation, beat, now);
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
        let terms = armed.and_then(|armed| self.backing.terms(armed.epoch));
        SupportReport {
            answering: self.rounds.answering(),
            steady: self.rounds.steady(now),
            is_late: terms.is_some_and(|terms| self.is_suspended || self.rounds.is_late(terms)),
            is_suspended: self.is_suspended,
            promise_ms: terms.map(|_| howdah_core::millis(self.rounds.promise(now))),
            silent_epoch: self.listener.silent_epoch(),
            grace: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const EPOCH: Epoch = Epoch(2);
    /// The fault begins just after an answered round.
    const FAULT_MS: u64 = 3010;

    fn pace(promise_ms: u64) -> Pace {
        let [promise, longest_promise, forget_after] =
            [promise_ms, 2500, 5000].map(Duration::from_millis);
        Pace { promise, longest_promise, forget_after }
    }

    /// Runs a leader with one supporter. From the fault on, the leader has the pace `later`, and `delay` returns for the time
    /// since then how long an answer takes, or `None` if it is lost. Returns the times from the fault until the leader's
    /// support first ends, and until the supporter could withdraw.
    fn run(later: Pace, delay: impl Fn(u64) -> Option<u64>) -> (Option<u64>, Option<u64>) {
        let (name, guard) = (MemberName::from("b"), Incarnation(1));
        let armed = Armed { epoch: EPOCH, renewals: 1, deadline: BootInstant(u64::MAX) };
        let terms = Terms { supporters: [(name.clone(), guard)].into(), withdrawals: 1 };
        let (mut leader, mut supporter) = (Support::default(), Support::default());
        let (mut answers, mut ends) = (Vec::new(), (None, None));
        for ms in 1000..FAULT_MS + 4000 {
            let (now, since) = (BootInstant(ms * 1_000_000), ms.checked_sub(FAULT_MS));
            leader.configure(
                true,
                if since.is_some() { later } else { pace(700) },
                [name.clone()].into(),
            );
            for (_, beat) in leader.tick(Some(armed), now) {
                assert!(supporter.receive_beat(&beat, now));
                answers.extend(since.map_or(Some(0), &delay).map(|delay| (ms + delay, beat)));
            }
            for (_, beat) in answers.extract_if(.., |(due, _)| *due <= ms) {
                leader.receive_answer(&name, guard, &beat, now);
            }
            if ms == 2000 {
                leader.enforce(armed, 1, terms.clone(), now).unwrap();
            }
            supporter.tick(None, now);
            ends.0 = ends.0.or(since.filter(|_| leader.permits(EPOCH, now).is_err()));
            let is_silent = supporter.report(None, now).silent_epoch.is_some();
            ends.1 =
                ends.1.or(since.filter(|_| is_silent && supporter.withdraw(EPOCH, 0, now).is_ok()));
        }
        ends
    }

    #[test]
    fn a_leader_that_gets_no_answers_loses_its_supporters_one_round_later_than_a_silent_one() {
        let (Some(suspended), Some(withdrawn)) = run(pace(700), |_| None) else {
            panic!("the support continues")
        };
        assert!(suspended + 150 < withdrawn && withdrawn <= 700 + 200, "{suspended}, {withdrawn}");
    }

    #[test]
    fn slow_answers_keep_the_supporters() {
        assert_eq!(run(pace(700), |_| Some(600)).1, None);
        assert_eq!(run(pace(700), |since| (since > 480).then_some(0)), (None, None));
    }

    #[test]
    fn no_change_of_the_promise_ends_the_support() {
        for promise_ms in [500, 3000, 30_000] {
            assert_eq!(run(pace(promise_ms), |_| Some(0)), (None, None), "{promise_ms}");
        }
    }
}
