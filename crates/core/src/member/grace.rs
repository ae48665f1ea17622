//! The agent's part in grace (docs/protocol.md, "Grace"): which guards a renewal names, and what the leader's guard must know
//! before that renewal is proposed.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Member;
use crate::cluster::LeaderRecord;
use crate::cluster::grace::GraceGuards;
use crate::ids::{BootInstant, Epoch, MemberName, NodeId};
use crate::safety_rules::safety_rules;
use crate::timings::{CLOCK_RATE_ERROR_PERCENT, Timings, holder_share};

/// The times of grace, for one `ttl`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GraceTimes {
    /// For how long a guard that answers refuses its consent to an election.
    pub promise: Duration,
    /// For how long the leader relies on that.
    pub limit: Duration,
    /// By how much grace can outlast the deadline of a renewal.
    pub longest: Duration,
}

impl GraceTimes {
    pub fn of(timings: &Timings) -> Self {
        let longest = holder_share(timings.longest_grace, CLOCK_RATE_ERROR_PERCENT);
        Self { promise: timings.ttl, limit: timings.holder, longest }
    }
}

/// The conditions on which the leader's guard may continue after the deadline. The guard gets them before each renewal is
/// proposed, which also shows that the agent wants to keep the lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct GraceTerms {
    pub epoch: Epoch,
    /// The number of renewals that the agent has applied.
    pub seen: u64,
    /// `None`: there is no grace.
    pub guards: Option<GraceGuards>,
    pub times: GraceTimes,
}

impl GraceTerms {
    /// The terms that hold under `record`, and also under the renewal that names `proposed` (rule G3). `None` if the guard
    /// does not need them, because it has no grace under `record`.
    pub fn before_renewal(
        record: &LeaderRecord,
        proposed: Option<&GraceGuards>,
        times: GraceTimes,
    ) -> Option<Self> {
        let present = record.grace.as_ref()?;
        let proposed = if safety_rules().grace_offer_first { proposed } else { Some(present) };
        let guards = proposed.map(|proposed| present | proposed);
        Some(Self { epoch: record.epoch, seen: record.renewals, guards, times })
    }
}

impl Member {
    /// The guards that the next renewal names. No choice made here causes two primaries in this Raft group. They must be a
    /// majority with the leader, so that a recovery ends the grace as it ends the renewals (rule S12).
    pub(super) fn wanted_grace(&self) -> Option<GraceGuards> {
        let (state, me) = (&self.state, &self.config.me);
        if !state.knows_grace() {
            return None;
        }
        let answering = &self.support.grace.as_ref()?.answering;
        let has_status = |name: &MemberName| {
            // An agent that has not run for a while has not read the statuses yet.
            let age = self
                .peers
                .get(name)
                .map(|report| self.now.since(report.received_at.max(self.woke_at)));
            age.is_some_and(|age| age <= self.config.timings.status_valid)
        };
        let guard_of = |name: &MemberName| answering.get(&state.any_member(name)?.node_id).copied();
        // If only the beats arrive, the log is not slow, but cut off.
        let named: Vec<(&MemberName, NodeId)> = state
            .grace_receivers(me)
            .filter(|name| has_status(name) || state.is_witness(name))
            .filter_map(|name| Some((name, guard_of(name)?)))
            .collect();
        let is_named = |name: &MemberName| named.iter().any(|(known, _)| *known == name);
        let voters = &state.membership.voters;
        let votes = voters.iter().filter(|name| *name == me || is_named(name)).count();
        // If no named member could open an election, each failover would wait for the longest grace.
        let can_open = state.members.keys().any(is_named);
        (votes * 2 > voters.len() && can_open).then(|| named.iter().map(|(_, id)| *id).collect())
    }

    /// Until when this member's guard has given the leader grace.
    pub fn grace_promised_until(&self) -> BootInstant {
        self.support.promised_until()
    }
}
