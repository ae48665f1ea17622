//! Opening an election, promising, voting, and closing the election.
//!
//! While PostgreSQL is running, a member votes only after its agent has proven the promise, by checking that no WAL
//! receiver is running. After a restart of the agent or of PostgreSQL, the promise must be proven again.
//!
//! Before a member closes an election, it waits for the ballots of reachable members for a limited time. Only `apply`
//! decides whether an election may close.

use super::{authority, sync};
use crate::action::{Action, Decision};
use crate::command::{CloseElection, Command, OpenElection};
use crate::election::count;
use crate::eligibility::Ineligible;
use crate::ids::{BootInstant, MemberName, WallTime};
use crate::reason::Reason;
use crate::record::{Election, LeaseState, OpenReason};
use crate::safety_rules::safety_rules;
use crate::view::{DataView, Job, PeerData, PgView, View};

/// After this number of failed starts, a member states in its ballot that it cannot lead.
const STARTS_BEFORE_INELIGIBLE: u32 = 3;

/// When this member may open an election.
pub(super) enum Lapse {
    /// The decision opens it.
    Now(Decision),
    /// Not before this time.
    At(BootInstant),
    /// Not until the leader record changes.
    Never,
}

/// If the lease was released, a member opens an election immediately. If the lease is held, a member does so when the
/// leader record has not changed for a full `ttl`, or for `first_renewal_limit` if the holder has never renewed the
/// lease. This time is measured from the moment at which the member applied the last change.
pub(super) fn lapse(view: &View<'_>) -> Lapse {
    let Some(record) = &view.state.leader else { return Lapse::Never };
    let ttl = std::time::Duration::from_millis(record.ttl_ms);
    // In maintenance mode, an election requires an operator's failover request. The holder's guard has no deadline, so
    // the lease must be released, or the operator must guarantee that the holder's PostgreSQL is stopped.
    if record.paused {
        let request = view.state.failover.as_ref().filter(|request| request.epoch == record.epoch);
        let released = record.state == LeaseState::Released;
        if !request.is_some_and(|request| released || request.holder_is_stopped) {
            return Lapse::Never;
        }
    }
    let (wait, why) = match record.state {
        LeaseState::Released => (std::time::Duration::ZERO, OpenReason::Released),
        LeaseState::Held if record.renewals == 0 => {
            (authority::first_renewal_limit(view, record), OpenReason::GrantUnused)
        }
        LeaseState::Held => (ttl, OpenReason::LeaseRanOut),
        LeaseState::Revoked => return Lapse::Never,
    };
    let due = view.lease.record_seen + wait;
    if view.now < due {
        return Lapse::At(due);
    }
    let why = if view.state.failover.is_some() { OpenReason::Operator } else { why };
    let command = Command::from(OpenElection {
        observed_epoch: record.epoch,
        observed_renewals: record.renewals,
        reason: why,
        by: view.me.clone(),
        at: WallTime::default(),
    });
    let action = Action::Propose(Box::new(command));
    Lapse::Now(Decision::act(action, Reason::OpensElection(why)))
}

pub(super) fn decide(view: &View<'_>, open: &Election) -> Decision {
    if let Some(decision) = vote(view, open) {
        return decision;
    }
    let decision = close(view, open);
    match view.recent_failure(Job::Start) {
        // Decide again when the next attempt to start PostgreSQL is due.
        Some((_, again)) if view.local.pg == PgView::Stopped => decision.until(again),
        _ => decision,
    }
}

/// This member's next step towards its vote; `None` if it has voted or cannot vote now.
fn vote(view: &View<'_>, open: &Election) -> Option<Decision> {
    if !matches!(view.local.data, DataView::Cluster(_)) {
        return None;
    }
    let former = open.former.as_ref() == Some(&view.me);
    let non_electable =
        former && view.local.gives_up.as_ref().is_some_and(|(epoch, _)| epoch.next() == open.epoch);
    let own_ballot = open.ballots.get(&view.me).filter(|ballot| {
        ballot.incarnation == view.agent.incarnation && ballot.data_id == view.local.data_id
    });
    let delayed_until = view.lease.election_seen + view.timings.window;
    let mut cannot_start = false;
    match &view.local.pg {
        PgView::Stopped
            if view.failures(Job::Start) >= STARTS_BEFORE_INELIGIBLE || view.local.guard_hangs =>
        {
            // The ballot states that this member cannot lead. The member still tries to start PostgreSQL, because it
            // may be the only one left. Between two attempts, it can close the election, which another member may win.
            cannot_start = true;
            if own_ballot.is_some() {
                return match view.recent_failure(Job::Start) {
                    Some(_) => None,
                    None => Some(Decision::act(Action::StartIsolated, Reason::StartsToVote)),
                };
            }
        }
        // The former leader waits before it starts PostgreSQL: if the members share a machine, its replay would slow
        // down the takeover by another member.
        PgView::Stopped
            if former
                && view.now < delayed_until
                && sync::has_election_quorum_without_me(view, |_| true) =>
        {
            return Some(Decision::wait(Reason::DelaysBallot).until(delayed_until));
        }
        PgView::Stopped => {
            let start = Decision::act(Action::StartIsolated, Reason::StartsToVote);
            return Some(view.unless_failed(Job::Start, start));
        }
        PgView::Running(pg) if pg.in_recovery => {
            let promised = view.local.promise_proven == Some(open.epoch) && !pg.has_upstream;
            if !promised && safety_rules().promise {
                let promise = Decision::act(
                    Action::Promise { epoch: open.epoch },
                    Reason::Promises(open.epoch),
                );
                return Some(view.unless_failed(Job::Promise, promise));
            }
        }
        PgView::Running(_) | PgView::Starting | PgView::Hung => return None,
    }
    // After a successful start, a ballot that states that PostgreSQL cannot be started is replaced.
    let ineligible = cannot_start.then_some(Ineligible::CannotStart);
    let ineligible = ineligible.or(view.local.promoted_by_hand.map(Ineligible::UnknownTimeline));
    if own_ballot.is_some_and(|ballot| ballot.ineligible.is_some() == ineligible.is_some()) {
        return None;
    }
    if former && view.now < delayed_until && !all_voted(view, open) {
        return Some(Decision::wait(Reason::DelaysBallot).until(delayed_until));
    }
    let vote = Action::Vote { epoch: open.epoch, ineligible, non_electable };
    Some(Decision::act(vote, Reason::Votes(open.epoch)))
}

/// Whether all other members have voted. The former leader then need not wait any longer.
fn all_voted(view: &View<'_>, open: &Election) -> bool {
    view.state
        .members
        .keys()
        .filter(|name| **name != view.me)
        .all(|name| open.ballots.contains_key(name))
}

/// Closes the election when all reachable members except the former leader have voted, or after one window. An agent
/// that has started recently waits for all members, for up to `ttl`, because it may not have received their status yet.
/// This is not necessary if the election quorum defines how many ballots are required (rule S7 in docs/protocol.md).
fn close(view: &View<'_>, open: &Election) -> Decision {
    let quorum_required = view.state.sync.record().is_some() && !open.allow_data_loss;
    let wait_for_all =
        !quorum_required && view.now.since(view.agent.started) < view.timings.new_agent;
    let opened = view.lease.election_seen;
    let awaited = awaited(view, open, wait_for_all);
    // An operator's candidate gets more time, because it cannot win without a ballot.
    let awaits_candidate = open.preferred.as_ref().is_some_and(|name| awaited.contains(name));
    let longer = wait_for_all || awaits_candidate;
    let wait_until = opened + if longer { view.timings.long_window } else { view.timings.window };
    if let Some(first) = awaited.first()
        && view.now < wait_until
    {
        return Decision::wait(Reason::ElectionAwaits(first.clone())).until(wait_until);
    }
    let count = count(view.state, open);
    let winner = match count.winner {
        Ok(winner) => winner,
        Err(why) => return Decision::wait(Reason::ElectionBlocked(why)),
    };
    // A member whose PostgreSQL failed while it last held the lease wins only if no other member can win within `ttl`.
    let earliest_win = opened + view.timings.non_electable_delay;
    if open.ballots.get(&winner).is_some_and(|ballot| ballot.non_electable)
        && view.now < earliest_win
    {
        return Decision::wait(Reason::ElectionAwaits(winner)).until(earliest_win);
    }
    let waited = view.now.since(opened).as_millis();
    let command = Command::from(CloseElection {
        epoch: open.epoch,
        waited_ms: u64::try_from(waited).unwrap_or(u64::MAX),
        missing: without_ballot(view, open),
        at: WallTime::default(),
    });
    Decision::act(Action::Propose(Box::new(command)), Reason::ClosesElection(winner))
}

/// All members that have not voted, for display only.
fn without_ballot(view: &View<'_>, open: &Election) -> Vec<MemberName> {
    let voted = |name: &&MemberName| open.ballots.contains_key(*name);
    view.state.members.keys().filter(|name| !voted(name)).cloned().collect()
}

/// The members whose ballots are awaited: those that have reported recently and may have data, except the former
/// leader. With `wait_for_all`, also the former leader and the members that have not reported recently.
fn awaited(view: &View<'_>, open: &Election, wait_for_all: bool) -> Vec<MemberName> {
    view.state
        .members
        .keys()
        .filter(|name| !open.ballots.contains_key(name))
        .filter(|name| wait_for_all || open.former.as_ref() != Some(name))
        .filter(|name| {
            if **name == view.me {
                return matches!(view.local.data, DataView::Cluster(_));
            }
            match view.recent_peer(name) {
                Some(peer) => matches!(peer.data, Some(PeerData::Cluster(_)) | None),
                None => wait_for_all,
            }
        })
        .cloned()
        .collect()
}
