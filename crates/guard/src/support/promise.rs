//! The two sides of one answered beat: the supporter's promise, and the time for which the leader relies on it. This is
//! the arithmetic on which the safety of early elections rests. `Support` applies it, and suspends PostgreSQL in time.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::support::Terms;
use howdah_core::safety_rules::safety_rules;
use howdah_core::{
    BootInstant, CLOCK_RATE_ERROR_PERCENT, Epoch, Incarnation, MemberName, holder_share,
};

use crate::terms::{Armed, Refusal};

/// The leader's request for support. An answer repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Beat {
    pub epoch: Epoch,
    /// The newest renewal that the leader's guard knows to be applied.
    pub renewals: u64,
    /// On the leader's clock.
    pub sent: BootInstant,
    /// A guard that answers does not withdraw for this time.
    pub promise: Duration,
}

/// By how much the leader's support ends before the promise.
#[derive(Clone, Copy, Debug)]
pub struct Margins {
    pub rate_error_percent: u32,
    /// From the end of the support until all processes are suspended.
    pub suspension: Duration,
}

impl Margins {
    pub const REAL: Self = Self {
        rate_error_percent: CLOCK_RATE_ERROR_PERCENT,
        suspension: Duration::from_millis(150),
    };

    /// Until when an answer to this beat supports the leader (rule F1).
    pub fn end_of(self, beat: &Beat, now: BootInstant) -> BootInstant {
        let rules = safety_rules();
        let share = holder_share(
            beat.promise,
            if rules.support_drift_margin { self.rate_error_percent } else { 0 },
        );
        let margin = if rules.suspend_margin { self.suspension } else { Duration::ZERO };
        (if rules.support_from_send { beat.sent.min(now) } else { now })
            + share.saturating_sub(margin)
    }
}

/// What a supporter has promised.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Promise {
    until: BootInstant,
    /// The newest epoch and renewal for which it has withdrawn.
    withdrawn: Option<(Epoch, u64)>,
}

impl Promise {
    /// Returns whether the beat may be answered.
    pub fn extend(&mut self, beat: &Beat, now: BootInstant) -> bool {
        // Even a beat without an answer shows that the leader runs. Otherwise, this guard would withdraw for the next
        // renewal before it has heard of it.
        self.until = self.until.max(now + beat.promise);
        self.withdrawn < Some((beat.epoch, beat.renewals)) || !safety_rules().final_withdrawal
    }

    pub fn until(&self) -> BootInstant {
        self.until
    }

    /// Rule F3.
    pub fn withdraw(
        &mut self,
        epoch: Epoch,
        renewals: u64,
        now: BootInstant,
    ) -> Result<(), Refusal> {
        if now < self.until {
            return Err(Refusal::Promised);
        }
        self.withdrawn = self.withdrawn.max(Some((epoch, renewals)));
        Ok(())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Enforced {
    epoch: Epoch,
    /// The renewal after this one is the first that can contain the terms.
    seen: u64,
    terms: Terms,
}

/// The support that the leader has, and needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Backing {
    enforced: Option<Enforced>,
    /// Each guard's last answer: its epoch, and until when it counts.
    answers: BTreeMap<MemberName, (Incarnation, Epoch, BootInstant)>,
}

impl Backing {
    pub fn answered(
        &mut self,
        by: &MemberName,
        incarnation: Incarnation,
        epoch: Epoch,
        until: BootInstant,
    ) {
        let known = self.answers.entry(by.clone()).or_insert((incarnation, epoch, until));
        if until > known.2 || incarnation != known.0 {
            *known = (incarnation, epoch, until);
        }
    }

    /// Begins to enforce terms that are about to be proposed (rule F5).
    pub fn enforce(
        &mut self,
        armed: Armed,
        seen: u64,
        terms: Terms,
        now: BootInstant,
    ) -> Result<(), Refusal> {
        let new = Enforced { epoch: armed.epoch, seen, terms };
        // Another proposal that has seen the same renewal can still be applied.
        let is_newest = self
            .enforced
            .as_ref()
            .is_none_or(|old| (old.epoch, old.seen) < (new.epoch, seen) || *old == new);
        if seen < armed.renewals || !is_newest {
            return Err(Refusal::NotNewer { epoch: armed.epoch, renewals: armed.renewals });
        }
        // Otherwise, the election could open before the suspension is complete.
        if self.end_of(&new) <= now && safety_rules().enforce_while_supported {
            return Err(Refusal::NoSupport);
        }
        self.enforced = Some(new);
        Ok(())
    }

    /// Called for an applied renewal without supporters. After it, no earlier proposal can name any (rule F5).
    pub fn relax(&mut self, epoch: Epoch, renewals: u64) {
        self.enforced.take_if(|enforced| {
            (enforced.epoch, enforced.seen) < (epoch, renewals) || !safety_rules().drop_last
        });
    }

    /// The terms that apply to the primary of this epoch.
    pub fn terms(&self, epoch: Epoch) -> Option<&Terms> {
        Some(&self.enforced.as_ref().filter(|enforced| enforced.epoch == epoch)?.terms)
    }

    /// When the primary of this epoch must be suspended (rule F2); `None` if it needs no support.
    pub fn ends_at(&self, epoch: Epoch) -> Option<BootInstant> {
        self.enforced
            .as_ref()
            .filter(|enforced| enforced.epoch == epoch)
            .map(|enforced| self.end_of(enforced))
    }

    fn end_of(&self, Enforced { epoch, terms, .. }: &Enforced) -> BootInstant {
        let counted = self
            .answers
            .iter()
            .filter(|(name, answer)| answer.1 == *epoch && terms.names(name, answer.0));
        let mut ends: Vec<BootInstant> = counted.map(|(_, answer)| answer.2).collect();
        ends.sort_unstable();
        ends.into_iter().rev().nth(terms.answers_needed().saturating_sub(1)).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_of_four_withdrawals_need_the_two_latest_answers() {
        let (epoch, guard, mut backing) = (Epoch(3), Incarnation(1), Backing::default());
        let terms = Terms {
            supporters: ["a", "b", "c", "d"].map(|name| (name.into(), guard)).into(),
            withdrawals: 3,
        };
        let armed = Armed { epoch, renewals: 5, deadline: BootInstant(999) };
        backing.answered(&"a".into(), guard, epoch, BootInstant(70));
        assert_eq!(
            backing.enforce(armed, 5, terms.clone(), BootInstant(10)),
            Err(Refusal::NoSupport)
        );
        backing.answered(&"b".into(), guard, epoch, BootInstant(50));
        for (name, guard, epoch) in
            [("c", Incarnation(2), epoch), ("d", guard, Epoch(2)), ("e", guard, epoch)]
        {
            backing.answered(&name.into(), guard, epoch, BootInstant(90));
        }
        assert!(
            backing.enforce(armed, 4, terms.clone(), BootInstant(10)).is_err(),
            "an outdated request"
        );
        assert_eq!(backing.enforce(armed, 5, terms.clone(), BootInstant(10)), Ok(()));
        assert!(
            backing.enforce(armed, 5, Terms { withdrawals: 4, ..terms }, BootInstant(10)).is_err(),
            "both can be applied"
        );
        for (renewals, expected) in [(5, Some(BootInstant(50))), (6, None)] {
            backing.relax(epoch, renewals);
            assert_eq!((backing.ends_at(epoch), backing.ends_at(Epoch(4))), (expected, None));
        }
    }
}
