//! Grace: the guards prolong a lease in memory while overload delays its renewal (docs/protocol.md, "Grace"). This module reads
//! no clock and has no socket, so that the simulation can run it, too.
//!
//! The leader's guard asks the others at the interval of the renewals, only to learn which of them answer, and whether their
//! machines are overloaded. Its beats ask for a promise only if a renewal is overdue, and there is such evidence (rule G4).

pub mod claim;

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::rules::election::support::GraceReport;
use howdah_core::member::grace::GraceTerms;
use howdah_core::{BootInstant, Epoch, NodeId, grace_beat_interval, queueing_delay};
use howdah_os::clock::Reading;

use crate::lease::Lease;
use crate::support::promise::{Beat, Promise};
use crate::terms::Refusal;
use claim::Claim;

/// What delays the renewals on a machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Overload {
    /// The disk of the replicated log is busy, and completes requests.
    pub has_busy_disk: bool,
    /// The agent waits for memory, a CPU or that disk, and does not merely hang.
    pub has_starved_agent: bool,
}

impl Overload {
    pub fn exists(self) -> bool {
        self.has_busy_disk || self.has_starved_agent
    }
}

#[derive(Clone, Debug, Default)]
pub struct Grace {
    /// `ttl`; `None` until the running agent has said that all members know grace.
    interval: Option<Duration>,
    claim: Claim,
    /// When each guard has last answered.
    heard: BTreeMap<NodeId, BootInstant>,
    /// The shortest round trip to each guard.
    quickest: BTreeMap<NodeId, Duration>,
    last_beat: BootInstant,
    /// When the agent last showed that it wants to renew, or was kept from showing it.
    agent_at: Option<BootInstant>,
    /// When a machine or a link was last overloaded.
    overload_at: Option<BootInstant>,
    promise: Promise,
}

impl Grace {
    /// `None` while no agent runs: the next one may belong to another Raft group (rule S12).
    pub fn configure(&mut self, ttl: Option<Duration>) {
        self.interval = ttl;
    }

    /// Called when the lease is lost. The epoch can occur again in another Raft group.
    pub fn forget_terms(&mut self) {
        self.claim = Claim::default();
    }

    /// Called when the member has joined another Raft group, whose epochs can be lower.
    pub fn join_other_group(&mut self) {
        *self = Self::default();
    }

    /// See [`Claim::set_terms`].
    pub fn set_terms(
        &mut self,
        terms: GraceTerms,
        lease: &mut Lease,
        now: Reading,
    ) -> Result<(), Refusal> {
        self.agent_at = Some(now.boot);
        self.claim.set_terms(terms, lease, now)
    }

    /// The terms, if less than half of the time that the last renewal gives is left.
    fn overdue(&self, lease: &Lease, now: BootInstant) -> Option<&GraceTerms> {
        let (renewed, terms) = (lease.renewed()?, self.claim.terms()?);
        let is_overdue = renewed.deadline.since(now) < terms.times.limit / 2;
        (is_overdue && terms.epoch == renewed.epoch && terms.guards.is_some()).then_some(terms)
    }

    /// The terms, if the guard asks for grace now (rule G4).
    fn wanted(&self, lease: &Lease, now: BootInstant) -> Option<&GraceTerms> {
        let terms = self.overdue(lease, now)?;
        let is_recent =
            |at: Option<BootInstant>| at.is_some_and(|at| now.since(at) < terms.times.limit / 2);
        (is_recent(self.agent_at) && is_recent(self.overload_at)).then_some(terms)
    }

    /// When [`Self::tick`] is due; `None` unless this member leads.
    pub fn wake_at(&self, lease: &Lease, now: BootInstant) -> Option<BootInstant> {
        let ttl = self.interval.filter(|_| lease.renewed().is_some())?;
        Some(self.last_beat + grace_beat_interval(ttl, self.overdue(lease, now).is_some()))
    }

    /// Returns the beat for all other guards, if one is due. `overload` examines this machine.
    pub fn tick(
        &mut self,
        lease: &Lease,
        overload: impl FnOnce() -> Overload,
        now: BootInstant,
    ) -> Option<Beat> {
        let ttl = self.interval?;
        self.heard.retain(|_, at| now.since(*at) < ttl);
        self.wake_at(lease, now).filter(|due| now >= *due)?;
        self.last_beat = now;
        let overload = overload();
        if overload.exists() {
            self.overload_at = Some(now);
        }
        if overload.has_starved_agent {
            self.agent_at = Some(now);
        }
        let armed = lease.renewed()?;
        let promise = self.wanted(lease, now).map_or(Duration::ZERO, |terms| terms.times.promise);
        Some(Beat { epoch: armed.epoch, renewals: armed.renewals, sent: now, promise })
    }

    /// Postpones the deadline if that is wanted and permitted. Returns whether it is later now.
    pub fn postpone(&self, lease: &mut Lease, now: Reading) -> bool {
        self.wanted(lease, now.boot).is_some() && self.claim.postpone(lease, self.last_beat, now)
    }

    /// Returns whether the beat is to be answered.
    pub fn receive_beat(&mut self, beat: &Beat, now: BootInstant) -> bool {
        self.interval.is_some() && (beat.promise.is_zero() || self.promise.extend(beat, now))
    }

    pub fn receive_answer(
        &mut self,
        by: NodeId,
        beat: Beat,
        is_overloaded: bool,
        now: BootInstant,
    ) {
        self.heard.insert(by, now);
        let round_trip = now.since(beat.sent);
        let quickest = self.quickest.entry(by).or_insert(round_trip);
        *quickest = round_trip.min(*quickest);
        let has_queued =
            self.interval.is_some_and(|ttl| round_trip >= *quickest + queueing_delay(ttl));
        if is_overloaded || has_queued {
            self.overload_at = Some(now);
        }
        self.claim.answered(by, beat, now);
    }

    /// Consents to an election, and gives no more grace for this renewal (rule G2).
    pub fn end(&mut self, epoch: Epoch, renewals: u64, now: BootInstant) -> Result<(), Refusal> {
        self.promise.withdraw(epoch, renewals, now)
    }

    pub fn report(&self, lease: &Lease) -> GraceReport {
        let postponed = lease.armed().filter(|armed| lease.renewed() != Some(*armed));
        GraceReport {
            answering: self.heard.keys().copied().collect(),
            deadline: postponed.map(|armed| (armed.epoch, armed.deadline)),
            promised_until: self.promise.until(),
        }
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::Settings;
    use howdah_core::member::grace::GraceTimes;

    use super::*;
    use crate::terms::Armed;

    const BUSY: Overload = Overload { has_busy_disk: true, has_starved_agent: false };
    const STARVED: Overload = Overload { has_busy_disk: false, has_starved_agent: true };
    const NONE: Overload = Overload { has_busy_disk: false, has_starved_agent: false };

    /// The last renewal that is applied was sent at 1 s. Returns the second in which the lease ends.
    fn end_of_lease(
        own: Overload,
        other: Overload,
        agent_runs: bool,
        answers_until_ms: u64,
        round_trip_ms: impl Fn(u64) -> u64,
    ) -> u64 {
        let at = |ms: u64| Reading { boot: BootInstant(ms * 1_000_000), suspended: Duration::ZERO };
        let timings = Settings::default().timings();
        let (epoch, id) = (Epoch(2), NodeId(2));
        let terms = GraceTerms {
            epoch,
            seen: 1,
            guards: Some([id].into()),
            times: GraceTimes::of(&timings),
        };
        let (mut leader, mut standby, mut lease) =
            (Grace::default(), Grace::default(), Lease::new());
        leader.configure(Some(timings.ttl));
        standby.configure(Some(timings.ttl));
        let armed = Armed { epoch, renewals: 2, deadline: at(1000).boot + timings.holder };
        lease.arm(armed, false, at(1000)).unwrap();
        let mut answers = BTreeMap::new();
        for ms in (1000..).step_by(10) {
            let now = at(ms);
            if lease.expire(now).is_some() {
                assert!(standby.promise.until() < now.boot + timings.ttl);
                return ms / 1000;
            }
            if ms == 1000 || agent_runs && ms % 1000 == 0 {
                leader.set_terms(terms.clone(), &mut lease, now).unwrap();
            }
            let beat = leader.tick(&lease, || own, now.boot).filter(|_| ms < answers_until_ms);
            if let Some(beat) = beat.filter(|beat| standby.receive_beat(beat, now.boot)) {
                answers.insert(ms + round_trip_ms(ms), beat);
            }
            if let Some(beat) = answers.remove(&ms) {
                leader.receive_answer(id, beat, other.exists(), now.boot);
            }
            leader.postpone(&mut lease, now);
        }
        unreachable!("the range has no end")
    }

    #[test]
    fn only_overload_postpones_the_deadline() {
        for (what, own, other, agent_runs, answers_until_ms, expected) in [
            ("a volume hangs, or the log is cut off", NONE, NONE, true, u64::MAX, 5),
            ("the agent hangs beside a busy disk", BUSY, NONE, false, u64::MAX, 5),
            ("the leader's disk is busy", BUSY, NONE, true, u64::MAX, 59),
            ("another disk is busy", NONE, BUSY, true, u64::MAX, 59),
            ("the agent lacks memory", STARVED, NONE, false, u64::MAX, 59),
            ("UDP is blocked", BUSY, NONE, true, 0, 5),
            ("the answers end", BUSY, NONE, true, 20_000, 23),
        ] {
            assert_eq!(
                end_of_lease(own, other, agent_runs, answers_until_ms, |_| 0),
                expected,
                "{what}"
            );
        }
    }

    #[test]
    fn a_full_link_is_overload_and_a_long_one_is_not() {
        let fills = |ms| if ms < 2000 { 0 } else { 400 };
        assert_eq!(end_of_lease(NONE, NONE, true, u64::MAX, fills), 59);
        assert_eq!(end_of_lease(NONE, NONE, true, u64::MAX, |_| 400), 5);
    }
}
