//! What a member does if its cluster or its guard is older than this version can work with (docs/protocol.md, "Versions").

use super::authority;
use crate::cluster::command::RaiseLevel;
use crate::level::FEATURE_LEVEL;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, Stopping, View};

/// `None` if the member can work. Otherwise, it neither starts PostgreSQL, nor votes, nor renews a lease.
pub(super) fn decide(view: &View<'_>) -> Option<Decision> {
    if !view.agent.has_old_guard && !view.state.is_too_old() {
        return None;
    }
    if let Some(decision) = authority::kill_without_lease(view) {
        return Some(decision);
    }
    if view.agent.stopping != Stopping::No {
        return Some(stop(view));
    }
    if view.agent.has_old_guard {
        return Some(Decision::wait(Reason::AwaitsNewGuard));
    }
    Some(await_level(view))
}

/// The log accepts neither a switchover nor a release from this member, so a lease expires instead.
fn stop(view: &View<'_>) -> Decision {
    if let Some(job) = view.local.job {
        return Decision::wait(Reason::Busy(job));
    }
    match view.local.pg {
        PgView::Stopped => Decision::act(Action::End, Reason::Stopped),
        PgView::Hung => Decision::act(Action::Kill, Reason::StopsPostgres),
        PgView::Starting | PgView::Running(_) => Decision::act(Action::Stop, Reason::StopsPostgres),
    }
}

/// The level rises when the last member registers with a new version. A member that does not return must not block this.
fn await_level(view: &View<'_>) -> Decision {
    let wait = Decision::wait(Reason::AwaitsOutdatedMembers(view.state.outdated_members()));
    let raise = RaiseLevel { level: FEATURE_LEVEL };
    if raise.indispensable(view.state).is_some() {
        return wait;
    }

    // The command ends each older member, so none may be running: it would send its status, or renew its lease.
    let ttl = view.timings.ttl;
    let is_running = |(name, member): (_, &crate::cluster::MemberRecord)| {
        member.feature_level < raise.level
            && view.peers.get(name).is_some_and(|peer| peer.age < ttl)
    };
    if view.state.members.iter().any(is_running) {
        return wait;
    }
    let quiet_until = view.agent.started.max(view.lease.record_seen) + ttl;
    if view.now < quiet_until {
        return wait.until(quiet_until);
    }
    Decision::act(Action::Propose(Box::new(raise.into())), Reason::RaisesLevel)
}
