//! The guards that support a lease, as the leader record has them (docs/protocol.md, "Early elections").

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::ids::{Incarnation, MemberName};
use crate::safety_rules::safety_rules;

/// Guards, by the names of their members.
pub type Guards = BTreeMap<MemberName, Incarnation>;

/// Whose support the leader needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Terms {
    pub supporters: Guards,
    /// This many withdrawals open an election.
    pub withdrawals: usize,
}

impl Terms {
    /// How many supporters must answer, so that one of them is among any that open an election (rule F2).
    pub fn answers_needed(&self) -> usize {
        (self.supporters.len() + 1).saturating_sub(self.withdrawals)
    }

    /// Whether the guard with this incarnation is a supporter. Another one does not know its promise (rule F3).
    pub fn names(&self, member: &MemberName, incarnation: Incarnation) -> bool {
        self.supporters
            .get(member)
            .is_some_and(|recorded| *recorded == incarnation || !safety_rules().same_guard)
    }
}

/// The part of the leader record that permits an early election.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    pub terms: Terms,
    /// These supporters have withdrawn since the last renewal.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub withdrawn: BTreeSet<MemberName>,
    /// See `Withdraw::has_ended`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ended: bool,
}

impl Support {
    pub fn opens_election(&self) -> bool {
        let needed = if safety_rules().supporter_overlap { self.terms.withdrawals } else { 1 };
        self.withdrawn.len() >= needed
    }
}
