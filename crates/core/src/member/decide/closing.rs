//! When a member proposes to close an election.
//!
//! Only `apply` decides whether an election may close, but it knows nothing of members that have not voted. Before a
//! member proposes this, it therefore waits for those whose ballots could save commits.

use std::time::Duration;

use super::{archive, fetch};
use crate::cluster::command::{CloseElection, Command};
use crate::cluster::rules::election::eligibility::{Evidence, why_ineligible};
use crate::cluster::rules::election::protection::Protection;
use crate::cluster::rules::election::{Count, count};
use crate::cluster::rules::peer::{PeerData, PeerView};
use crate::cluster::{Election, OpenReason, Rejection};
use crate::ids::{BootInstant, Epoch, MemberName, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, View};
use crate::safety_rules::safety_rules;

/// After this number of leaders in a row that were never promoted, each further one doubles the wait for a better winner.
const TOLERATED_PROMOTIONS: usize = 3;
const MAX_DOUBLINGS: usize = 3;

/// Proposes to close the election, unless something that could improve its result is still awaited.
pub(super) fn close(view: &View<'_>, open: &Election) -> Decision {
    if let Some(wait) = await_briefly(view, open) {
        return wait;
    }

    // An operator may have recovered the cluster with members that do not answer here. An automatic election waits for them,
    // because it could otherwise produce a second primary (rules S12 and T5).
    if !is_requested(open)
        && let Some(partner) = silent_partner(view).or_else(|| silent_site(view))
    {
        let again = view.now + view.timings.window;
        return Decision::wait(Reason::AwaitsPartner(partner.clone())).until(again);
    }

    // More WAL may arrive: with a further ballot, from another member, or from the archive.
    let count = count(view.state, open);
    if let Some(wait) = await_more_wal(view, open, &count) {
        return wait;
    }
    if let Some(decision) = fetch::decide(view, open, &count) {
        return decision;
    }
    if let Some(decision) = archive::decide(view, open, &count) {
        return decision;
    }

    let winner = match &count.winner {
        Ok(winner) => winner.clone(),
        Err(why) => return Decision::wait(why_open(view, open, why)),
    };
    if let Some(wait) = delay_last_resort(view, open, &winner) {
        return wait;
    }

    let waited = view.now.since(view.lease.election_seen).as_millis();
    let command = Command::from(CloseElection {
        epoch: open.epoch,
        waited_ms: u64::try_from(waited).unwrap_or(u64::MAX),
        missing: without_ballot(view, open).cloned().collect(),
        expected: Some(winner.clone()),
        at: WallTime::default(),
    });
    Decision::act(Action::Propose(Box::new(command)), Reason::ClosesElection(winner))
}

fn wait_for(member: &MemberName, until: BootInstant) -> Decision {
    Decision::wait(Reason::ElectionAwaits(member.clone())).until(until)
}

/// A member that is unfit, or whose PostgreSQL failed while it last held the lease, wins only if no other member can win
/// within `ttl`. This time grows while promotions keep failing, because each runs `pre_promote`.
fn delay_last_resort(view: &View<'_>, open: &Election, winner: &MemberName) -> Option<Decision> {
    if !open.ballots.get(winner)?.is_last_resort() {
        return None;
    }
    let failed_promotions =
        if open.preferred.is_some() { 0 } else { without_promotion(view).count() };
    let doublings = failed_promotions.saturating_sub(TOLERATED_PROMOTIONS).min(MAX_DOUBLINGS);
    let earliest_win =
        view.lease.election_seen + view.timings.non_electable_delay * (1 << doublings);
    (view.now < earliest_win).then(|| wait_for(winner, earliest_win))
}

/// The epochs since the last one whose leader was promoted, newest first.
pub(super) fn without_promotion<'a>(view: &View<'a>) -> impl Iterator<Item = Epoch> + 'a {
    view.state
        .changes
        .iter()
        .rev()
        .take_while(|change| change.timeline.is_none())
        .map(|change| change.epoch)
}

/// Whether an operator has asked for this election, or has changed it.
fn is_requested(open: &Election) -> bool {
    open.is_requested
        || open.preferred.is_some()
        || open.allow_data_loss
        || open.reason == OpenReason::Operator
}

/// The other servers, except those that a recovery has given up.
fn partners<'a>(view: &View<'a>) -> impl Iterator<Item = &'a MemberName> + Clone {
    let state = view.state;
    let partners = state.members.iter().filter(move |(name, member)| {
        **name != view.me && !state.tombstones.contains(&member.node_id) && !state.is_leaving(name)
    });
    partners.map(|(name, _)| name)
}

/// A single voter is a majority on its own, so it would not notice that an operator has recovered the cluster with another
/// member. It therefore needs a sign of life from one, or an operator's request (rule S12).
fn silent_partner<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let is_alone = view.state.membership.voters.len() == 1 && safety_rules().single_voter_waits;
    if !is_alone || partners(view).any(|name| view.recent_peer(name).is_some()) {
        return None;
    }
    partners(view).next()
}

/// A site with the majority may have been down while an operator recovered the cluster at the other site (rule T5). An agent
/// that has caught up with a leader since its start rules this out. If neither this agent nor one at the other site has done so,
/// the election waits until each server at the other site has answered, because any of them could lead the recovered cluster.
fn silent_site<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let state = view.state;
    let voters = &view.state.membership.voters;
    let has_majority_at = |member: &&MemberName| {
        voters.iter().filter(|name| state.are_at_same_site(name, member)).count() * 2 > voters.len()
    };
    let voter = voters.iter().find(has_majority_at)?;
    let mut elsewhere = partners(view).filter(|name| !state.are_at_same_site(name, voter));
    let has_caught_up = |name| view.peers.get(name).is_some_and(|peer| peer.facts.has_caught_up);
    let has_seen_cluster = view.local.has_caught_up || elsewhere.clone().any(has_caught_up);
    if has_seen_cluster || !safety_rules().restarted_site_waits {
        return None;
    }
    elsewhere.find(|name| !view.peers.contains_key(*name))
}

/// The reason to report for an election that has no winner. While a member whose ballot may end this is about to vote, the
/// reason names that member, so that an operator is not advised to accept a loss.
fn why_open(view: &View<'_>, open: &Election, why: &Rejection) -> Reason {
    if let Rejection::SurvivorsMissing(names) = why
        && names.iter().all(|name| lacks_data(view, name))
    {
        return Reason::ElectionBlocked(Rejection::SurvivorsWithoutData(names.clone()));
    }
    let may_help = |name: &&MemberName| match why {
        Rejection::LeaderMissing(names) | Rejection::SurvivorsMissing(names) => {
            names.contains(name)
        }
        other => matches!(other, Rejection::AcknowledgedMissing(_)),
    };
    let will_vote = |name: &&MemberName| {
        view.recent_peer(name).is_some_and(|peer| peer.facts.candidacy.is_some())
    };
    match without_ballot(view, open).filter(may_help).find(will_vote) {
        Some(name) => Reason::ElectionAwaits(name.clone()),
        None => Reason::ElectionBlocked(why.clone()),
    }
}

/// Whether a member is known to have no data with which it could vote.
fn lacks_data(view: &View<'_>, name: &MemberName) -> bool {
    if *name == view.me {
        return matches!(view.local.data, DataView::Empty | DataView::Incomplete);
    }
    let data = view.recent_peer(name).and_then(|peer| peer.data);
    matches!(data, Some(PeerData::Empty | PeerData::Unusable))
}

/// Whether ballots that can close the election prove that no acknowledged commit is lost (rule S7). Those of a machine
/// that may have been restored from a snapshot do not.
pub(super) fn is_conclusive(view: &View<'_>, open: &Election) -> bool {
    let may_be_outdated =
        open.ballots.values().any(|ballot| ballot.restarted) && safety_rules().best_data;
    let is_protected = match view.state.protection() {
        Protection::None => false,
        // No quorum is recorded, so the ballot of any of the last leaders can close the election. If there are several, the
        // proof needs that of the last writer: a later leader may have been elected without all WAL, before
        // `synchronous_mode` was turned on.
        Protection::LeaderOnly => match view.state.last_writer() {
            Some(writer) if view.state.last_leaders().len() > 1 => {
                open.ballots.contains_key(writer)
            }
            _ => true,
        },
        Protection::Quorum(_) => true,
    };
    is_protected && !open.allow_data_loss && !may_be_outdated
}

fn without_ballot<'a>(view: &View<'a>, open: &'a Election) -> impl Iterator<Item = &'a MemberName> {
    view.state.members.keys().filter(|name| !open.ballots.contains_key(*name))
}

/// Whether the member has announced its end.
fn has_left(view: &View<'_>, name: &MemberName) -> bool {
    view.peers.get(name).is_some_and(|peer| peer.stopping)
}

/// The members that have reported recently and may have data are awaited for one window, except the former leader.
/// Unless the ballots are conclusive, an agent that has started recently waits for all members, for up to `ttl`, because
/// it may not have received their status yet. Each member whose data was unusable then gets one window, too, because it
/// inspects its data again.
fn await_briefly(view: &View<'_>, open: &Election) -> Option<Decision> {
    let is_new = view.now.since(view.agent.started) < view.timings.new_agent;
    let waits_for_all = is_new && !is_conclusive(view, open);
    let may_vote = |name: &MemberName| match view.recent_peer(name) {
        _ if *name == view.me => matches!(view.local.data, DataView::Cluster(_)),
        _ if has_left(view, name) => false,
        Some(peer) => matches!(peer.data, Some(PeerData::Cluster(_)) | None),
        None => waits_for_all,
    };
    let is_expected =
        |name: &MemberName| (waits_for_all || open.former.as_ref() != Some(name)) && may_vote(name);
    let may_recover = |name: &MemberName| {
        let peer = view.recent_peer(name).filter(|peer| !peer.stopping);
        peer.is_some_and(|peer| peer.data == Some(PeerData::Unusable)) && !is_conclusive(view, open)
    };
    let awaited: Vec<&MemberName> = without_ballot(view, open)
        .filter(|name| is_expected(name) || may_recover(name))
        // The distance of another site must not delay a failover.
        .filter(|name| view.state.site_may_lead(name))
        .collect();
    // An operator's candidate gets more time, because it cannot win without a ballot.
    let awaits_candidate = open.preferred.as_ref().is_some_and(|name| awaited.contains(&name));
    let is_long = waits_for_all || awaits_candidate;
    let until = view.lease.election_seen
        + if is_long { view.timings.long_window } else { view.timings.window };
    if view.now >= until {
        return None;
    }
    Some(wait_for(awaited.first()?, until))
}

/// Waits for a reachable member that may lead and has more WAL than the winner.
fn await_more_wal(view: &View<'_>, open: &Election, count: &Count) -> Option<Decision> {
    if is_conclusive(view, open) || !safety_rules().best_data {
        return None;
    }
    let best = count.verdicts.iter().find(|verdict| verdict.chosen)?.reach;

    // A candidate that has added fetched WAL replaces its ballot only when its server has started again.
    let has_outdated_ballot =
        |name: &&MemberName| view.recent_peer(name).is_some_and(|peer| peer.facts.replaces_ballot);
    let outdated = view.state.members.keys().filter(has_outdated_ballot);

    for name in without_ballot(view, open).chain(outdated) {
        let Some(peer) = view.recent_peer(name) else { continue };
        let is_former = open.former.as_ref() == Some(name);
        let is_deposed = is_former && open.reason == OpenReason::Operator;
        let evidence = Evidence::Failover { status: Some(peer), written: None };
        if is_deposed || why_ineligible(view.state, name, &evidence).is_some() {
            continue;
        }
        let Some(patience) = patience(view, open, peer, is_former, best) else { continue };
        let until = view.lease.election_seen + patience;
        if view.now < until {
            // The status can become outdated before the time limit.
            return Some(wait_for(name, until.min(view.now + view.timings.window)));
        }
    }
    None
}

/// For how long the election waits for the ballot of this member. `best` is the position of the present winner.
fn patience(
    view: &View<'_>,
    open: &Election,
    peer: &PeerView,
    is_former: bool,
    best: Option<crate::cluster::LogPosition>,
) -> Option<Duration> {
    let state = view.state;
    let window = view.timings.window;
    // A member with more WAL gets as long as a leader may take to restart PostgreSQL.
    let time_to_start = Duration::from_millis(state.settings.primary_start_timeout_ms).max(window);

    // The member was promoted by hand, or has followed a server that was. An operator who allows data loss may want its data.
    let is_on_foreign_timeline = peer.position.timeline >= state.timelines.next_free();
    let has_data = matches!(peer.data, Some(PeerData::Cluster(_)));
    if is_on_foreign_timeline && open.allow_data_loss && has_data && !peer.stopping {
        return Some(time_to_start);
    }

    // The member has more WAL than the winner, or its timeline is not recorded, so that the positions cannot be compared.
    let may_have_more =
        state.timelines.reach(peer.position, &[]).is_none_or(|reach| Some(reach) > best);

    // The member does not know of this election yet, or has not read its data, so its status does not show all its WAL. The
    // wait ends if a status that arrives after the first window does not show this either. A member that does
    // not expect to cast a ballot with which it can win is not awaited at all.
    if peer.facts.candidacy? < open.epoch || peer.data.is_none() {
        // Overload can delay a standby's log for as long as it can delay a renewal.
        let is_late = has_data && may_have_more && !is_former;
        let overload =
            if is_late { time_to_start.min(view.timings.longest_grace) } else { Duration::ZERO };
        return Some(overload.max(window + peer.age));
    }

    let mut patience = may_have_more.then_some(time_to_start);
    // Until its promise is proven, a standby can receive WAL that its status does not show.
    if peer.running && peer.in_recovery && !is_former {
        patience = patience.max(Some(view.timings.long_window));
    }
    patience
}
