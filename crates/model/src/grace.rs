//! A model of grace: when an election opens, the leader's guard has killed PostgreSQL.
//!
//! The leader has a slow clock, and always asks for grace. The other member has a fast one. Renewals name its guard, no guard,
//! or no grace at all. Renewals, answers and the proposal of the election can be lost or late, and the other member's machine
//! can restart. The guard's lease and claim, the promise, the terms and the commands are the production code.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{OpenElection, Renew};
use howdah_core::cluster::grace::{Expiry, GraceGuards};
use howdah_core::member::grace::{GraceTerms, GraceTimes};
use howdah_core::safety_rules::{SafetyRules, safety_rules};
use howdah_core::{
    BootInstant, Command, Epoch, LeaderRecord, NodeId, Nonce, OpenReason, Settings, WallTime,
    holder_share,
};
use howdah_guard::grace::claim::Claim;
use howdah_guard::lease::Lease;
use howdah_guard::support::promise::{Beat, Promise};
use howdah_guard::terms::Armed;
use howdah_os::clock::Reading;
use stateright::{Model, Property};

use crate::log::{LogState, Violation};
use crate::start::{FIRST, founded, incarnation};
use crate::{KILL, RATE_ERROR_PERCENT, TICK, holder_limit, name, with_rules};

const EPOCH: Epoch = Epoch(1);
const OTHER: NodeId = NodeId(2);
/// Three ticks of the fast clock. The leader relies on it for two ticks, and needs the third to kill PostgreSQL.
const TTL_MS: u64 = 72;
const TTL: Duration = Duration::from_millis(TTL_MS);
const LONGEST_GRACE: Duration = Duration::from_millis(48);

/// The model, with its limits.
#[derive(Clone, Copy, Debug)]
pub struct SlowLog {
    pub ticks: u8,
    pub renewals: u8,
    pub restarts: u8,
    pub rules: SafetyRules,
}

/// A renewal that is not committed. Its nonce is the time at which it was sent.
type Proposal = (BootInstant, u64, Option<GraceGuards>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    time: u8,
    log: Arc<LogState>,
    /// The state that the leader has applied.
    applied: Arc<LogState>,
    lease: Lease,
    claim: Claim,
    proposals: Vec<Proposal>,
    renewals_sent: u8,
    /// The other member applies each entry at once, because a later time would only prolong its wait.
    record_seen: BootInstant,
    promise: Promise,
    restarts: u8,
    answer: Option<Beat>,
    /// An election that is proposed, after this number of renewals.
    opening: Option<u64>,
    violation: Option<Violation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Named {
    NoGrace,
    NoGuard,
    OtherGuard,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Act {
    Tick,
    Propose(Named),
    Commit(usize),
    Apply,
    /// The other guard gets a beat at once. A later arrival would only extend its promise.
    Beat,
    AnswerArrives,
    Open,
    CommitOpening,
    Restart,
}

fn record(log: &LogState) -> Option<&LeaderRecord> {
    log.state.held()
}

fn times() -> GraceTimes {
    GraceTimes {
        promise: TTL,
        limit: holder_limit(TTL_MS),
        longest: holder_share(LONGEST_GRACE, RATE_ERROR_PERCENT),
    }
}

impl World {
    fn leaders_clock(&self) -> Reading {
        let boot =
            BootInstant(0) + TICK * (u32::from(self.time) + 1) * (100 - RATE_ERROR_PERCENT) / 100;
        Reading { boot, suspended: Duration::ZERO }
    }

    fn others_clock(&self) -> BootInstant {
        BootInstant(0) + TICK * (u32::from(self.time) + 1) * (100 + RATE_ERROR_PERCENT) / 100
    }

    fn commit(&mut self, command: impl Into<Command>) {
        let done = self.log.commit(&command.into());
        if done.after != self.log {
            self.record_seen = self.others_clock();
        }
        (self.log, self.violation) = (done.after, self.violation.or(done.violation));
    }

    /// As `Member::renew` does.
    fn propose(&mut self, named: Named) -> Option<()> {
        let now = self.leaders_clock();
        let guards = match named {
            Named::NoGrace => None,
            Named::NoGuard => Some(GraceGuards::new()),
            Named::OtherGuard => Some([OTHER].into()),
        };
        let record = record(&self.applied)?;
        if let Some(terms) = GraceTerms::before_renewal(record, guards.as_ref(), times()) {
            self.claim.set_terms(terms, &mut self.lease, now).ok()?;
        }
        self.renewals_sent += 1;
        self.proposals.push((now.boot, record.renewals, guards));
        self.proposals.sort();
        Some(())
    }

    fn commit_renewal(&mut self, (sent, seen, grace): Proposal) {
        self.commit(Renew {
            epoch: EPOCH,
            incarnation: incarnation(0),
            nonce: Nonce(sent.0),
            ttl_ms: TTL_MS,
            wal_lsn: FIRST.lsn,
            paused: false,
            seen,
            acknowledged: None,
            support: None,
            grace,
            at: None,
        });
    }

    fn apply(&mut self) -> Option<()> {
        self.applied = self.log.clone();
        let (now, record) = (self.leaders_clock(), record(&self.applied)?);
        let deadline = BootInstant(record.nonce.0) + times().limit;
        let _ =
            self.lease.arm(Armed { epoch: EPOCH, renewals: record.renewals, deadline }, false, now);
        Some(())
    }

    /// As `lapse` and `Member::propose` do.
    fn open(&mut self) -> Option<()> {
        let (now, record) = (self.others_clock(), record(&self.log)?);
        let expiry = record.expiry_for(OTHER);
        let wait = if expiry == Expiry::AfterLongestGrace { TTL + LONGEST_GRACE } else { TTL };
        if now < self.record_seen + wait {
            return None;
        }
        if expiry == Expiry::WithConsent && safety_rules().grace_consent {
            self.promise.withdraw(EPOCH, record.renewals, now).ok()?;
        }
        self.opening = Some(record.renewals);
        Some(())
    }

    fn act(&mut self, act: Act) -> Option<()> {
        let (leaders_now, others_now) = (self.leaders_clock(), self.others_clock());
        match act {
            Act::Tick => self.time += 1,
            Act::Propose(named) => self.propose(named)?,
            Act::Commit(nth) => {
                let proposal = self.proposals.remove(nth);
                self.commit_renewal(proposal);
            }
            Act::Apply => self.apply()?,
            Act::Beat => {
                let renewals = self.lease.renewed()?.renewals;
                let beat = Beat { epoch: EPOCH, renewals, sent: leaders_now.boot, promise: TTL };
                let is_answered = self.promise.extend(&beat, others_now);
                self.answer = is_answered.then_some(beat).or(self.answer);
            }
            Act::AnswerArrives => {
                let beat = self.answer.take()?;
                self.claim.answered(OTHER, beat, leaders_now.boot);
            }
            Act::Open => self.open()?,
            Act::CommitOpening => {
                let observed_renewals = self.opening.take()?;
                let (reason, by, at) = (OpenReason::LeaseRanOut, name(1), WallTime(0));
                self.commit(OpenElection {
                    observed_epoch: EPOCH,
                    observed_renewals,
                    reason,
                    by,
                    at,
                });
            }
            Act::Restart => {
                self.restarts += 1;
                self.promise = Promise::default();
                self.record_seen = others_now;
            }
        }
        // Grace that is taken earlier lasts no shorter, so the guard takes it whenever it can.
        let now = self.leaders_clock();
        self.claim.postpone(&mut self.lease, now.boot, now);
        Some(())
    }

    /// A kill takes one tick. A guard whose deadline has passed never gets another one.
    fn is_safe(&self) -> bool {
        let has_ended = |armed: Armed| armed.deadline + KILL <= self.leaders_clock().boot;
        self.log.state.election.is_none() || self.lease.armed().is_none_or(has_ended)
    }
}

impl Model for SlowLog {
    type State = World;
    type Action = Act;

    /// The first renewal is applied, and names the other guard or none.
    fn init_states(&self) -> Vec<World> {
        let settings = Settings { ttl_ms: TTL_MS, ..Settings::default() };
        let log = LogState::new(founded(settings, 2, howdah_core::FEATURE_LEVEL));
        let empty = World {
            time: 0,
            applied: log.clone(),
            log,
            lease: Lease::new(),
            claim: Claim::default(),
            proposals: Vec::new(),
            renewals_sent: 0,
            record_seen: BootInstant(0),
            promise: Promise::default(),
            restarts: 0,
            answer: None,
            opening: None,
            violation: None,
        };
        let begin = |named| {
            let acts = [Act::Propose(named), Act::Commit(0), Act::Apply];
            acts.into_iter().try_fold(empty.clone(), |world, act| self.next_state(&world, act))
        };
        [Named::OtherGuard, Named::NoGuard].into_iter().filter_map(begin).collect()
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        use Act::*;
        if world.log.state.election.is_some() {
            return;
        }
        acts.extend([Apply, Beat, AnswerArrives, Open, CommitOpening]);
        acts.extend((0..world.proposals.len()).map(Commit));
        acts.extend((world.time < self.ticks).then_some(Tick));
        acts.extend((world.restarts < self.restarts).then_some(Restart));
        if world.renewals_sent < self.renewals {
            acts.extend([Named::NoGrace, Named::NoGuard, Named::OtherGuard].map(Propose));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let mut after = world.clone();
        with_rules(self.rules, || after.act(act))?;
        (after != *world).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("the primary of an expired epoch has ended", |_, world: &World| {
                world.is_safe()
            }),
            Property::always("each command keeps the invariants of the log", |_, world: &World| {
                world.violation.is_none()
            }),
        ]
    }
}
