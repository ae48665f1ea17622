//! Whether an election has a better result if a candidate first fetches WAL from another member, the donor
//! (docs/protocol.md, "Fetching WAL").
//!
//! The count does not know of fetches: the candidate only replaces its ballot afterwards.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use super::{Count, count, written_outside};
use crate::cluster::{Ballot, ClusterState, Election, Rejection, Verdict};
use crate::ids::{DataId, MemberName, Position};

/// Both positions are ends of records, and belong to the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    pub candidate: MemberName,
    pub from: Position,
    pub donor: MemberName,
    /// The donor refuses if it has other data by now.
    pub donor_data_id: DataId,
    pub to: Position,
    /// The election can close without it, so it must not endanger a server that runs.
    pub is_optional: bool,
}

/// Whether more WAL could change the result. It never replaces a missing ballot.
pub(crate) fn may_help(count: &Count) -> bool {
    matches!(
        count.winner,
        Ok(_)
            | Err(Rejection::PositionNotReached { .. }
                | Rejection::AcknowledgedMissing(_)
                | Rejection::NoneEligible(_))
    )
}

/// The members whose WAL can be continued, the best first.
pub(crate) fn candidates<'a>(
    state: &ClusterState,
    open: &Election,
    count: &'a Count,
) -> Vec<&'a Verdict> {
    let can_continue = |verdict: &&Verdict| {
        let ballot = &open.ballots[&verdict.member];
        is_of_cluster(state, ballot)
            && state.timelines.last_on_chain(ballot.position, &ballot.history)
                == Some(ballot.position)
    };
    let mut candidates: Vec<&Verdict> = count.verdicts.iter().filter(can_continue).collect();
    candidates.sort_by_key(|verdict| {
        let is_named = open.preferred.as_ref() == Some(&verdict.member);
        let rank = (verdict.chosen, verdict.position, is_named, verdict.priority);
        (open.ballots[&verdict.member].is_last_resort(), Reverse(rank))
    });
    candidates
}

/// False for data that wins only because an operator has accepted it.
fn is_of_cluster(state: &ClusterState, ballot: &Ballot) -> bool {
    !ballot.unknown_origin
        && ballot.ineligible.is_none()
        && written_outside(state, ballot).is_none()
}

impl Fetch {
    /// Whether the candidate would win afterwards, and that is better than the `present` result. If the ballots
    /// `are_conclusive`, the present winner has all acknowledged commits, so more WAL is no reason to delay it.
    pub(crate) fn improves(
        &self,
        state: &ClusterState,
        open: &Election,
        present: &Count,
        are_conclusive: bool,
    ) -> bool {
        let (own, reach) = (&open.ballots[&self.candidate], state.timelines.reach(self.to, &[]));
        let is_better_than = |winner: &Verdict| {
            let ballot = &open.ballots[&winner.member];
            let saves_commits = !are_conclusive && reach > winner.reach;
            // If all candidates have failed once, they take turns.
            let has_just_failed =
                ballot.non_electable && open.former.as_ref() == Some(&winner.member);
            let is_fitter = reach >= winner.reach
                && (has_just_failed || ballot.is_last_resort() && !own.is_last_resort());
            is_of_cluster(state, ballot) && (saves_commits || is_fitter)
        };
        let winner = present.verdicts.iter().find(|verdict| verdict.chosen);
        if self.to <= self.from || !winner.is_none_or(is_better_than) {
            return false;
        }
        let mut afterwards = open.clone();
        let ballot = Ballot { position: self.to, history: Vec::new(), ..own.clone() };
        afterwards.ballots.insert(self.candidate.clone(), ballot);
        count(state, &afterwards).winner.as_ref() == Ok(&self.candidate)
    }
}
