//! Support: a second, short lease that the guards renew in memory (docs/protocol.md, "Early elections").
//!
//! The leader's guard suspends PostgreSQL when too few supporters answer it. When enough of them have withdrawn their
//! support, an election can therefore open before the lease in the log has expired.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::grace::GraceGuards;
use crate::cluster::support::{Guards, Terms};
use crate::ids::{BootInstant, Epoch, MemberName};

/// What a guard tells its agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SupportReport {
    /// On the leader: the guards that have answered within `ttl`.
    pub answering: Guards,
    /// Those of them that have answered each beat in time for a while.
    pub steady: BTreeSet<MemberName>,
    /// Too few supporters have answered the last beat in time, so a suspension is near.
    pub is_late: bool,
    /// The guard has suspended PostgreSQL.
    pub is_suspended: bool,
    /// On the leader: the length of the promises for which its beats ask.
    pub promise_ms: Option<u64>,
    /// On a supporter: its promise to the leader of this epoch has run out.
    pub silent_epoch: Option<Epoch>,
    /// `None` if the guard is too old for grace.
    pub grace: Option<GraceReport>,
}

/// What a guard tells its agent about grace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GraceReport {
    /// On the leader: the guards that have answered within `ttl`.
    pub answering: GraceGuards,
    /// On the leader: the epoch, and until when grace permits writes in it.
    pub deadline: Option<(Epoch, BootInstant)>,
    /// On the other members: until when the guard refuses its consent to an election.
    pub promised_until: BootInstant,
}

impl SupportReport {
    /// See [`GraceReport::promised_until`].
    pub fn promised_until(&self) -> BootInstant {
        self.grace.as_ref().map(|grace| grace.promised_until).unwrap_or_default()
    }
}

impl ClusterState {
    /// The terms in the record of a lease that is held.
    pub fn support_terms(&self) -> Option<&Terms> {
        Some(&self.held()?.support.as_ref()?.terms)
    }

    /// The members whose guards may support the leader: the other voters.
    pub fn possible_supporters(&self) -> impl Iterator<Item = &MemberName> {
        let leader = self.held().map(|record| &record.holder);
        self.membership.voters.iter().filter(move |name| Some(*name) != leader)
    }

    /// How many withdrawals are to open an election: a majority of all voters.
    pub fn withdrawals_needed(&self) -> usize {
        self.membership.voters.len() / 2 + 1
    }

    /// Whether the settings and the number of voters permit early elections.
    pub fn wants_support(&self) -> bool {
        self.settings.failover_after().is_some() && self.membership.voters.len() >= 3
    }

    /// Whether the leader's guard must send beats. Its terms remain in force for a moment after early elections were
    /// switched off.
    pub fn needs_beats(&self) -> bool {
        self.wants_support() || self.support_terms().is_some()
    }

    /// The members that the guard of `me` asks for grace.
    pub fn grace_receivers<'a>(
        &'a self,
        me: &'a MemberName,
    ) -> impl Iterator<Item = &'a MemberName> {
        let sends = self.knows_grace() && self.held().is_some_and(|record| record.holder == *me);
        let witnesses = self.membership.voters.iter().filter(|name| self.is_witness(name));
        self.members.keys().chain(witnesses).filter(move |name| sends && *name != me)
    }

    /// Whether all members wait for a leader that has grace.
    pub fn knows_grace(&self) -> bool {
        self.feature_level >= crate::level::V0_7_0
    }

    /// The members to which the guard of `me` sends beats.
    pub fn beat_receivers(&self, me: &MemberName) -> impl Iterator<Item = &MemberName> {
        let sends = self.needs_beats() && self.held().is_some_and(|record| record.holder == *me);
        self.possible_supporters().filter(move |_| sends)
    }
}
