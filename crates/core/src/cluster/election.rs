//! The result of an election. `apply` calculates it to close the election, and `decide` to predict the winner.
//!
//! The winner is eligible and has reached the required position, and no eligible member has more WAL
//! (docs/protocol.md, "Elections", and rule S7).

use crate::command::{Candidates, Rejection};
use crate::eligibility::{Evidence, Ineligible, why_ineligible};
use crate::ids::{Lsn, MemberName, Position, Timeline};
use crate::level::V0_2_0;
use crate::lineage::LogPosition;
use crate::record::{Ballot, Election, Verdict};
use crate::safety_rules::safety_rules;
use crate::state::{ClusterState, SyncRecord};
use crate::sync::Standby;

/// The result of an election if it were closed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// One for each ballot, ordered by member name.
    pub verdicts: Vec<Verdict>,
    pub required_position: Option<LogPosition>,
    /// An error if the election cannot be closed now.
    pub winner: Result<MemberName, Rejection>,
}

/// Evaluates a ballot: its position in terms of the recorded timelines, and whether the member may lead.
/// The former leader has written WAL up to `written`; `None` means that the lag is not limited.
pub fn judge(
    state: &ClusterState,
    member: &MemberName,
    ballot: &Ballot,
    written: Option<Lsn>,
) -> Verdict {
    let reach = state.timelines.reach(ballot.position, &ballot.history);
    Verdict {
        member: member.clone(),
        position: ballot.position,
        reach,
        ineligible: why_ineligible(state, member, &Evidence::Ballot { ballot, written }),
        priority: ballot.priority,
        chosen: false,
    }
}

/// Counts the ballots of an open election.
///
/// With asynchronous replication, one eligible ballot is sufficient, and only eligible ballots determine
/// the required position: no commit was promised to be on other members. With synchronous replication
/// (rule S7), the recorded number of synchronous standbys must vote, or one complete member. Their ballots
/// determine the required position whether they are eligible or not, because every acknowledged commit is on
/// one of them.
pub fn count(state: &ClusterState, election: &Election) -> Count {
    let sync = state.sync.record().filter(|_| !election.allow_data_loss);
    // With synchronous replication, the lag needs no limit: the required position covers all acknowledged commits.
    let written = (!election.allow_data_loss && sync.is_none()).then_some(election.wal_lsn);
    let mut verdicts: Vec<Verdict> = election
        .ballots
        .iter()
        .map(|(member, ballot)| judge(state, member, ballot, written))
        .collect();
    let (mut required_position, mut winner) = result(sync, election, &verdicts);
    if matches!(winner, Err(Rejection::NoneEligible(_) | Rejection::PositionNotReached { .. })) {
        reconsider(state, election, written, &mut verdicts, |_, ballot| {
            ballot.non_electable.then(|| Ballot { non_electable: false, ..ballot.clone() })
        });
        (required_position, winner) = result(sync, election, &verdicts);
    }
    if state.feature_level >= V0_2_0 && matches!(winner, Err(Rejection::PositionNotReached { .. }))
    {
        // Diverged WAL was never acknowledged, and no other member can ever receive it. If the other ballots are
        // sufficient, the result is the same as if the diverged members had not voted.
        let mut others = verdicts.clone();
        others.retain(|verdict| !matches!(verdict.ineligible, Some(Ineligible::Diverged { .. })));
        if let found @ (_, Ok(_)) = result(sync, election, &others) {
            (required_position, winner) = found;
        }
    }
    let by_hand = |ballot: &Ballot| before_promotion_by_hand(state, ballot);
    let accepts_loss = election.allow_data_loss && state.feature_level >= V0_2_0;
    if accepts_loss {
        // A member that was not promoted by hand may be eligible, or become so. Therefore, the operator must name the
        // candidate, unless all members that have voted were promoted by hand.
        let all = election.ballots.values().all(|ballot| by_hand(ballot).is_some());
        reconsider(state, election, written, &mut verdicts, |member, ballot| {
            let accepted = all || election.preferred.as_ref() == Some(member);
            by_hand(ballot).filter(|_| accepted).map(|(ballot, _)| ballot)
        });
        (required_position, winner) = result(sync, election, &verdicts);
    }
    for verdict in &mut verdicts {
        verdict.chosen = winner.as_ref().ok() == Some(&verdict.member);
    }
    Count { verdicts, required_position, winner }
}

/// The required position, and the winner, or an error if the election cannot be closed. Without `sync`, no votes of
/// synchronous standbys are required.
fn result(
    sync: Option<&SyncRecord>,
    election: &Election,
    verdicts: &[Verdict],
) -> (Option<LogPosition>, Result<MemberName, Rejection>) {
    let (required, quorum_reached) = match sync {
        None => (eligible(verdicts).filter_map(|verdict| verdict.reach).max(), Ok(())),
        Some(sync) => quorum(sync, election, verdicts),
    };
    let winner = quorum_reached.and_then(|()| winner(election, verdicts, required));
    (required, winner)
}

fn eligible(verdicts: &[Verdict]) -> impl Iterator<Item = &Verdict> {
    verdicts.iter().filter(|verdict| verdict.ineligible.is_none())
}

/// The required position according to the synchronous standbys that have voted, and an error if votes are missing.
fn quorum(
    sync: &SyncRecord,
    election: &Election,
    verdicts: &[Verdict],
) -> (Option<LogPosition>, Result<(), Rejection>) {
    // The data id matters: a member whose data was replaced may lack commits that it has acknowledged.
    let standby = |verdict: &Verdict| Standby {
        member: verdict.member.clone(),
        data_id: election.ballots[&verdict.member].data_id,
    };
    let is_voter = |verdict: &Verdict| sync.elections.voters.contains(&standby(verdict));
    let is_complete = |verdict: &Verdict| sync.complete.contains(&standby(verdict));
    let required = verdicts
        .iter()
        .filter(|verdict| is_voter(verdict) || is_complete(verdict))
        .filter(|verdict| verdict.ineligible.is_none() || safety_rules().required_position_first)
        .filter_map(|verdict| verdict.reach)
        .max();
    let have = verdicts.iter().filter(|verdict| is_voter(verdict)).count();
    if have >= sync.elections.votes || verdicts.iter().any(is_complete) {
        return (required, Ok(()));
    }
    let has_voted = |voter: &Standby| verdicts.iter().any(|verdict| standby(verdict) == *voter);
    let missing = sync.elections.voters.iter().filter(|voter| !has_voted(voter));
    let votes_missing = Rejection::VotesMissing {
        have,
        need: sync.elections.votes,
        missing: missing.map(|voter| voter.member.clone()).collect(),
        complete: sync.complete.iter().map(|one| one.member.clone()).collect(),
    };
    (required, Err(votes_missing))
}

/// The eligible member with the most WAL; among equals, the operator's choice, then the one with the
/// highest priority, then the first name.
fn winner(
    election: &Election,
    verdicts: &[Verdict],
    required: Option<LogPosition>,
) -> Result<MemberName, Rejection> {
    let best = eligible(verdicts).max_by(|a, b| {
        let preferred = |verdict: &Verdict| election.preferred.as_ref() == Some(&verdict.member);
        a.reach
            .cmp(&b.reach)
            .then(preferred(a).cmp(&preferred(b)))
            .then(a.priority.cmp(&b.priority))
            .then(b.member.cmp(&a.member))
    });
    let Some(best) = best else { return Err(none_eligible(verdicts)) };
    if best.reach >= required {
        return Ok(best.member.clone());
    }
    let top = verdicts.iter().filter(|verdict| verdict.reach == required).min_by_key(|v| &v.member);
    Err(Rejection::PositionNotReached {
        member: top.map(|verdict| verdict.member.clone()).unwrap_or_default(),
        required: required.unwrap_or_default(),
        why: top.and_then(|verdict| verdict.ineligible.clone()),
    })
}

fn none_eligible(verdicts: &[Verdict]) -> Rejection {
    let why =
        |verdict: &Verdict| verdict.ineligible.clone().map(|why| (verdict.member.clone(), why));
    let members: Vec<(MemberName, Ineligible)> = verdicts.iter().filter_map(why).collect();
    Rejection::NoneEligible(Candidates::Ineligible(members))
}

/// Evaluates the ballots again for which `change` returns a replacement.
fn reconsider(
    state: &ClusterState,
    election: &Election,
    written: Option<Lsn>,
    verdicts: &mut [Verdict],
    change: impl Fn(&MemberName, &Ballot) -> Option<Ballot>,
) {
    for verdict in verdicts {
        let ballot = election.ballots.get(&verdict.member);
        if let Some(ballot) = ballot.and_then(|ballot| change(&verdict.member, ballot)) {
            *verdict = judge(state, &verdict.member, &ballot, written);
        }
    }
}

/// If PostgreSQL was promoted by hand: the ballot for the WAL before this promotion, and the timeline of the data. An
/// operator who allows data loss can accept such data; see `count`.
pub(crate) fn before_promotion_by_hand(
    state: &ClusterState,
    ballot: &Ballot,
) -> Option<(Ballot, Timeline)> {
    let (mut position, mut history) = (ballot.position, ballot.history.clone());
    let promoted_to = match ballot.ineligible {
        Some(Ineligible::UnknownTimeline(timeline)) => timeline,
        None if !state.timelines.is_known(position.timeline) => position.timeline,
        _ => return None,
    };
    while !state.timelines.is_known(position.timeline) {
        let fork = history.pop()?;
        position = Position { timeline: fork.timeline, lsn: fork.end };
    }
    // Another member's timeline with this number can be part of the cluster's history.
    let is_recorded = state.timelines.recorded.contains_key(&promoted_to);
    // The next promotion needs a higher number, and so does the one after it.
    if is_recorded || promoted_to.0 >= u32::MAX - 1 {
        return None;
    }
    Some((Ballot { position, history, ineligible: None, ..ballot.clone() }, promoted_to))
}
