//! Restarts that standbys need to raise a limit or to load a slot or a library. All need them at the same moment, so they take turns.

use std::time::Duration;

use crate::cluster::rules::peer::{PeerData, PeerView, Restart};
use crate::ids::MemberName;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, Replay, View};

/// A standby whose replay has stopped waits at most this long for a member that is down.
const PATIENCE: Duration = Duration::from_secs(30);
/// A standby whose replay has stopped waits at most this long for the restarts of other members.
const PATIENCE_WITH_RESTARTS: Duration = Duration::from_secs(1800);

/// Whether a restart of this standby would leave the others available.
pub(super) fn is_my_turn(view: &View<'_>) -> bool {
    // The member waits for one window after its need has arisen. By then, the others know of this need, and the member knows
    // of a restart that has just begun elsewhere.
    let is_known = view.local.restart_due.is_some_and(|at| view.now >= at + view.timings.window);
    // A member without usable data will not admit clients soon, so it is not awaited.
    let serves = |peer: &PeerView| {
        peer.admits_clients || matches!(peer.data, Some(PeerData::Empty | PeerData::Unusable))
    };
    is_known
        && view.state.switchover.is_none()
        && !another_is_first(view)
        && others(view).all(|(_, peer)| serves(peer))
}

fn others<'v>(view: &'v View<'_>) -> impl Iterator<Item = (&'v MemberName, &'v PeerView)> {
    let names = view.state.members.keys().filter(|name| !view.state.fenced.contains(name));
    names.filter_map(|name| Some((name, view.recent_peer(name)?)))
}

/// Whether another member is restarting, or needs a restart and has an earlier name.
fn another_is_first(view: &View<'_>) -> bool {
    others(view).any(|(name, peer)| {
        peer.facts.restart.is_some_and(|restart| restart == Restart::Begun || *name < view.me)
    })
}

/// A server whose limits are too low can neither replay more WAL nor be promoted. It waits for its turn only while it
/// still receives the WAL of a leader that has clients.
pub(super) fn for_limits(view: &View<'_>) -> Option<Decision> {
    let PgView::Running(pg) = &view.local.pg else { return None };
    if pg.replay != Replay::NeedsRestart || view.state.paused() {
        return None;
    }
    let leader = view.state.held().and_then(|record| view.recent_peer(&record.holder));
    let patience = if another_is_first(view) { PATIENCE_WITH_RESTARTS } else { PATIENCE };
    let can_wait = pg.streaming
        && leader.is_some_and(|peer| peer.admits_clients)
        && view.local.restart_due.is_some_and(|at| view.now < at + patience);
    if can_wait && !is_my_turn(view) {
        return None;
    }
    Some(Decision::act(Action::Stop, Reason::RestartsWithHigherLimits))
}
