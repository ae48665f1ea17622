//! Whether an election has a better result if a candidate first fetches WAL from another member, the donor, or
//! from the archive (docs/protocol.md, "Fetching WAL").
//!
//! The count does not know of fetches: the candidate only replaces its ballot afterwards.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::cluster::backup::Archive;
use crate::cluster::rules::election::{Count, count, written_outside};
use crate::cluster::{Ballot, ClusterState, Election, Rejection, Verdict};
use crate::ids::{DataId, MemberName, Position};

/// Both positions are ends of records, and belong to the cluster's history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fetch {
    pub candidate: MemberName,
    pub from: Position,
    /// `None` for the archive.
    #[serde(flatten)]
    pub donor: Option<Donor>,
    /// The end of the archive is unknown until its WAL has arrived, so this is then the highest possible position.
    pub to: Position,
    /// The election can close without it, so it must not endanger a server that runs.
    pub is_optional: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Donor {
    #[serde(rename = "donor")]
    pub name: MemberName,
    /// The donor refuses if it has other data by now.
    #[serde(rename = "donor_data_id")]
    pub data_id: DataId,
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

/// Decides which member fetches. The first field that differs decides, and the higher value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CandidateRank {
    fitness: Reverse<Option<crate::cluster::Unfit>>,
    has_not_failed: bool,
    wins_now: bool,
    /// A member with more WAL has less to fetch.
    position: Position,
    is_named: bool,
    priority: i32,
}

/// The members whose WAL can be continued, the best first.
pub(crate) fn candidates<'a>(
    state: &ClusterState,
    open: &Election,
    count: &'a Count,
) -> Vec<&'a Verdict> {
    // Fetched WAL can be appended only to data of the cluster that has no WAL outside the cluster's history.
    let can_continue = |verdict: &&Verdict| {
        let ballot = &open.ballots[&verdict.member];
        is_of_cluster(state, ballot)
            && state.timelines.last_on_chain(ballot.position, &ballot.history)
                == Some(ballot.position)
    };
    let mut candidates: Vec<&Verdict> = count.verdicts.iter().filter(can_continue).collect();
    candidates.sort_by_key(|verdict| {
        let is_named = open.preferred.as_ref() == Some(&verdict.member);
        let ballot = &open.ballots[&verdict.member];
        Reverse(CandidateRank {
            fitness: Reverse(ballot.unfitness()),
            has_not_failed: !ballot.non_electable,
            wins_now: verdict.chosen,
            position: verdict.position,
            is_named,
            priority: verdict.priority,
        })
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
    /// For how long this store may show no progress. An automatic failover waits only briefly for a store in which the log
    /// knows of no later WAL.
    pub fn silence_limit(&self, state: &ClusterState, archive: &Archive) -> Duration {
        let timings = state.settings.timings();
        let has_more = state.archived_in(archive).lsn > self.from.lsn;
        if self.is_optional && !has_more { timings.window } else { timings.donor_silence }
    }

    /// Whether the candidate would win afterwards, and that is better than the `present` result. If the ballots
    /// `are_conclusive`, the present winner has all acknowledged commits, so more WAL is no reason to delay it.
    pub(crate) fn improves(
        &self,
        state: &ClusterState,
        open: &Election,
        present: &Count,
        are_conclusive: bool,
    ) -> bool {
        if self.to <= self.from {
            return false;
        }
        let own = &open.ballots[&self.candidate];
        // If the election has a winner without the fetch, the fetch must save commits, or lead to a fitter winner with no
        // less WAL.
        if let Some(winner) = present.verdicts.iter().find(|verdict| verdict.chosen) {
            let theirs = &open.ballots[&winner.member];
            let reach = state.timelines.reach(self.to, &[]);
            let saves_commits = !are_conclusive && reach > winner.reach;
            // The present winner is the former leader, whose server has failed. Another member is then preferred even if it
            // has failed earlier, so that failed members take turns.
            let has_just_failed =
                theirs.non_electable && open.former.as_ref() == Some(&winner.member);
            let is_fitter = has_just_failed
                || theirs.is_last_resort() && !own.is_last_resort()
                || theirs.unfitness() > own.unfitness();
            let is_better = saves_commits || is_fitter && reach >= winner.reach;
            if !is_better || !is_of_cluster(state, theirs) {
                return false;
            }
        }
        // The election is counted again with the ballot that the candidate would cast after the fetch.
        let mut afterwards = open.clone();
        let ballot = Ballot { position: self.to, history: Vec::new(), ..own.clone() };
        afterwards.ballots.insert(self.candidate.clone(), ballot);
        count(state, &afterwards).winner.as_ref() == Ok(&self.candidate)
    }
}
