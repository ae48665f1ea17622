//! The result of an election. `apply` calculates it to close the election, and `decide` to predict the winner.
//!
//! The winner is eligible and has reached the required position, and no eligible member has more WAL
//! (docs/protocol.md, "Elections", and rule S7).

pub mod eligibility;
pub mod protection;
mod required;
pub mod support;
mod winner;

use std::collections::BTreeMap;

use eligibility::{Evidence, why_ineligible};
use protection::Protection;
use required::Required;

use crate::cluster::earlier::Earlier;
use crate::cluster::{
    Ballot, ClusterState, Election, FailoverRequest, Ineligible, LeaderRecord, LogPosition,
    OpenReason, Rejection, Unfit, Verdict,
};
use crate::ids::{Lsn, MemberName, Position, Timeline, WallTime};
use crate::safety_rules::safety_rules;

/// A leader that fails again within this many renewals of its lease, ten minutes by default, will probably keep failing.
pub(crate) const RENEWALS_OF_A_RECOVERED_LEADER: u64 = 600;

/// The result of an election if it were closed now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Count {
    /// One for each ballot, ordered by member name.
    pub verdicts: Vec<Verdict>,
    pub required_position: Option<LogPosition>,
    /// An error if the election cannot be closed now.
    pub winner: Result<MemberName, Rejection>,
}

impl Election {
    /// The election that follows this lease, before its first ballot.
    pub fn after(
        record: &LeaderRecord,
        reason: OpenReason,
        request: Option<&FailoverRequest>,
    ) -> Self {
        Self {
            epoch: record.epoch.next(),
            reason,
            opened_by: MemberName::default(),
            former: Some(record.holder.clone()),
            wal_lsn: record.wal_lsn,
            preferred: request.and_then(|request| request.candidate.clone()),
            allow_data_loss: request.is_some_and(|request| request.allow_data_loss),
            is_requested: false,
            was_synchronous: false,
            ballots: BTreeMap::new(),
            opened_at: WallTime::default(),
        }
    }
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
/// The first pass considers the eligible members. While there is no candidate, further passes admit members with ever more serious
/// flaws. With synchronous replication, each of them demands the ballots and the position of rule S7, so none can lose an
/// acknowledged commit. If an operator allows data loss, a last pass runs in any case.
pub fn count(state: &ClusterState, election: &Election) -> Count {
    let mut tally = Tally::new(state, election);
    let mut result = tally.result_with_sites();

    // A leader that has failed once is restarted rather than replaced by an unfit member. If that has not helped, a member
    // that serves a part of the application is better than none.
    if result.lacks_candidate() && has_failed_again(state) {
        result =
            tally.accept_unfit(result, |ballot| !ballot.non_electable && !ballot.other_collation);
    }

    // Members that have failed take turns, because the one with the most WAL may fail every time.
    let has_quorum = matches!(tally.protection, Protection::Quorum(_));
    if result.lacks_candidate() && has_quorum && !state.replays(Earlier::FailedMembersTakeNoTurns) {
        tally.accept_failed(|member| election.former.as_ref() != Some(member));
        result = tally.result_with_sites();
    }
    // If there is still no candidate, all members whose server has failed are admitted, and after them the unfit ones.
    if result.lacks_candidate() {
        tally.accept_failed(|_| true);
        result = tally.result_with_sites();
    }

    result = tally.accept_unfit(result, |_| true);

    // While diverged data cannot win, its ballot can set a required position that no other member has.
    if result.lacks_position()
        && let Some(without_diverged) = tally.result_without_diverged()
    {
        result = without_diverged;
    }

    // An operator who allows data loss overrules objections against the data.
    if election.allow_data_loss && !state.replays(Earlier::OperatorOverrulesNothing) {
        tally.reconsider(|member, ballot| accepted_by_operator(state, election, member, ballot));
        result = tally.result();
    }

    let mut verdicts = tally.verdicts;
    for verdict in &mut verdicts {
        verdict.chosen = result.winner.as_ref() == Ok(&verdict.member);
    }
    Count { verdicts, required_position: result.required, winner: result.winner }
}

/// The result of one pass of [`count`].
struct PassResult {
    required: Option<LogPosition>,
    /// An error if the election cannot be closed.
    winner: Result<MemberName, Rejection>,
}

impl PassResult {
    /// Whether the ballots are sufficient, but no eligible member can win.
    fn lacks_candidate(&self) -> bool {
        self.lacks_position() || matches!(self.winner, Err(Rejection::NoneEligible(_)))
    }

    /// Whether only members that are not eligible have the required position.
    fn lacks_position(&self) -> bool {
        matches!(self.winner, Err(Rejection::PositionNotReached { .. }))
    }
}

/// Whether the last leader has succeeded itself in an election, and has not lasted.
fn has_failed_again(state: &ClusterState) -> bool {
    let Some((record, change)) = state.leader.as_ref().zip(state.changes.back()) else {
        return false;
    };
    change.kind == crate::cluster::ChangeKind::Election
        && change.from.as_ref() == Some(&record.holder)
        && record.renewals < RENEWALS_OF_A_RECOVERED_LEADER
        && !state.replays(Earlier::RestartsFailedLeaderAgain)
}

/// The ballots of an election while they are counted.
#[derive(Clone)]
struct Tally<'a> {
    state: &'a ClusterState,
    election: &'a Election,
    protection: Protection<'a>,
    verdicts: Vec<Verdict>,
}

impl<'a> Tally<'a> {
    fn new(state: &'a ClusterState, election: &'a Election) -> Self {
        let protection =
            if election.allow_data_loss { Protection::None } else { state.protection() };
        let mut tally = Self { state, election, protection, verdicts: Vec::new() };
        for (member, ballot) in &election.ballots {
            tally.verdicts.push(tally.judge(member, ballot));
        }
        tally
    }

    /// The ballot as it was cast, whatever a pass has overlooked since.
    fn ballot(&self, verdict: &Verdict) -> &'a Ballot {
        &self.election.ballots[&verdict.member]
    }

    fn judge(&self, member: &MemberName, ballot: &Ballot) -> Verdict {
        // With an election quorum, the lag needs no limit: the required position covers all acknowledged commits.
        let limits_lag =
            !self.election.allow_data_loss && !matches!(self.protection, Protection::Quorum(_));
        let written = if limits_lag { Some(self.election.wal_lsn) } else { None };
        let mut verdict = judge(self.state, member, ballot, written);

        let Election { reason, is_requested, preferred, .. } = self.election;
        let is_named_by_operator = (*reason == OpenReason::Operator || *is_requested)
            && preferred.as_ref() == Some(member);
        // By naming a member, an operator overrules `Ballot::unfit`, but not another collation or a missing extension.
        // Diverged data can win if that loses no acknowledged commit, or if an operator allows the loss.
        let is_excused = match verdict.ineligible {
            Some(Ineligible::Unfit(_)) => is_named_by_operator,
            Some(Ineligible::Diverged { .. }) => self.may_win_if_diverged(verdict.reach),
            _ => false,
        };
        if is_excused {
            verdict.ineligible = None;
        }
        verdict
    }

    /// Whether diverged data with this position may win (rule S7). No client was admitted after the epoch of the election
    /// quorum, so data that has reached this epoch may give up the later timelines. An operator can also allow the loss.
    fn may_win_if_diverged(&self, reach: Option<LogPosition>) -> bool {
        let loses_nothing = matches!(
            (self.protection, reach),
            (Protection::Quorum(sync), Some(reach)) if reach.epoch >= sync.epoch
        );
        self.gives_up_timelines() && (loses_nothing || self.election.allow_data_loss)
    }

    /// Whether diverged data can win an election, so that the cluster abandons the timelines that this data has not
    /// followed.
    fn gives_up_timelines(&self) -> bool {
        safety_rules().lost_timeline && !self.state.replays(Earlier::DivergedNeverWins)
    }

    /// Evaluates the ballots again for which `change` returns a replacement.
    fn reconsider(&mut self, change: impl Fn(&MemberName, &Ballot) -> Option<Ballot>) {
        for (nth, (member, ballot)) in self.election.ballots.iter().enumerate() {
            if let Some(ballot) = change(member, ballot) {
                self.verdicts[nth] = self.judge(member, &ballot);
            }
        }
    }

    /// Until the election has a candidate, admits unfit members, those with the least serious reason first.
    fn accept_unfit(
        &mut self,
        mut result: PassResult,
        may_win: impl Fn(&Ballot) -> bool,
    ) -> PassResult {
        for kind in Unfit::ALL {
            if !result.lacks_candidate() {
                break;
            }
            self.reconsider(|_, ballot| {
                let is_next = ballot.unfitness() == Some(kind) && may_win(ballot);
                is_next.then(|| without_reservations(ballot.clone()))
            });
            result = self.result_with_sites();
        }
        result
    }

    /// Admits members whose server has failed in their last lease.
    fn accept_failed(&mut self, may_win: impl Fn(&MemberName) -> bool) {
        self.reconsider(|member, ballot| {
            let is_next = ballot.non_electable && may_win(member);
            is_next.then(|| Ballot { non_electable: false, ..ballot.clone() })
        });
    }

    fn eligible(&self) -> impl Iterator<Item = &Verdict> {
        self.verdicts.iter().filter(|verdict| verdict.ineligible.is_none())
    }

    fn result(&self) -> PassResult {
        let Required { position, has_ballots } = self.required();
        let winner = has_ballots.and_then(|()| self.winner(position));
        PassResult { required: position, winner }
    }

    /// The result under the earlier rule that diverged data never wins. Diverged WAL was never acknowledged, so if the
    /// other ballots are sufficient, the result is the same as if the diverged members had not voted.
    fn result_without_diverged(&self) -> Option<PassResult> {
        if self.gives_up_timelines() || self.state.replays(Earlier::CountsDivergedBallots) {
            return None;
        }
        let mut others = self.clone();
        others
            .verdicts
            .retain(|verdict| !matches!(verdict.ineligible, Some(Ineligible::Diverged { .. })));
        let result = others.result();
        result.winner.is_ok().then_some(result)
    }

    /// A member at another site can have more WAL than was acknowledged, but cannot lead (rule T2). No election waits for its
    /// ballot, so if the other ballots are sufficient, the result is the same as if it had not voted.
    fn result_with_sites(&self) -> PassResult {
        let result = self.result();
        if !result.lacks_position() {
            return result;
        }
        let mut near = self.clone();
        near.verdicts.retain(|verdict| self.state.site_may_lead(&verdict.member));

        // A near member may have been restored from a snapshot. Only the distant ballot might show what it has lost.
        if near.verdicts.iter().any(|verdict| self.ballot(verdict).restarted) {
            return result;
        }
        let near_result = near.result();
        if near_result.winner.is_ok() { near_result } else { result }
    }

    /// How much of the cluster's history the member has. For diverged data, this is the fork point.
    fn shared(&self, verdict: &Verdict) -> Option<LogPosition> {
        let timelines = &self.state.timelines;
        match timelines.diverges_at(verdict.position, &self.ballot(verdict).history) {
            Some(fork) if self.gives_up_timelines() => timelines.reach(fork, &[]),
            _ => verdict.reach,
        }
    }
}

/// The candidate for which an operator has allowed the loss of data.
///
/// The election after a recovery allows a loss, too, but only of what no survivor has. `howdah failover --allow-data-loss`
/// ends the conditions of the recovery, so while they apply, no operator has accepted the loss of the survivors' data.
fn named_with_loss<'a>(state: &ClusterState, election: &'a Election) -> Option<&'a MemberName> {
    let is_recovering =
        state.recovery.as_ref().is_some_and(|recovery| !recovery.candidates.is_empty())
            && !state.replays(Earlier::RecoveryAcceptsNamedLoss);
    if !election.allow_data_loss || is_recovering {
        return None;
    }
    election.preferred.as_ref()
}

/// The ballot without the objections that an operator overrules by allowing data loss; `None` if it stays as it is.
fn accepted_by_operator(
    state: &ClusterState,
    election: &Election,
    member: &MemberName,
    ballot: &Ballot,
) -> Option<Ballot> {
    // Data on a timeline that was never granted is judged by its position before that timeline, if the operator has named
    // the member or the timeline is acceptable for another reason.
    let is_named = named_with_loss(state, election) == Some(member);
    let before_promotion = match before_promotion_by_hand(state, ballot) {
        Some((before, timeline))
            if is_named || accepts_timeline(state, election, member, timeline) =>
        {
            Some(before)
        }
        _ => None,
    };
    if state.replays(Earlier::OverrulesOnlyPromotion) {
        return before_promotion;
    }
    let ballot = before_promotion.unwrap_or_else(|| ballot.clone());
    // Data of unknown origin can win only if the operator has named its member.
    let unknown_origin = ballot.unknown_origin && !is_named;
    Some(Ballot { unknown_origin, ..without_reservations(ballot) })
}

/// Removes whatever makes the ballot a last resort.
fn without_reservations(ballot: Ballot) -> Ballot {
    Ballot {
        non_electable: false,
        lacks_extension: false,
        other_collation: false,
        unfit: None,
        ..ballot
    }
}

/// The end of the WAL on a timeline that was begun outside Howdah.
pub(crate) fn written_outside(state: &ClusterState, ballot: &Ballot) -> Option<Lsn> {
    if state.replays(Earlier::IgnoresWalAfterPromotion) {
        return None;
    }
    // The member has begun this timeline itself, so its ballot states the WAL on it separately.
    if ballot.written_to.is_some() {
        return ballot.written_to;
    }
    // The member has only followed such a timeline.
    let Position { timeline, lsn } = ballot.position;
    if state.timelines.is_known(timeline) { None } else { Some(lsn) }
}

/// Whether the data of a member that the operator has not named may win, although it is on a timeline that was not granted.
fn accepts_timeline(
    state: &ClusterState,
    election: &Election,
    member: &MemberName,
    timeline: Timeline,
) -> bool {
    let by_hand =
        |ballot: &Ballot| before_promotion_by_hand(state, ballot).map(|(_, timeline)| timeline);
    // A survivor can have followed a lost leader to a timeline of which the survivors' log knows nothing.
    let has_survived = state.is_recovery_candidate(member);
    if state.replays(Earlier::NeedsCommonPromotion) {
        return has_survived || election.ballots.values().all(|ballot| by_hand(ballot).is_some());
    }
    // Without a ballot of a named candidate, any such timeline is accepted. Otherwise, only the timeline that this candidate
    // has followed is accepted, because the candidate then has a part of the same WAL.
    let named = named_with_loss(state, election).and_then(|name| election.ballots.get(name));
    has_survived
        || named
            .is_none_or(|ballot| ballot.ineligible.is_none() && by_hand(ballot) == Some(timeline))
}

/// If PostgreSQL was promoted by hand: the ballot for the WAL before this promotion, and the timeline of the data. An
/// operator who allows data loss can accept such data; see `count`.
pub(crate) fn before_promotion_by_hand(
    state: &ClusterState,
    ballot: &Ballot,
) -> Option<(Ballot, Timeline)> {
    let mut position = ballot.position;
    let mut history = ballot.history.clone();
    // A member that was promoted by hand names the timeline in its objection. A standby that has only followed such a
    // timeline has no objection, but its position is on that timeline.
    let promoted_to = match ballot.ineligible {
        Some(Ineligible::UnknownTimeline(timeline)) => timeline,
        None if !state.timelines.is_known(position.timeline) => position.timeline,
        _ => return None,
    };
    // The position goes back from fork point to fork point, until it is on a timeline that the log knows.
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
