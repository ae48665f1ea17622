//! Opening an election, promising, and voting.
//!
//! While PostgreSQL is running, a member votes only after its agent has proven the promise, by checking that no WAL
//! receiver is running. After a restart of the agent or of PostgreSQL, the promise must be proven again.

use super::{authority, closing, cut_off, sync};
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Command, OpenElection};
use crate::cluster::grace::Expiry;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::{Election, Ineligible, LeaseState, OpenReason};
use crate::ids::{BootInstant, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, View};
use crate::safety_rules::safety_rules;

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
/// lease. This time is measured from the moment at which the member applied the last change. Grace
/// prolongs the wait (rule G2).
pub(super) fn lapse(view: &View<'_>) -> Lapse {
    let Some(record) = &view.state.leader else { return Lapse::Never };
    // After a recovery, a survivor that has not joined yet could still help the old group to renew a lease (rule S12).
    if !view.state.awaited_survivors().is_empty() {
        return Lapse::Never;
    }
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
    let unrenewed_at = view.lease.record_seen + wait;
    let due = match record.expiry_for(view.agent.node_id) {
        Expiry::Plain => unrenewed_at,
        Expiry::WithConsent => unrenewed_at.max(view.support.promised_until()),
        Expiry::AfterLongestGrace => {
            unrenewed_at + authority::timings_of(view, record).longest_grace
        }
    };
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

/// The decision while an election is open: the member votes first, and then tries to close the election.
pub(super) fn decide(view: &View<'_>, open: &Election) -> Decision {
    if let Some(decision) = vote(view, open) {
        return decision;
    }
    let decision = closing::close(view, open);
    // This member has postponed its ballot, and may have the most WAL. `closing` compares only the statuses of the other
    // members and would miss that WAL, so this member leaves the closing to them.
    if !decision.actions.is_empty() && postpones_ballot(view, open) {
        return Decision::wait(Reason::ElectionAwaits(view.me.clone()));
    }
    match view.recent_failure(Job::Start) {
        // Decide again when the next attempt to start PostgreSQL is due.
        Some((_, again)) if view.local.pg == PgView::Stopped => decision.until(again),
        _ => decision,
    }
}

/// Whether an election has waited too long for a server in which this agent has never had a session. The promise needs a
/// session, so the member can vote only after a new start. Progress of a recovery prolongs the wait.
pub(super) fn waits_in_vain_for_session(view: &View<'_>) -> bool {
    let needed_since = match (&view.state.election, lapse(view)) {
        (Some(_), _) => view.lease.election_seen,
        // If all remaining members are in this situation, none of them opens the election.
        (None, Lapse::Now(_)) => view.lease.record_seen,
        (None, Lapse::At(_) | Lapse::Never) => return false,
    };
    let since = view.local.pg_since.max(needed_since);
    view.local.job.is_none() && view.now >= since + view.timings.first_session
}

/// Whether this member will vote only when it has statuses from a majority again.
fn postpones_ballot(view: &View<'_>, open: &Election) -> bool {
    matches!(view.local.data, DataView::Cluster(_))
        && cut_off::must_not_run(view)
        && !open.ballots.contains_key(&view.me)
}

/// This member's next step towards its vote; `None` if it has voted or cannot vote now.
fn vote(view: &View<'_>, open: &Election) -> Option<Decision> {
    if !matches!(view.local.data, DataView::Cluster(_)) || cut_off::must_not_run(view) {
        return None;
    }
    let own_ballot = open.ballots.get(&view.me).filter(|ballot| {
        ballot.incarnation == view.agent.incarnation && ballot.data_id == view.local.data_id
    });
    let delayed_until = view.lease.election_seen + view.timings.window;
    let lets_others_begin = open.former.as_ref() == Some(&view.me) && view.now < delayed_until;
    let start = Decision::act(Action::StartIsolated, Reason::StartsToVote);
    let mut ineligible = view.local.promoted_by_hand.map(Ineligible::UnknownTimeline);

    match &view.local.pg {
        // PostgreSQL has repeatedly failed to start, or the guard hangs, so the member votes as ineligible. After that, it
        // still tries to start PostgreSQL, because it may be the only one left. Between two attempts, it can close the
        // election, which another member may win.
        PgView::Stopped
            if view.failures(Job::Start) >= STARTS_BEFORE_INELIGIBLE || view.local.guard_hangs =>
        {
            if own_ballot.is_some_and(|ballot| ballot.ineligible.is_some()) {
                return view.recent_failure(Job::Start).is_none().then_some(start);
            }
            ineligible = Some(Ineligible::CannotStart);
        }
        // The former leader waits before it starts PostgreSQL: if the members share a machine, its replay would slow down the
        // takeover by another member.
        PgView::Stopped
            if lets_others_begin && sync::has_election_quorum_without_me(view, |_| true) =>
        {
            return Some(Decision::wait(Reason::DelaysBallot).until(delayed_until));
        }
        PgView::Stopped => return Some(view.unless_failed(Job::Start, start)),
        // A standby must first stop receiving WAL. Otherwise, it could acknowledge commits that its ballot does not state.
        PgView::Running(pg) if pg.in_recovery => {
            let has_promised = view.local.promise_proven == Some(open.epoch) && !pg.has_upstream;
            if !has_promised && safety_rules().promise {
                let promise = Decision::act(
                    Action::Promise { epoch: open.epoch },
                    Reason::Promises(open.epoch),
                );
                return Some(view.unless_failed(Job::Promise, promise));
            }
        }
        PgView::Running(_) | PgView::Starting | PgView::Hung => return None,
    }

    // A ballot for this incarnation and data is replaced only if the member has more WAL now, or if it has become able or unable to lead.
    if let Some(ballot) = own_ballot
        && !view.local.has_added_wal_since(ballot)
        && ballot.ineligible.is_some() == ineligible.is_some()
    {
        return None;
    }
    // The former leader votes one window later than the others, so that another member can take over first.
    if lets_others_begin && !all_voted(view, open) {
        return Some(Decision::wait(Reason::DelaysBallot).until(delayed_until));
    }
    let non_electable = has_failed_as_leader(view, open);
    Some(Decision::act(
        Action::Vote { epoch: open.epoch, ineligible, non_electable },
        Reason::Votes(open.epoch),
    ))
}

/// Whether this member's ballot must be non-electable, because it has given up the lease that preceded this election, or
/// because its promotion has failed.
fn has_failed_as_leader(view: &View<'_>, open: &Election) -> bool {
    let Some((epoch, why)) = &view.local.gives_up else { return false };
    if open.former.as_ref() == Some(&view.me) && epoch.next() == open.epoch {
        return true;
    }
    // A failed promotion counts until one has succeeded. Otherwise, two members would take turns, and a third never try.
    *why == ReleaseReason::PromotionFailed
        && closing::without_promotion(view).any(|failed| failed == *epoch)
}

/// Whether all other members have voted. The former leader then need not wait any longer.
fn all_voted(view: &View<'_>, open: &Election) -> bool {
    view.state
        .members
        .keys()
        .filter(|name| **name != view.me)
        .all(|name| open.ballots.contains_key(name))
}
