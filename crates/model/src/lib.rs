//! A model checker for the lease: two members never write at the same time, although their clocks run at different
//! rates.
//!
//! Each member has a clock that is too slow or too fast by the rate error that the lease permits. Time passes in ticks.
//! The production code decides when a member may open an election (`decide`), when an epoch ends (`apply`), how long a
//! holder may act ([`howdah_core::holder_share`], [`howdah_core::member::lease`]), and which deadline is valid
//! (`howdah_guard::lease`). The model provides the rest: renewals that are committed late, out of order and applied
//! even later, guards that take the longest permitted time to kill, agents that restart, a shorter ttl, and members
//! that are suspended and resumed.
//!
//! A ttl has five ticks of the fastest clock, and the rate error is twenty times the one that is permitted for real
//! clocks. With fewer ticks in a ttl, the checker can explore more changes of leader. Everything that does not depend
//! on time is left out: any member can win an open election at any time, and a promotion takes no time.

// tier: gate

mod act;
pub mod explore;
pub mod grace;
mod log;
mod start;
mod step;
pub mod support;

use std::sync::Arc;
use std::time::Duration;

use howdah_core::member::lease::Lease;
use howdah_core::safety_rules::{ALL, SafetyRules, safety_rules};
use howdah_core::{
    BootInstant, Epoch, Incarnation, MemberName, Nonce, Profile, Settings, Timings, holder_share,
};
use stateright::{Model, Property};

pub use act::{Act, KINDS};
use explore::Counts;
use log::{LogState, Violation};
use start::{founded, incarnation};

/// Rate error of the clocks, in percent.
pub const RATE_ERROR_PERCENT: u32 = 20;
const TICK: Duration = Duration::from_millis(20);
/// Longest time from a guard's deadline to the end of the last process: one tick of the slowest clock.
const KILL: Duration = Duration::from_millis(16);
const TTL_MS: u64 = 120;
const SHORT_TTL_MS: u64 = 60;

/// The number of a member.
pub type Id = u8;

/// The name of a member in the log.
pub fn name(id: Id) -> MemberName {
    MemberName::from(["n1", "n2", "n3"][usize::from(id)])
}

/// Limits for the number of events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Budget {
    pub members: Id,
    pub ticks: u8,
    pub epochs: u8,
    /// For each member.
    pub renewals: u8,
    pub suspensions: u8,
    pub ttl_reductions: u8,
    pub agent_restarts: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Member {
    /// Rate of its clock, in thousandths of the real time.
    pub rate: u16,
    /// The deadline that its guard enforces.
    pub guard: howdah_guard::lease::Lease,
    /// What its agent knows about the lease.
    pub lease: Lease,
    /// The ttl in the settings, as it knew them when it sent its last renewal.
    pub ttl_ms: u64,
    /// The epoch in which its PostgreSQL writes.
    pub writes: Option<Epoch>,
    /// If the guard is killing PostgreSQL: the time by which all processes have ended.
    pub kill_deadline: Option<BootInstant>,
    /// Number of renewals that it has sent.
    pub renewals_sent: u8,
    pub applied: Arc<LogState>,
    pub unapplied: Vec<Arc<LogState>>,
    pub suspended: bool,
}

/// A renewal that was sent, but is not committed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Proposal {
    pub by: Id,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub nonce: Nonce,
    pub ttl_ms: u64,
    /// The number of renewals that the proposer saw.
    pub seen: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct World {
    /// Number of ticks.
    pub time: u8,
    pub log: Arc<LogState>,
    pub members: Vec<Member>,
    pub proposals: Vec<Proposal>,
    pub ttl_ms: u64,
    /// What is left of the budget. Only `members` and `renewals` keep their values: `renewals` is the limit for
    /// [`Member::renewals_sent`].
    pub remaining: Budget,
    pub violation: Option<Violation>,
}

impl World {
    /// The time that a member's clock shows.
    pub fn clock(&self, id: Id) -> BootInstant {
        let ticks = u64::from(self.time) + 1;
        let rate = u64::from(self.members[usize::from(id)].rate);
        BootInstant(ticks * rate * u64::try_from(TICK.as_nanos()).unwrap_or(0) / 1000)
    }

    /// Suspended members are ignored, because their PostgreSQL does not run either. The model assumes that a resumed
    /// guard checks its deadline before PostgreSQL can write. The simulation covers the other case.
    fn at_most_one_member_writes(&self) -> bool {
        let writing = self.members.iter().filter(|one| !one.suspended && one.writes.is_some());
        writing.count() <= 1
    }
}

/// How long a holder may act, counted from its clock reading before it sent a renewal. This is the production
/// formula, with the values of the model.
fn holder_limit(ttl_ms: u64) -> Duration {
    let ttl = Duration::from_millis(ttl_ms);
    let share =
        if safety_rules().drift_margin { holder_share(ttl, RATE_ERROR_PERCENT) } else { ttl };
    share.saturating_sub(KILL)
}

/// The time limits for `decide`. Only the ttl matters here.
fn timings(ttl_ms: u64) -> Timings {
    let ttl = Duration::from_millis(ttl_ms);
    Timings { holder: holder_limit(ttl_ms), ..Timings::new(Profile::Default, ttl) }
}

/// The model.
#[derive(Clone)]
pub struct Clocks {
    pub budget: Budget,
    pub rules: SafetyRules,
    /// That of all members.
    pub feature_level: u32,
    pub counts: Counts,
}

impl Clocks {
    /// A model with all safety rules.
    pub fn new(budget: Budget) -> Self {
        Self {
            budget,
            rules: ALL,
            feature_level: howdah_core::FEATURE_LEVEL,
            counts: Counts::of(&KINDS),
        }
    }

    fn start(&self, rates: &[u16]) -> World {
        let settings = Settings { ttl_ms: TTL_MS, ..Settings::default() };
        let log = LogState::new(founded(settings, self.budget.members, self.feature_level));
        let member = |(id, rate): (Id, &u16)| Member {
            rate: *rate,
            guard: howdah_guard::lease::Lease::new(),
            lease: Lease::new(incarnation(id), BootInstant::default()),
            ttl_ms: TTL_MS,
            writes: None,
            kill_deadline: None,
            renewals_sent: 0,
            applied: log.clone(),
            unapplied: vec![log.clone()],
            suspended: false,
        };
        let mut world = World {
            time: 0,
            members: (0..).zip(rates).map(member).collect(),
            log,
            proposals: Vec::new(),
            ttl_ms: TTL_MS,
            remaining: self.budget,
            violation: None,
        };
        (0..self.budget.members).for_each(|id| world.apply_next(id));
        world
    }
}

/// Runs `work` with these rules. They are set for each thread, and the checker uses its own threads.
#[cfg(feature = "fault-injection")]
fn with_rules<T>(rules: SafetyRules, work: impl FnOnce() -> T) -> T {
    howdah_core::safety_rules::with_rules(rules, work)
}

#[cfg(not(feature = "fault-injection"))]
fn with_rules<T>(_: SafetyRules, work: impl FnOnce() -> T) -> T {
    work()
}

impl Model for Clocks {
    type State = World;
    type Action = Act;

    /// One initial state for each combination of clock rates.
    fn init_states(&self) -> Vec<World> {
        let error = u16::try_from(RATE_ERROR_PERCENT * 10).unwrap_or(0);
        // Only the two extreme rates are checked. All other permitted rates are between them.
        let rates = [1000 - error, 1000 + error];
        let all = rates.len().pow(u32::from(self.budget.members));
        (0..all)
            .map(|nth| {
                let rate = |id: Id| rates[nth / rates.len().pow(u32::from(id)) % rates.len()];
                let rates: Vec<u16> = (0..self.budget.members).map(rate).collect();
                with_rules(self.rules, || self.start(&rates))
            })
            .collect()
    }

    fn actions(&self, world: &World, acts: &mut Vec<Act>) {
        // The checker reports the first violation. Later steps give no more information.
        if world.violation.is_none() {
            with_rules(self.rules, || act::possible(world, acts));
        }
    }

    fn next_state(&self, world: &World, act: Act) -> Option<World> {
        let kind = act.kind();
        let after = with_rules(self.rules, || step::next(world, act))?;
        self.counts.add(kind);
        Some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("two members never write at the same time", |_, world: &World| {
                world.at_most_one_member_writes()
            }),
            Property::always("each command keeps the invariants of the log", |_, world: &World| {
                world.violation.is_none()
            }),
        ]
    }
}
