//! The lease on this member's clock: when the leader record changed, when renewals were sent, and when this member
//! must stop acting as the leader.
//!
//! The deadline belongs to the nonce in the *applied* record. It is calculated from the clock reading before the
//! renewal with this nonce was sent. A nonce that this process did not generate has no effect (rule S2).

use std::collections::BTreeMap;
use std::time::Duration;

use super::host::Arming;
use crate::cluster::{Bootstrap, ClusterState, LeaderRecord, LeaseState};
use crate::ids::{BootInstant, Epoch, Incarnation, MemberName, Nonce};
use crate::member::view::LeaseView;
use crate::safety_rules::safety_rules;

/// Older nonces are dropped, because their proposals have long ended.
const NONCES_KEPT: usize = 64;

/// If one of these fields changes, the age of the leader record is measured from zero again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct RecordKey {
    epoch: Epoch,
    renewals: u64,
    state: Option<LeaseState>,
    bootstrap_attempt: Option<u64>,
    election: Option<Epoch>,
}

/// The state behind [`LeaseView`], which describes the fields that both have.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// The incarnation of the running guard.
    pub incarnation: Incarnation,
    key: RecordKey,
    record_seen: BootInstant,
    election_seen: BootInstant,
    /// When this process sent each renewal.
    sent: BTreeMap<Nonce, BootInstant>,
    last_sent: Option<BootInstant>,
    pub renewing: bool,
    /// No renewals are sent, because the lease is being released, transferred or reclaimed.
    withheld: bool,
    deadline: Option<BootInstant>,
    /// The guard's deadline.
    armed: Option<Arming>,
    /// See `GraceReport::deadline`.
    pub grace: Option<(Epoch, BootInstant)>,
    own_renewal: bool,
    /// When the newest applied renewal was sent.
    renewed: Option<BootInstant>,
    /// A renewal that was sent before this time does not permit writes.
    void_before: BootInstant,
    /// The number of the last renewal that started or continued maintenance mode. If the guard's answer to an earlier
    /// deadline arrives after this renewal, it is ignored.
    paused_by: u64,
}

/// The request to the guard that follows from an applied record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForGuard {
    Arm(Arming),
    /// Maintenance mode is on, or the lease is lost: remove the deadline.
    Disarm {
        epoch: Epoch,
        renewals: u64,
        lease_lost: bool,
    },
}

impl Lease {
    pub fn new(incarnation: Incarnation, now: BootInstant) -> Self {
        Self {
            incarnation,
            key: RecordKey::default(),
            record_seen: now,
            election_seen: now,
            sent: BTreeMap::new(),
            last_sent: None,
            renewing: false,
            withheld: false,
            deadline: None,
            armed: None,
            grace: None,
            own_renewal: false,
            renewed: None,
            void_before: now,
            paused_by: 0,
        }
    }

    /// Processes the applied state. The holder may act for `holder_limit` after it has sent a renewal.
    pub fn process_state(
        &mut self,
        state: &ClusterState,
        me: &MemberName,
        holder_limit: impl Fn(&LeaderRecord) -> Duration,
        now: BootInstant,
    ) -> Option<ForGuard> {
        let record = state.leader.as_ref();
        let key = RecordKey {
            epoch: state.epoch(),
            renewals: record.map_or(0, |record| record.renewals),
            state: record.map(|record| record.state),
            bootstrap_attempt: match &state.bootstrap {
                Bootstrap::Granted { attempt, .. } => Some(*attempt),
                Bootstrap::Pending | Bootstrap::Done { .. } => None,
            },
            election: state.election.as_ref().map(|election| election.epoch),
        };
        if key == self.key {
            return None;
        }
        if key.election != self.key.election {
            self.election_seen = now;
        }
        self.key = key;
        self.record_seen = now;
        let own = state
            .held()
            .filter(|record| record.holder == *me && record.incarnation == self.incarnation);
        // This guard does not hold the lease. If it still has a deadline from an earlier one, that deadline can be removed.
        let Some(record) = own else {
            let armed = self.armed;
            self.lose();
            return armed.map(|armed| ForGuard::Disarm {
                epoch: armed.epoch,
                renewals: armed.renewals,
                lease_lost: true,
            });
        };
        // The member holds the lease in a new epoch, for which the deadline and the renewals of the earlier one do not
        // count.
        if self.armed.is_some_and(|armed| armed.epoch != record.epoch) {
            self.lose();
        }
        let sent = self.sent_at(record.nonce)?;
        self.renewed = Some(sent);
        let epoch = record.epoch;
        let renewals = record.renewals;
        if record.paused {
            self.paused_by = renewals;
            self.deadline = None;
            self.armed = None;
            self.own_renewal |= sent >= self.void_before;
            return Some(ForGuard::Disarm { epoch, renewals, lease_lost: false });
        }
        let deadline = sent + holder_limit(record);
        let has_support = record.support.is_some();
        Some(ForGuard::Arm(Arming { epoch, renewals, sent, deadline, first: false, has_support }))
    }

    /// The `ttl` for the next renewal of `record`, if the settings contain `wanted_ms`, which permits writes for `limit`.
    ///
    /// Other members rely on a shorter `ttl` as soon as it is in the record. It is therefore proposed only after the
    /// guard has accepted a deadline that follows from it (rule S2).
    pub fn ttl_to_propose(&self, record: &LeaderRecord, wanted_ms: u64, limit: Duration) -> u64 {
        let is_shortened = self.armed.is_some_and(|armed| {
            (armed.epoch, armed.renewals) == (record.epoch, record.renewals)
                && armed.deadline <= armed.sent + limit
        });
        let is_safe = record.paused || is_shortened || !safety_rules().deadline_before_shorter_ttl;
        if is_safe { wanted_ms } else { wanted_ms.max(record.ttl_ms) }
    }

    /// When the applied renewal was sent. The nonce identifies the attempt: the time of a later one would give a deadline that
    /// the other members do not respect (rule S2).
    fn sent_at(&self, nonce: Nonce) -> Option<BootInstant> {
        if !safety_rules().nonce && self.last_sent.is_some() {
            return self.last_sent;
        }
        self.sent.get(&nonce).copied()
    }

    pub fn sending(&mut self, nonce: Nonce, now: BootInstant) {
        self.sent.insert(nonce, now);
        while self.sent.len() > NONCES_KEPT {
            let oldest = self.sent.iter().min_by_key(|(_, at)| **at).map(|(nonce, _)| *nonce);
            if let Some(oldest) = oldest {
                self.sent.remove(&oldest);
            }
        }
        self.last_sent = Some(now);
        self.renewing = true;
    }

    /// Called when the guard has accepted a deadline.
    pub fn armed(&mut self, arming: &Arming) {
        let outdated = arming.renewals < self.paused_by;
        // The answer is late: the lease has ended, or maintenance mode has begun, since this deadline was requested.
        if self.key.epoch != arming.epoch || self.key.state != Some(LeaseState::Held) || outdated {
            return;
        }
        // Answers can arrive in any order. The deadline of a newer renewal is earlier only if the `ttl` is shorter.
        if self
            .armed
            .is_none_or(|known| (known.epoch, known.renewals) <= (arming.epoch, arming.renewals))
        {
            self.armed = Some(*arming);
            self.deadline = Some(arming.deadline);
        }
        // A renewal that was sent before a release, a transfer or a reclaim was proposed does not permit writes (rule S5).
        if arming.sent >= self.void_before {
            self.own_renewal = true;
        }
    }

    /// Called before a release, a transfer or a reclaim of the lease is proposed. Renewals are withheld until that is
    /// over, and only a later renewal permits writes again.
    pub fn withhold(&mut self, now: BootInstant) {
        self.void_before = now;
        self.own_renewal = false;
        self.withheld = true;
    }

    /// Called in every step, so that renewals are withheld only while a release, a transfer or a reclaim is pending.
    /// Otherwise, this member could win an election and never renew its lease.
    pub fn withhold_while(&mut self, pending: bool) {
        self.withheld &= pending;
    }

    /// Called when this member may no longer act as the leader.
    pub fn lose(&mut self) {
        self.deadline = None;
        self.armed = None;
        self.own_renewal = false;
        self.renewed = None;
        self.last_sent = None;
        self.paused_by = 0;
        self.sent.clear();
    }

    /// The input for `decide`.
    pub fn view(&self) -> LeaseView {
        let grace = self.grace.filter(|(epoch, _)| *epoch == self.key.epoch).map(|(_, end)| end);
        LeaseView {
            record_seen: self.record_seen,
            election_seen: self.election_seen,
            deadline: self.deadline.map(|deadline| deadline.max(grace.unwrap_or_default())),
            armed: self.armed.map(|armed| armed.epoch),
            own_renewal: self.own_renewal,
            renewal_sent: self.last_sent,
            renewed: self.renewed,
            renewal_blocked: self.renewing || self.withheld,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(nonce: u64, renewals: u64) -> ClusterState {
        let record = LeaderRecord {
            holder: "n1".into(),
            incarnation: Incarnation(7),
            epoch: Epoch(3),
            renewals,
            nonce: Nonce(nonce),
            state: LeaseState::Held,
            ..LeaderRecord::default()
        };
        ClusterState { leader: Some(record), ..ClusterState::default() }
    }

    fn lease() -> Lease {
        Lease::new(Incarnation(7), BootInstant(0))
    }

    fn process(lease: &mut Lease, state: &ClusterState, now: u64) -> Option<ForGuard> {
        let limit = |_: &LeaderRecord| Duration::from_nanos(1000);
        lease.process_state(state, &"n1".into(), limit, BootInstant(now))
    }

    fn arming(lease: &mut Lease, state: &ClusterState, now: u64) -> Arming {
        match process(lease, state, now) {
            Some(ForGuard::Arm(arming)) => arming,
            other => panic!("no deadline: {other:?}"),
        }
    }

    #[test]
    fn deadline_is_based_on_the_applied_nonce_and_not_on_a_later_retry() {
        let mut lease = lease();
        lease.sending(Nonce(1), BootInstant(100));
        lease.sending(Nonce(2), BootInstant(900));
        let arming = arming(&mut lease, &held(1, 1), 950);
        assert_eq!((arming.sent, arming.deadline), (BootInstant(100), BootInstant(1100)));
    }

    #[test]
    fn shorter_ttl_is_proposed_only_after_the_guard_has_shortened_its_deadline() {
        let (mut lease, limit) = (lease(), Duration::from_nanos(1000));
        let record = |renewals| LeaderRecord { ttl_ms: 30, ..held(1, renewals).leader.unwrap() };
        assert_eq!(lease.ttl_to_propose(&record(1), 40, limit), 40, "a longer one needs no proof");
        assert_eq!(lease.ttl_to_propose(&record(1), 5, limit), 30, "the deadline is unknown");
        lease.sending(Nonce(1), BootInstant(100));
        let arming = arming(&mut lease, &held(1, 1), 150);
        lease.armed(&arming);
        assert_eq!(lease.ttl_to_propose(&record(1), 5, limit / 2), 30, "the deadline is too late");
        assert_eq!(lease.ttl_to_propose(&record(2), 5, limit), 30, "a newer one may be pending");
        assert_eq!(lease.ttl_to_propose(&record(1), 5, limit), 5);
    }

    #[test]
    fn nonce_of_another_process_has_no_effect() {
        assert_eq!(process(&mut lease(), &held(5, 1), 10), None);
    }

    #[test]
    fn renewal_sent_before_a_transfer_does_not_permit_writes_after_it() {
        let mut lease = lease();
        lease.sending(Nonce(1), BootInstant(100));
        lease.withhold(BootInstant(200));
        lease.withhold_while(false);
        let before = arming(&mut lease, &held(1, 1), 300);
        lease.armed(&before);
        assert!(!lease.view().own_renewal);
        lease.sending(Nonce(2), BootInstant(400));
        let after = arming(&mut lease, &held(2, 2), 500);
        lease.armed(&after);
        assert!(lease.view().own_renewal);
    }

    #[test]
    fn renewals_are_withheld_only_while_a_release_transfer_or_reclaim_is_pending() {
        let mut lease = lease();
        lease.withhold(BootInstant(200));
        lease.withhold_while(true);
        assert!(lease.view().renewal_blocked);
        lease.withhold_while(false);
        assert!(!lease.view().renewal_blocked);
        // A later call does not withhold them again.
        lease.withhold_while(true);
        assert!(!lease.view().renewal_blocked);
    }

    #[test]
    fn maintenance_mode_has_no_deadline_until_a_renewal_ends_it() {
        let mut lease = lease();
        lease.sending(Nonce(1), BootInstant(100));
        let before = arming(&mut lease, &held(1, 1), 150);
        lease.armed(&before);
        lease.sending(Nonce(2), BootInstant(300));
        let mut paused = held(2, 2);
        paused.leader.as_mut().unwrap().paused = true;
        let request = process(&mut lease, &paused, 350);
        assert_eq!(
            request,
            Some(ForGuard::Disarm { epoch: Epoch(3), renewals: 2, lease_lost: false })
        );
        // The guard's answer about the earlier deadline may arrive late.
        lease.armed(&before);
        assert_eq!((lease.view().deadline, lease.view().armed), (None, None));
        lease.sending(Nonce(3), BootInstant(500));
        assert_eq!(arming(&mut lease, &held(3, 3), 550).deadline, BootInstant(1500));
    }

    #[test]
    fn revoked_lease_has_no_deadline_even_after_a_late_reply_from_the_guard() {
        let mut lease = lease();
        lease.sending(Nonce(1), BootInstant(100));
        let arming = arming(&mut lease, &held(1, 1), 150);
        lease.armed(&arming);
        let mut revoked = held(1, 1);
        revoked.leader.as_mut().unwrap().state = LeaseState::Revoked;
        process(&mut lease, &revoked, 160);
        assert_eq!(lease.view().deadline, None);
        lease.armed(&arming);
        assert_eq!(lease.view().armed, None);
    }
}
