//! The result of an election. `apply` calculates it to close the election, and `decide` to predict the winner.
//!
//! The winner is eligible and has reached the required position, and no eligible member has more WAL
//! (docs/protocol.md, "Elections", and rule S7).

pub mod eligibility;
pub mod fetch;
pub mod fitness;
pub mod protection;
mod required;
pub mod support;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use eligibility::{Evidence, Ineligible, why_ineligible};
use protection::Protection;

use crate::cluster::command::{Candidates, Rejection};
use crate::cluster::{
    Ballot, ClusterState, Election, FailoverRequest, LeaderRecord, LogPosition, OpenReason, Unfit,
    Verdict,
};
use crate::ids::{Lsn, MemberName, Position, Timeline, WallTime};
use crate::level::{V0_2_0, V0_3_0, V0_4_0, V0_5_0, V0_6_0};
use crate::safety_rules::safety_rules;

/// A member with more WAL than the winner must be rewound, so it is passed over only for this many steps of backlog.
const BACKLOG_WORTH_A_REWIND: u64 = 8;

/// A leader that fails again within this many renewals of its lease, ten minutes by default, will probably keep failing.
const RENEWALS_OF_A_RECOVERED_LEADER: u64 = 600;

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
pub fn count(state: &ClusterState, election: &Election) -> Count {
    let protection = if election.allow_data_loss { Protection::None } else { state.protection() };
    let mut tally = Tally { state, election, protection, verdicts: Vec::new() };
    let ballots = election.ballots.iter();
    tally.verdicts = ballots.map(|(member, ballot)| tally.judge(member, ballot)).collect();
    let mut result = tally.result_with_sites();
    // A leader that has failed once is restarted rather than replaced by an unfit member. If that has not helped, a member
    // that serves a part of the application is better than none.
    if lacks_candidate(&result) && has_failed_again(state) {
        result =
            tally.accept_unfit(result, |ballot| !ballot.non_electable && !ballot.other_collation);
    }
    // Members that have failed take turns, because the one with the most WAL may fail every time.
    if lacks_candidate(&result)
        && matches!(protection, Protection::Quorum(_))
        && state.feature_level >= V0_5_0
    {
        tally.reconsider(|member, ballot| {
            let is_next = ballot.non_electable && election.former.as_ref() != Some(member);
            is_next.then(|| Ballot { non_electable: false, ..ballot.clone() })
        });
        result = tally.result_with_sites();
    }
    if lacks_candidate(&result) {
        tally.reconsider(|_, ballot| {
            ballot.non_electable.then(|| Ballot { non_electable: false, ..ballot.clone() })
        });
        result = tally.result_with_sites();
    }
    result = tally.accept_unfit(result, |_| true);
    if matches!(result.1, Err(Rejection::PositionNotReached { .. })) {
        result = tally.result_without_diverged().unwrap_or(result);
    }
    if election.allow_data_loss && state.feature_level >= V0_2_0 {
        tally.reconsider(|member, ballot| accepted_by_operator(state, election, member, ballot));
        result = tally.result();
    }
    let mut verdicts = tally.verdicts;
    let (required_position, winner) = result;
    for verdict in &mut verdicts {
        verdict.chosen = winner.as_ref().ok() == Some(&verdict.member);
    }
    Count { verdicts, required_position, winner }
}

/// The required position, and the winner, or an error if the election cannot be closed.
type Standing = (Option<LogPosition>, Result<MemberName, Rejection>);

fn lacks_candidate((_, winner): &Standing) -> bool {
    matches!(winner, Err(Rejection::NoneEligible(_) | Rejection::PositionNotReached { .. }))
}

/// Whether the last leader has succeeded itself in an election, and has not lasted.
fn has_failed_again(state: &ClusterState) -> bool {
    let Some((record, change)) = state.leader.as_ref().zip(state.changes.back()) else {
        return false;
    };
    state.feature_level >= V0_6_0
        && change.from.as_ref() == Some(&record.holder)
        && record.renewals < RENEWALS_OF_A_RECOVERED_LEADER
}

/// The ballots of an election while they are counted.
#[derive(Clone)]
struct Tally<'a> {
    state: &'a ClusterState,
    election: &'a Election,
    protection: Protection<'a>,
    verdicts: Vec<Verdict>,
}

impl Tally<'_> {
    fn judge(&self, member: &MemberName, ballot: &Ballot) -> Verdict {
        // With an election quorum, the lag needs no limit: the required position covers all acknowledged commits.
        let limits_lag =
            !self.election.allow_data_loss && !matches!(self.protection, Protection::Quorum(_));
        let written = limits_lag.then_some(self.election.wal_lsn);
        let mut verdict = judge(self.state, member, ballot, written);
        let Election { reason, is_requested, preferred, .. } = self.election;
        if (*reason == OpenReason::Operator || *is_requested) && preferred.as_ref() == Some(member)
        {
            verdict.ineligible.take_if(|why| matches!(why, Ineligible::Unfit(_)));
        }
        let may_continue = self.may_win_if_diverged(verdict.reach);
        verdict
            .ineligible
            .take_if(|why| may_continue && matches!(why, Ineligible::Diverged { .. }));
        verdict
    }

    /// No client was admitted after the epoch of the election quorum, so the timelines since then can be given up.
    fn may_win_if_diverged(&self, reach: Option<LogPosition>) -> bool {
        let loses_nothing = matches!(
            (self.protection, reach),
            (Protection::Quorum(sync), Some(reach)) if reach.epoch >= sync.epoch
        );
        self.gives_up_timelines() && (loses_nothing || self.election.allow_data_loss)
    }

    fn gives_up_timelines(&self) -> bool {
        self.state.feature_level >= V0_3_0 && safety_rules().lost_timeline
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
        mut result: Standing,
        may_win: impl Fn(&Ballot) -> bool,
    ) -> Standing {
        for kind in Unfit::ALL {
            if !lacks_candidate(&result) {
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

    fn eligible(&self) -> impl Iterator<Item = &Verdict> {
        self.verdicts.iter().filter(|verdict| verdict.ineligible.is_none())
    }

    fn result(&self) -> Standing {
        let (required, has_ballots) = self.required();
        (required, has_ballots.and_then(|()| self.winner(required)))
    }

    /// The rule of feature level 2, at which diverged data never wins. Diverged WAL was never acknowledged, so if the
    /// other ballots are sufficient, the result is the same as if the diverged members had not voted.
    fn result_without_diverged(&self) -> Option<Standing> {
        let applies = self.state.feature_level >= V0_2_0 && !self.gives_up_timelines();
        let mut others = applies.then(|| self.clone())?;
        others.verdicts.retain(|one| !matches!(one.ineligible, Some(Ineligible::Diverged { .. })));
        Some(others.result()).filter(|(_, winner)| winner.is_ok())
    }

    /// A member at another site can have more WAL than was acknowledged, but cannot lead. No election waits for its ballot, so
    /// if the other ballots are sufficient, the result is the same as if it had not voted. This does not apply if a near
    /// member may have been restored from a snapshot, because only the distant ballot might show what it has lost.
    fn result_with_sites(&self) -> Standing {
        let result = self.result();
        if !matches!(result.1, Err(Rejection::PositionNotReached { .. })) {
            return result;
        }
        let mut near = self.clone();
        near.verdicts.retain(|one| self.state.site_may_lead(&one.member));
        let are_trusted =
            near.verdicts.iter().all(|one| !self.election.ballots[&one.member].restarted);
        Some(near.result()).filter(|(_, winner)| are_trusted && winner.is_ok()).unwrap_or(result)
    }

    /// How much of the cluster's history the member has. For diverged data, this is the fork point.
    fn shared(&self, verdict: &Verdict) -> Option<LogPosition> {
        let timelines = &self.state.timelines;
        let ballot = &self.election.ballots[&verdict.member];
        let fork = timelines.diverges_at(verdict.position, &ballot.history);
        let fork = fork.filter(|_| self.gives_up_timelines());
        fork.map_or(verdict.reach, |fork| timelines.reach(fork, &[]))
    }

    /// In a recovery: the position of a survivor that has followed a later leader than the log knows. It has all commits
    /// that the lost majority has kept.
    fn beyond_log(&self, verdict: &Verdict) -> Option<Position> {
        let state = self.state;
        let ballot = &self.election.ballots[&verdict.member];
        let is_later =
            state.timelines.recorded.keys().all(|timeline| *timeline < ballot.position.timeline);
        let is_by_hand = matches!(ballot.ineligible, Some(Ineligible::UnknownTimeline(_)));
        let applies = state.feature_level >= V0_4_0 && state.is_recovery_candidate(&verdict.member);
        (applies && is_later && !is_by_hand && !ballot.unknown_origin).then_some(ballot.position)
    }

    /// A member that has the required position, and can accept writes much sooner than the one with the most WAL. What it
    /// lacks was never acknowledged by the synchronous standbys.
    fn faster_than(&self, best: &Verdict, required: Option<LogPosition>) -> Option<&Verdict> {
        let Election { ballots, preferred, former, .. } = self.election;
        let is_conclusive = matches!(self.protection, Protection::Quorum(_))
            && self.state.recovery.is_none()
            && ballots.values().all(|ballot| !ballot.restarted);
        let (required, most) =
            required.zip(best.reach).filter(|_| is_conclusive && preferred.is_none())?;
        let slow = &ballots[&best.member];
        let is_faster = |verdict: &&Verdict| {
            let ballot = &ballots[&verdict.member];
            let has_enough = self.shared(verdict).is_some_and(|own| {
                own >= required
                    && own.epoch == most.epoch
                    && self.state.settings.permits_lag(most.lsn.bytes_since(own.lsn))
            });
            has_enough
                && ballot.backlog.saturating_add(BACKLOG_WORTH_A_REWIND) <= slow.backlog
                && ballot.priority >= slow.priority
                && (slow.lacks_slot || !ballot.lacks_slot)
                && former.as_ref() != Some(&verdict.member)
        };
        self.eligible()
            .filter(is_faster)
            .min_by_key(|verdict| (ballots[&verdict.member].backlog, Reverse(verdict.reach)))
    }

    /// The eligible member with the most WAL. Among equals, the operator's choice wins, then a member other than a
    /// leader that has failed or that the operator has deposed, then the highest priority, then one that has the
    /// permanent slots, then the one with the least WAL to replay, then the first name.
    fn winner(&self, required: Option<LogPosition>) -> Result<MemberName, Rejection> {
        let Election { preferred, former, reason, .. } = self.election;
        let best = self.eligible().max_by_key(|verdict| {
            let is = |name: &Option<MemberName>| name.as_ref() == Some(&verdict.member);
            let has_failed = self.election.ballots[&verdict.member].non_electable;
            let comes_last = is(former) && (has_failed || *reason == OpenReason::Operator);
            let choice = (is(preferred), !comes_last || self.state.feature_level < V0_3_0);
            let has_tag = self
                .state
                .members
                .get(&verdict.member)
                .is_some_and(|member| member.tags.nofailover);
            (
                self.beyond_log(verdict),
                self.shared(verdict),
                verdict.reach,
                written_outside(self.state, &self.election.ballots[&verdict.member]),
                choice,
                !has_tag,
                verdict.priority,
                !self.election.ballots[&verdict.member].lacks_slot,
                Reverse(self.election.ballots[&verdict.member].backlog),
                Reverse(&verdict.member),
            )
        });
        let Some(best) = best else { return Err(none_eligible(&self.verdicts)) };
        let latest =
            self.verdicts.iter().filter(|verdict| self.beyond_log(verdict) > self.beyond_log(best));
        if let Some(Verdict { member, ineligible, reach, .. }) =
            latest.max_by_key(|verdict| self.beyond_log(verdict))
        {
            let member = member.clone();
            let required = reach.unwrap_or_default();
            let why = ineligible.clone();
            return Err(Rejection::PositionNotReached { member, required, why });
        }
        if best.reach >= required || self.beyond_log(best).is_some() {
            return Ok(self.faster_than(best, required).unwrap_or(best).member.clone());
        }
        let has_it = |one: &&Verdict| {
            one.reach >= required && !self.election.ballots[&one.member].unknown_origin
        };
        let is_exact = |one: &&Verdict| one.reach == required;
        let mut holders = self.verdicts.iter().filter(has_it);
        let required = required.unwrap_or_default();
        Err(match holders.clone().find(is_exact).or_else(|| holders.next()) {
            Some(Verdict { member, ineligible, .. }) => {
                let member = member.clone();
                let why = ineligible.clone();
                Rejection::PositionNotReached { member, required, why }
            }
            None => Rejection::AcknowledgedMissing(required),
        })
    }
}

fn none_eligible(verdicts: &[Verdict]) -> Rejection {
    let why =
        |verdict: &Verdict| verdict.ineligible.clone().map(|why| (verdict.member.clone(), why));
    let members: Vec<(MemberName, Ineligible)> = verdicts.iter().filter_map(why).collect();
    Rejection::NoneEligible(Candidates::Ineligible(members))
}

/// The candidate for which an operator has allowed the loss of data.
///
/// The election after a recovery allows a loss, too, but only of what no survivor has. `howdah failover --allow-data-loss`
/// ends the conditions of the recovery, so while they apply, no operator has accepted the loss of the survivors' data.
fn named_with_loss<'a>(state: &ClusterState, election: &'a Election) -> Option<&'a MemberName> {
    let is_recovering = state.feature_level >= V0_4_0
        && state.recovery.as_ref().is_some_and(|recovery| !recovery.candidates.is_empty());
    election.preferred.as_ref().filter(|_| election.allow_data_loss && !is_recovering)
}

/// The ballot without the objections that an operator overrules by allowing data loss; `None` if it stays as it is.
fn accepted_by_operator(
    state: &ClusterState,
    election: &Election,
    member: &MemberName,
    ballot: &Ballot,
) -> Option<Ballot> {
    let is_named = named_with_loss(state, election) == Some(member);
    let by_hand = before_promotion_by_hand(state, ballot);
    let before_promotion = by_hand
        .filter(|(_, timeline)| is_named || accepts_timeline(state, election, member, *timeline));
    let before_promotion = before_promotion.map(|(ballot, _)| ballot);
    if state.feature_level < V0_3_0 {
        return before_promotion;
    }
    let ballot = before_promotion.unwrap_or_else(|| ballot.clone());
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
    let Ballot { position, written_to, .. } = *ballot;
    let followed = (!state.timelines.is_known(position.timeline)).then_some(position.lsn);
    written_to.or(followed).filter(|_| state.feature_level >= V0_4_0)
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
    if state.feature_level < V0_4_0 {
        return has_survived || election.ballots.values().all(|ballot| by_hand(ballot).is_some());
    }
    // A candidate that has only followed this timeline has a part of the same WAL.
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
