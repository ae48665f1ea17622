//! The deadline of the lease, and what it permits. Does not read the clock itself, so that the
//! simulation and the model checker can run it, too.
//!
//! - The newest renewal (epoch, number of renewals) sets the deadline.
//! - Grace can postpone the deadline, but an expired deadline is never extended.
//! - A deadline becomes earlier only if the request permits it.
//! - An action is permitted only under the armed epoch (for which the deadline was set), before
//!   the deadline, and if the machine was not suspended since the deadline was set.

use std::time::Duration;

use howdah_core::{BootInstant, Epoch};
use howdah_os::clock::Reading;

use crate::terms::{Armed, Refusal};

/// If `Reading::suspended` grows by more than this, the machine was suspended. Less is jitter.
const SUSPEND: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost {
    pub epoch: Epoch,
    /// The time from which the lease is considered lost.
    pub since: BootInstant,
    /// Whether it was lost before the deadline, because the machine was suspended.
    pub suspended: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum State {
    #[default]
    Unarmed,
    Armed {
        armed: Armed,
        /// `Reading::suspended` when the deadline was set.
        suspended: Duration,
    },
    /// Until it is proven that no process of PostgreSQL is left.
    Expired,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Lease {
    state: State,
    /// The newest renewal that set or removed a deadline.
    newest: Option<(Epoch, u64)>,
    /// The lease that is armed lasts at least until this time.
    grace: BootInstant,
}

impl Lease {
    pub fn new() -> Self {
        Self::default()
    }

    /// The current deadline, with any grace.
    pub fn armed(&self) -> Option<Armed> {
        self.renewed().map(|armed| Armed { deadline: armed.deadline.max(self.grace), ..armed })
    }

    /// The deadline that follows from the newest renewal alone.
    pub fn renewed(&self) -> Option<Armed> {
        match self.state {
            State::Armed { armed, .. } => Some(armed),
            State::Unarmed | State::Expired => None,
        }
    }

    /// Sets the deadline. `cut` permits an earlier one.
    pub fn arm(&mut self, new: Armed, cut: bool, now: Reading) -> Result<(), Refusal> {
        let not_newer = |(epoch, renewals)| Refusal::NotNewer { epoch, renewals };
        let key = (new.epoch, new.renewals);
        match self.state {
            State::Expired => return Err(Refusal::Expired),
            State::Unarmed => {
                if let Some(newest) = self.newest.filter(|newest| key <= *newest) {
                    return Err(not_newer(newest));
                }
            }
            State::Armed { armed, suspended } => {
                if self.lost(&armed, suspended, now).is_some() {
                    return Err(Refusal::Expired);
                }
                let newest = (armed.epoch, armed.renewals);
                let later = new.deadline > armed.deadline;
                if key < newest || (key == newest && later) {
                    return Err(not_newer(newest));
                }
                if new.deadline < armed.deadline && !cut {
                    return Err(Refusal::WouldShorten);
                }
            }
        }
        // A permitted cut may end the current lease at once. Any other deadline in the past arrived
        // too late.
        let continues = !cut && self.armed().is_some_and(|armed| armed.epoch == new.epoch);
        let grace = if continues { self.grace } else { BootInstant::default() };
        if new.deadline.max(grace) <= now.boot && !(cut && self.armed().is_some()) {
            return Err(Refusal::Expired);
        }
        self.grace = grace;
        self.newest = Some(key);
        self.state = State::Armed { armed: new, suspended: now.suspended };
        Ok(())
    }

    /// Postpones the deadline of this epoch, unless it has passed. Returns whether it is later now.
    pub fn give_grace(&mut self, epoch: Epoch, until: BootInstant, now: Reading) -> bool {
        let is_later = self.armed().is_some_and(|armed| until > armed.deadline);
        let is_given = is_later && self.authority(epoch, now).is_ok();
        if is_given {
            self.grace = until;
        }
        is_given
    }

    /// Lets the grace end at this time at the latest.
    pub fn limit_grace(&mut self, until: BootInstant) {
        self.grace = self.grace.min(until);
    }

    /// Removes the deadline.
    pub fn disarm(&mut self, epoch: Epoch, renewals: u64, now: Reading) -> Result<(), Refusal> {
        let key = (epoch, renewals);
        match self.state {
            State::Expired => return Err(Refusal::Expired),
            State::Unarmed => {}
            State::Armed { armed, suspended } => {
                if self.lost(&armed, suspended, now).is_some() {
                    return Err(Refusal::Expired);
                }
                if key < (armed.epoch, armed.renewals) {
                    let epoch = armed.epoch;
                    let renewals = armed.renewals;
                    return Err(Refusal::NotNewer { epoch, renewals });
                }
                self.state = State::Unarmed;
            }
        }
        self.newest = self.newest.max(Some(key));
        Ok(())
    }

    /// Whether an action under `epoch` is permitted now. Call it immediately before the effect.
    pub fn authority(&self, epoch: Epoch, now: Reading) -> Result<(), Refusal> {
        match self.state {
            State::Unarmed => Err(Refusal::NotArmed),
            State::Expired => Err(Refusal::Expired),
            State::Armed { armed, suspended } => {
                if self.lost(&armed, suspended, now).is_some() {
                    Err(Refusal::Expired)
                } else if armed.epoch == epoch {
                    Ok(())
                } else {
                    Err(Refusal::WrongEpoch { armed: armed.epoch })
                }
            }
        }
    }

    /// Reports the loss of the lease, exactly once.
    pub fn expire(&mut self, now: Reading) -> Option<Lost> {
        let State::Armed { armed, suspended } = self.state else { return None };
        let lost = self.lost(&armed, suspended, now)?;
        self.state = State::Expired;
        Some(lost)
    }

    /// Begins a new incarnation, after it is proven that no process of PostgreSQL is left.
    pub fn reset(&mut self) {
        *self = Self::new();
    }

    /// Forgets the newest renewal if there is no deadline. Called when a new agent starts: messages
    /// of an earlier agent can no longer arrive.
    pub fn forget_newest(&mut self) {
        if matches!(self.state, State::Unarmed) {
            self.newest = None;
        }
    }

    /// Whether the lease is lost, because the deadline has passed or the machine was suspended.
    fn lost(&self, armed: &Armed, suspended: Duration, now: Reading) -> Option<Lost> {
        let (epoch, deadline) = (armed.epoch, armed.deadline.max(self.grace));
        if now.boot >= deadline {
            return Some(Lost { epoch, since: deadline, suspended: false });
        }
        let slept = now.suspended.saturating_sub(suspended) > SUSPEND;
        slept.then_some(Lost { epoch, since: now.boot, suspended: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(boot: u64) -> Reading {
        Reading { boot: BootInstant(boot), suspended: Duration::from_secs(3) }
    }

    fn renewal(epoch: u64, renewals: u64, deadline: u64) -> Armed {
        Armed { epoch: Epoch(epoch), renewals, deadline: BootInstant(deadline) }
    }

    fn armed(epoch: u64, renewals: u64, deadline: u64) -> Lease {
        let mut lease = Lease::new();
        lease.arm(renewal(epoch, renewals, deadline), false, at(0)).unwrap();
        lease
    }

    #[test]
    fn newest_renewal_sets_the_deadline() {
        let older = || Err(Refusal::NotNewer { epoch: Epoch(5), renewals: 10 });
        // (renewal that arrives while (5, 10) is armed until 100, cut, result, deadline afterwards)
        let cases = [
            (renewal(5, 11, 120), false, Ok(()), 120),
            (renewal(6, 0, 120), false, Ok(()), 120),
            (renewal(5, 9, 120), false, older(), 100),
            (renewal(4, 99, 120), false, older(), 100),
            (renewal(5, 10, 120), false, older(), 100),
            (renewal(5, 10, 120), true, older(), 100),
            (renewal(5, 10, 100), false, Ok(()), 100),
            (renewal(5, 11, 90), false, Err(Refusal::WouldShorten), 100),
            (renewal(5, 10, 90), false, Err(Refusal::WouldShorten), 100),
            (renewal(5, 11, 90), true, Ok(()), 90),
            (renewal(5, 10, 90), true, Ok(()), 90),
            (renewal(5, 9, 90), true, older(), 100),
        ];
        for (new, cut, answer, deadline) in cases {
            let mut lease = armed(5, 10, 100);
            assert_eq!(lease.arm(new, cut, at(50)), answer, "{new:?} cut {cut}");
            assert_eq!(lease.armed().unwrap().deadline, BootInstant(deadline), "{new:?}");
        }
    }

    #[test]
    fn expired_deadline_is_never_extended() {
        let mut lease = armed(5, 10, 100);
        assert_eq!(lease.expire(at(99)), None);
        assert_eq!(lease.arm(renewal(5, 11, 200), false, at(100)), Err(Refusal::Expired));
        assert_eq!(lease.disarm(Epoch(5), 10, at(100)), Err(Refusal::Expired));
        let lost = lease.expire(at(103)).unwrap();
        assert_eq!((lost.epoch, lost.since, lost.suspended), (Epoch(5), BootInstant(100), false));
        assert_eq!(lease.expire(at(104)), None, "reported twice");
        assert_eq!(lease.arm(renewal(6, 0, 200), false, at(104)), Err(Refusal::Expired));
        assert_eq!(lease.disarm(Epoch(6), 0, at(104)), Err(Refusal::Expired));
        lease.reset();
        assert_eq!(lease.arm(renewal(6, 0, 200), false, at(104)), Ok(()));
    }

    #[test]
    fn past_deadlines_are_rejected() {
        let mut lease = Lease::new();
        assert_eq!(lease.arm(renewal(1, 1, 50), true, at(50)), Err(Refusal::Expired));
        assert_eq!(lease.armed(), None);
        let mut lease = armed(1, 1, 100);
        assert_eq!(lease.arm(renewal(1, 2, 40), true, at(50)), Ok(()));
        assert!(
            lease.expire(at(50)).is_some(),
            "a cut to a time in the past ends the lease at once"
        );
    }

    #[test]
    fn only_a_newer_renewal_is_valid_after_disarm() {
        let mut lease = armed(5, 10, 100);
        let older = || Err(Refusal::NotNewer { epoch: Epoch(5), renewals: 10 });
        assert_eq!(lease.disarm(Epoch(5), 9, at(50)), older());
        assert_eq!(lease.disarm(Epoch(5), 10, at(50)), Ok(()));
        assert_eq!(lease.expire(at(1000)), None, "the deadline was not removed");
        assert_eq!(lease.arm(renewal(5, 10, 2000), false, at(1000)), older());
        assert_eq!(lease.arm(renewal(5, 11, 2000), false, at(1000)), Ok(()));
        lease.disarm(Epoch(5), 11, at(1000)).unwrap();
        lease.forget_newest();
        assert_eq!(lease.arm(renewal(1, 0, 2000), false, at(1000)), Ok(()));
    }

    #[test]
    fn authority_requires_the_armed_epoch_and_a_valid_deadline() {
        assert_eq!(Lease::new().authority(Epoch(5), at(0)), Err(Refusal::NotArmed));
        let mut lease = armed(5, 10, 100);
        let wrong = Err(Refusal::WrongEpoch { armed: Epoch(5) });
        for (epoch, now, answer) in [
            (5, 99, Ok(())),
            (5, 100, Err(Refusal::Expired)),
            (4, 99, wrong.clone()),
            (6, 99, wrong),
            (6, 100, Err(Refusal::Expired)),
        ] {
            assert_eq!(lease.authority(Epoch(epoch), at(now)), answer, "epoch {epoch} at {now}");
        }
        lease.expire(at(100)).unwrap();
        assert_eq!(lease.authority(Epoch(5), at(99)), Err(Refusal::Expired));
    }

    #[test]
    fn lease_is_lost_when_the_machine_is_suspended() {
        let slept = |millis| Reading {
            boot: BootInstant(50),
            suspended: Duration::from_secs(3) + Duration::from_millis(millis),
        };
        let mut lease = armed(5, 10, 100);
        assert_eq!(lease.authority(Epoch(5), slept(50)), Ok(()), "jitter");
        assert_eq!(lease.authority(Epoch(5), slept(51)), Err(Refusal::Expired));
        assert_eq!(lease.arm(renewal(5, 11, 200), false, slept(51)), Err(Refusal::Expired));
        let lost = lease.expire(slept(51)).unwrap();
        assert!(lost.suspended && lost.since == BootInstant(50));
    }
}
