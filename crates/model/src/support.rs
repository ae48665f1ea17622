//! A model of early elections: when an epoch is revoked, its primary is suspended.
//!
//! The leader has a slow clock and two supporters, both of which must withdraw. The first has a fast clock. The second is
//! cut off from the leader, and can withdraw at any time. Answers, renewals and withdrawals can be lost or late. The lease
//! in the log never expires. The promise, the leader's support and the commands are the production code.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{Renew, Withdraw};
use howdah_core::cluster::support::Terms;
use howdah_core::safety_rules::{SafetyRules, safety_rules};
use howdah_core::{BootInstant, Command, Epoch, Incarnation, Nonce, Settings, WallTime};
use howdah_guard::support::promise::{Backing, Beat, Margins, Promise};
use howdah_guard::terms::Armed;
use stateright::{Model, Property};

use crate::log::{LogState, Violation};
use crate::start::{FIRST, founded, incarnation};
use crate::{Id, KILL, RATE_ERROR_PERCENT, TICK, name, with_rules};

const EPOCH: Epoch = Epoch(1);
const SUPPORTER: Id = 1;
const CUT_OFF: Id = 2;
/// Three ticks of the fast clock. The leader relies on it for two ticks, and needs the third to suspend PostgreSQL.
const PROMISE: Duration = Duration::from_millis(72);
const MARGINS: Margins = Margins { rate_error_percent: RATE_ERROR_PERCENT, suspension: KILL };

/// The model, with its limits.
#[derive(Clone, Copy, Debug)]
pub struct Supporters {
    pub ticks: u8,
    pub renewals: u8,
    pub rules: SafetyRules,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    time: u8,
    log: Arc<LogState>,
    /// The state that the leader has applied.
    applied: Arc<LogState>,
    backing: Backing,
    /// Since when the leader's guard is suspending PostgreSQL.
    suspends_since: Option<u8>,
    /// Renewals that are not committed: the renewals that they have seen, and their terms.
    proposals: Vec<(u64, Option<Terms>)>,
    renewals_sent: u8,
    /// The supporter's guard, which restarts at most once.
    guard: (Incarnation, Promise),
    answer: Option<(Beat, Incarnation)>,
    withdrawal: Option<(u64, Incarnation)>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Tick,
    Propose {
        with_terms: bool,
    },
    Commit(usize),
    Apply,
    /// The supporter gets a beat at once. A later arrival would only extend its promise.
    Beat,
    AnswerArrives,
    Withdraw,
    CommitWithdrawal,
    OtherWithdraws,
    RestartGuard,
}

fn renewals(log: &LogState) -> u64 {
    log.state.leader.as_ref().map_or(0, |record| record.renewals)
}

impl World {
    fn leaders_clock(&self) -> BootInstant {
        BootInstant(0) + TICK * (u32::from(self.time) + 1) * (100 - RATE_ERROR_PERCENT) / 100
    }

    fn supporters_clock(&self) -> BootInstant {
        BootInstant(0) + TICK * (u32::from(self.time) + 1) * (100 + RATE_ERROR_PERCENT) / 100
    }

    fn commit(&mut self, command: impl Into<Command>) {
        let done = self.log.commit(&command.into());
        (self.log, self.violation) = (done.after, self.violation.or(done.violation));
    }

    fn commit_withdrawal(&mut self, by: Id, (renewals, incarnation): (u64, Incarnation)) {
        self.commit(Withdraw {
            epoch: EPOCH,
            renewals,
            member: name(by),
            incarnation,
            has_ended: false,
            at: WallTime(0),
        });
    }

    /// As `Member::renew` does.
    fn propose(&mut self, with_terms: bool) -> Option<()> {
        let (seen, present) = (renewals(&self.applied), self.applied.state.support_terms());
        let supporters =
            [(name(SUPPORTER), self.guard.0), (name(CUT_OFF), incarnation(CUT_OFF))].into();
        let terms =
            with_terms.then(|| present.cloned().unwrap_or(Terms { supporters, withdrawals: 2 }));
        if let Some(new) =
            terms.clone().filter(|_| present.is_none() && safety_rules().enforce_first)
        {
            let armed = Armed { epoch: EPOCH, renewals: seen, deadline: BootInstant(u64::MAX) };
            self.backing.enforce(armed, seen, new, self.leaders_clock()).ok()?;
        }
        self.renewals_sent += 1;
        self.proposals.push((seen, terms));
        self.proposals.sort();
        Some(())
    }

    fn act(&mut self, act: Act) -> Option<()> {
        let (leaders_now, supporters_now) = (self.leaders_clock(), self.supporters_clock());
        match act {
            Act::Tick => self.time += 1,
            Act::Propose { with_terms } => self.propose(with_terms)?,
            Act::Commit(nth) => {
                let ((seen, support), ttl_ms) =
                    (self.proposals.remove(nth), self.log.state.settings.ttl_ms);
                let (incarnation, nonce, wal_lsn) = (incarnation(0), Nonce(1), FIRST.lsn);
                self.commit(Renew {
                    epoch: EPOCH,
                    incarnation,
                    nonce,
                    ttl_ms,
                    wal_lsn,
                    paused: false,
                    seen,
                    acknowledged: None,
                    support,
                    grace: None,
                    at: None,
                });
            }
            Act::Apply => {
                self.applied = self.log.clone();
                if self.applied.state.held()?.support.is_none() {
                    self.backing.relax(EPOCH, renewals(&self.applied));
                }
            }
            Act::Beat => {
                let beat = Beat {
                    epoch: EPOCH,
                    renewals: renewals(&self.applied),
                    sent: leaders_now,
                    promise: PROMISE,
                };
                self.answer = self
                    .guard
                    .1
                    .extend(&beat, supporters_now)
                    .then_some((beat, self.guard.0))
                    .or(self.answer);
            }
            Act::AnswerArrives => {
                let (beat, guard) = self.answer.take()?;
                self.backing.answered(
                    &name(SUPPORTER),
                    guard,
                    EPOCH,
                    MARGINS.end_of(&beat, leaders_now),
                );
            }
            Act::Withdraw => {
                self.guard.1.withdraw(EPOCH, renewals(&self.log), supporters_now).ok()?;
                self.withdrawal = Some((renewals(&self.log), self.guard.0));
            }
            Act::CommitWithdrawal => {
                let withdrawal = self.withdrawal.take()?;
                self.commit_withdrawal(SUPPORTER, withdrawal);
            }
            Act::OtherWithdraws => {
                self.commit_withdrawal(CUT_OFF, (renewals(&self.log), incarnation(CUT_OFF)))
            }
            Act::RestartGuard => self.guard = (Incarnation(1), Promise::default()),
        }
        let lacks_support =
            self.backing.ends_at(EPOCH).is_some_and(|end| self.leaders_clock() >= end);
        self.suspends_since = lacks_support.then(|| self.suspends_since.unwrap_or(self.time));
        Some(())
    }

    /// A suspension takes one tick.
    fn is_safe(&self) -> bool {
        self.log.state.election.is_none()
            || self.suspends_since.is_some_and(|since| since < self.time)
    }
}

impl Model for Supporters {
    type State = World;
    type Action = Act;

    fn init_states(&self) -> Vec<World> {
        let log = LogState::new(founded(Settings::default(), 3, howdah_core::FEATURE_LEVEL));
        vec![World {
            time: 0,
            applied: log.clone(),
            log,
            backing: Backing::default(),
            suspends_since: None,
            proposals: Vec::new(),
            renewals_sent: 0,
            guard: (incarnation(SUPPORTER), Promise::default()),
            answer: None,
            withdrawal: None,
            violation: None,
        }]
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        use Act::*;
        acts.extend([Apply, Beat, AnswerArrives, Withdraw, CommitWithdrawal, OtherWithdraws]);
        acts.extend((0..world.proposals.len()).map(Commit));
        acts.extend((world.time < self.ticks).then_some(Tick));
        acts.extend((world.guard.0 == incarnation(SUPPORTER)).then_some(RestartGuard));
        if world.renewals_sent < self.renewals {
            acts.extend([true, false].map(|with_terms| Propose { with_terms }));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut after = world.clone();
        with_rules(self.rules, || after.act(act))?;
        (after != *world).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("the primary of a revoked epoch is suspended", |_, world: &World| {
                world.is_safe()
            }),
            Property::always("each command keeps the invariants of the log", |_, world: &World| {
                world.violation.is_none()
            }),
        ]
    }
}
