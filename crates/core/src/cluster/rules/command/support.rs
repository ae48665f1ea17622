//! The end of an epoch before its lease has expired.

use serde::{Deserialize, Serialize};

use super::{Apply, OpenElection, Rejection};
use crate::cluster::rules::apply::{Entry, held_record};
use crate::cluster::{ClusterState, OpenReason};
use crate::ids::{Epoch, Incarnation, MemberName, WallTime};
use crate::safety_rules::safety_rules;

/// A supporter's guard will never again answer a beat of this renewal, or of an earlier one (rules F3 and F4).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdraw {
    pub epoch: Epoch,
    pub renewals: u64,
    pub member: MemberName,
    pub incarnation: Incarnation,
    /// Only version 0.3.0 sets this. It withdraws before its promise has ended if the leader's ports are closed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_ended: bool,
    pub at: WallTime,
}

impl Apply for Withdraw {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, renewals, member, incarnation, has_ended, at } = self;
        let record = held_record(state, epoch)?;
        // A withdrawal counts only for the last renewal (rule F4), and only from a guard that this renewal names (rule F3).
        let is_current = record.renewals == renewals || !safety_rules().same_renewal;
        let renewals = record.renewals;
        let support = record
            .support
            .clone()
            .filter(|support| is_current && support.terms.names(&member, incarnation));
        let mut support = support.ok_or(Rejection::Stale { epoch, renewals })?;
        support.withdrawn.insert(member.clone());
        support.has_ended |= has_ended;
        // Version 0.3.0 can withdraw before its support has expired. Such a withdrawal is accepted only if an election
        // quorum is recorded.
        if support.has_ended && state.sync.record().is_none() {
            return Err(Rejection::Stale { epoch, renewals });
        }
        if support.opens_election() {
            let reason = if support.has_ended {
                OpenReason::LeaderEnded
            } else {
                OpenReason::SupportWithdrawn
            };
            OpenElection {
                observed_epoch: epoch,
                observed_renewals: renewals,
                reason,
                by: member,
                at,
            }
            .apply(state, entry)?;
        }
        if let Some(record) = &mut state.leader {
            record.support = Some(support);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
