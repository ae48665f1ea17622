//! Which supporters the leader names (rule F7). No choice made here is unsafe: a wrong one only causes a needless
//! suspension, or a failover that waits for the lease.

use super::{holder, sync};
use crate::cluster::LeaderRecord;
use crate::cluster::support::Terms;
use crate::cluster::sync::Mode;
use crate::ids::MemberName;
use crate::member::view::{PgView, Stopping, View};

/// The terms of support that the next renewal offers: who the supporters are, and how many of them are needed. To change
/// the terms, the leader first renews without any, and then with the new ones.
pub(super) fn terms(view: &View<'_>, record: &LeaderRecord) -> Option<Terms> {
    let state = view.state;
    // The guard enforces terms only while it has a deadline. In maintenance mode it has none, and it forgets all earlier
    // terms when it gets the next one, so the leader must not offer any.
    if !state.wants_support() || record.paused || must_end(view) || !helps(view, record) {
        return None;
    }
    let present = state.support_terms();
    let wanted = wanted(view, present);
    let is_possible = match present {
        Some(present) => *present == wanted,
        // New terms are offered only once between two applied renewals. If the guard refuses them, the next attempt has
        // none, so that the refusal does not cost the lease.
        None => serves(view) && !view.has_offered_terms && view.agent.stopping == Stopping::No,
    };
    (is_possible && wanted.answers_needed() > 0).then_some(wanted)
}

/// A guard that has only just begun to answer is named if no early election is possible without it, and if the steady guards
/// alone give the needed answers.
fn wanted(view: &View<'_>, present: Option<&Terms>) -> Terms {
    let answering = view
        .state
        .possible_supporters()
        .filter(|name| !is_stopping(view, name))
        .filter_map(|name| Some((name.clone(), *view.support.answering.get(name)?)));
    let all =
        Terms { supporters: answering.collect(), withdrawals: view.state.withdrawals_needed() };
    let mut steady = all.clone();
    steady.supporters.retain(|name, incarnation| {
        view.support.steady.contains(name)
            || present.is_some_and(|terms| terms.names(name, *incarnation))
    });
    if steady.answers_needed() == 0 && steady.supporters.len() >= all.answers_needed() {
        all
    } else {
        steady
    }
}

/// Whether the leader must renew without supporters, because a suspension is near: answers are late, or the leader or a
/// supporter is stopping (rule F7). If one member stops, the others may do so, too, and the shutdown of PostgreSQL needs
/// time.
pub(super) fn must_end(view: &View<'_>) -> bool {
    let stops = |terms: &Terms| {
        view.agent.stopping != Stopping::No
            || terms.supporters.keys().any(|name| is_stopping(view, name))
    };
    view.support.is_late || view.state.support_terms().is_some_and(stops)
}

fn is_stopping(view: &View<'_>, name: &MemberName) -> bool {
    view.recent_peer(name).is_some_and(|peer| peer.stopping)
}

/// Whether writes would continue soon after an election without this member.
fn helps(view: &View<'_>, record: &LeaderRecord) -> bool {
    match view.state.settings.synchronous_mode {
        Mode::Off => holder::may_be_replaced(view, record),
        Mode::On | Mode::Quorum => {
            holder::may_fail_over_at_once(view) && successor_can_commit(view)
        }
    }
}

/// In strict mode, the winner needs a synchronous standby of its own.
fn successor_can_commit(view: &View<'_>) -> bool {
    let is_standby = |name: &&MemberName| {
        view.recent_peer(name).is_some_and(|peer| peer.eligible)
            && sync::may_be_synchronous(view, name)
    };
    !view.state.is_strict() || view.state.members.keys().filter(is_standby).count() > 1
}

fn serves(view: &View<'_>) -> bool {
    matches!(&view.local.pg, PgView::Running(pg) if !pg.in_recovery && pg.admits_clients)
}
