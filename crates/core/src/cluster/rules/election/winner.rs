//! Chooses the winner among the eligible members.

use std::cmp::Reverse;

use super::protection::Protection;
use super::{Tally, written_outside};
use crate::cluster::earlier::Earlier;
use crate::cluster::outcome::Candidates;
use crate::cluster::{Election, Ineligible, LogPosition, OpenReason, Rejection, Verdict};
use crate::ids::{Lsn, MemberName, Position};

/// A member with more WAL than the winner must be rewound, so it is passed over only for this many steps of backlog.
const BACKLOG_WORTH_A_REWIND: u64 = 8;

/// The order of the eligible members. The first field that differs decides, and the higher value wins.
///
/// The first four fields compare the WAL, so no preference can cost a commit (rule S7).
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    /// After a recovery, WAL from a leader that the log does not know.
    beyond_log: Option<Position>,
    /// How much of the cluster's history the member has. What follows a fork does not count.
    shared_history: Option<LogPosition>,
    reach: Option<LogPosition>,
    /// WAL after a promotion by hand, which an operator has accepted.
    written_outside: Option<Lsn>,
    /// An operator has named the member.
    is_preferred: bool,
    /// False for the former leader if its server has failed, or if the operator has deposed it.
    is_not_given_up: bool,
    /// False with the tag `nofailover`, which only a recovery overrules.
    may_fail_over: bool,
    /// A leader without room would have to hand over again.
    has_room: bool,
    priority: i32,
    /// The member has the copies of the permanent slots, so their consumers can continue.
    has_slots: bool,
    /// A member with less WAL to replay accepts writes sooner.
    backlog: Reverse<u64>,
    /// The first name wins, so that all members calculate the same result.
    name: Reverse<&'a MemberName>,
}

impl Tally<'_> {
    pub(super) fn winner(&self, required: Option<LogPosition>) -> Result<MemberName, Rejection> {
        let Some(best) = self.eligible().max_by_key(|verdict| self.rank(verdict)) else {
            return Err(self.none_eligible());
        };

        // After a recovery, a survivor that is not eligible has commits of the lost majority that `best` lacks (rule S12).
        let latest = self.verdicts.iter().max_by_key(|verdict| self.beyond_log(verdict));
        if let Some(latest) = latest
            && self.beyond_log(latest) > self.beyond_log(best)
        {
            return Err(only_holder(latest, latest.reach));
        }

        // The best eligible member may lack acknowledged commits (rule S7).
        if best.reach < required && self.beyond_log(best).is_none() {
            return Err(self.position_not_reached(required));
        }

        let winner = self.faster_than(best, required).unwrap_or(best);
        Ok(winner.member.clone())
    }

    fn rank<'v>(&self, verdict: &'v Verdict) -> Rank<'v> {
        let Election { preferred, former, reason, .. } = self.election;
        let name = &verdict.member;
        let ballot = self.ballot(verdict);
        let is_given_up = former.as_ref() == Some(name)
            && (ballot.non_electable || *reason == OpenReason::Operator)
            && !self.state.replays(Earlier::FailedLeaderRanksEqually);
        Rank {
            beyond_log: self.beyond_log(verdict),
            shared_history: self.shared(verdict),
            reach: verdict.reach,
            written_outside: written_outside(self.state, ballot),
            is_preferred: preferred.as_ref() == Some(name),
            is_not_given_up: !is_given_up,
            may_fail_over: self
                .state
                .members
                .get(name)
                .is_none_or(|member| !member.tags.nofailover),
            has_room: !ballot.lacks_room,
            priority: verdict.priority,
            has_slots: !ballot.lacks_slot,
            backlog: Reverse(ballot.backlog),
            name: Reverse(name),
        }
    }

    /// In a recovery: the position of a survivor that has followed a later leader than the log knows. It has all commits
    /// that the lost majority has kept.
    fn beyond_log(&self, verdict: &Verdict) -> Option<Position> {
        let state = self.state;
        if !state.is_recovery_candidate(&verdict.member)
            || state.replays(Earlier::IgnoresWalBeyondLog)
        {
            return None;
        }
        let ballot = self.ballot(verdict);
        let was_promoted_by_hand =
            matches!(ballot.ineligible, Some(Ineligible::UnknownTimeline(_)));
        if was_promoted_by_hand || ballot.unknown_origin {
            return None;
        }
        let is_later =
            state.timelines.recorded.keys().all(|timeline| *timeline < ballot.position.timeline);
        is_later.then_some(ballot.position)
    }

    /// A member that has the required position, and can accept writes much sooner than the one with the most WAL. What it
    /// lacks was never acknowledged by the synchronous standbys.
    fn faster_than(&self, best: &Verdict, required: Option<LogPosition>) -> Option<&Verdict> {
        let Election { ballots, preferred, former, .. } = self.election;

        // Only an election quorum proves that no acknowledged commit follows the required position, and only if no voter may
        // have been restored from a snapshot.
        let is_conclusive = matches!(self.protection, Protection::Quorum(_))
            && self.state.recovery.is_none()
            && ballots.values().all(|ballot| !ballot.restarted);
        if !is_conclusive || preferred.is_some() {
            return None;
        }

        let required = required?;
        let most = best.reach?;
        // The faster member must have the required position, and lack at most `maximum_lag_on_failover` of the best one's
        // WAL. The distance can be measured only within one epoch.
        let has_enough_wal = |verdict: &&Verdict| {
            self.shared(verdict).is_some_and(|own| {
                own >= required
                    && own.epoch == most.epoch
                    && self.state.settings.permits_lag(most.lsn.bytes_since(own.lsn))
            })
        };
        let slow = self.ballot(best);
        let is_faster_and_no_worse = |verdict: &&Verdict| {
            let ballot = self.ballot(verdict);
            ballot.backlog.saturating_add(BACKLOG_WORTH_A_REWIND) <= slow.backlog
                && ballot.priority >= slow.priority
                && (slow.lacks_slot || !ballot.lacks_slot)
                && (slow.lacks_room || !ballot.lacks_room)
                && former.as_ref() != Some(&verdict.member)
        };
        self.eligible()
            .filter(has_enough_wal)
            .filter(is_faster_and_no_worse)
            .min_by_key(|verdict| (self.ballot(verdict).backlog, Reverse(verdict.reach)))
    }

    fn none_eligible(&self) -> Rejection {
        let reason =
            |verdict: &Verdict| Some((verdict.member.clone(), verdict.ineligible.clone()?));
        Rejection::NoneEligible(Candidates::Ineligible(
            self.verdicts.iter().filter_map(reason).collect(),
        ))
    }

    /// Names a member that has the required position, if there is one, so that the operator knows what to repair.
    fn position_not_reached(&self, required: Option<LogPosition>) -> Rejection {
        let holders: Vec<&Verdict> = self
            .verdicts
            .iter()
            .filter(|verdict| verdict.reach >= required && !self.ballot(verdict).unknown_origin)
            .collect();
        let exact = holders.iter().find(|verdict| verdict.reach == required);
        match exact.or(holders.first()) {
            Some(holder) => only_holder(holder, required),
            None => Rejection::AcknowledgedMissing(required.unwrap_or_default()),
        }
    }
}

/// The rejection for a position that this member has, but no eligible one.
fn only_holder(holder: &Verdict, required: Option<LogPosition>) -> Rejection {
    Rejection::PositionNotReached {
        member: holder.member.clone(),
        required: required.unwrap_or_default(),
        why: holder.ineligible.clone(),
    }
}
