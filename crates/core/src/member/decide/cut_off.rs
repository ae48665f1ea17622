//! A former primary that is cut off before its data was compared with a new leader's.
//!
//! Its server must reject clients, and libpq tries no other host after that, although the other members may have a primary.
//! The server therefore does not run until a majority is back. The member could not vote before that anyway.

use super::follower;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, View};

/// Stops a running server that rejects clients, if it must not run.
pub(super) fn stop(view: &View<'_>) -> Option<Decision> {
    let rejects_clients = matches!(&view.local.pg, PgView::Running(pg) if !pg.admits_clients);
    (rejects_clients && must_not_run(view)).then(|| Decision::act(Action::Stop, reason(view)))
}

pub(super) fn reason(view: &View<'_>) -> Reason {
    Reason::AwaitsLeader(view.state.epoch())
}

/// Whether the data has not streamed since it was last a primary's, and this member has neither a leader to follow nor
/// contact with a majority.
pub(super) fn must_not_run(view: &View<'_>) -> bool {
    !view.local.has_streamed && follower::leader(view).is_none() && lacks_majority(view)
}

/// Whether at most half of the voters may be reachable. A group of two voters never counts, because the other voter then has
/// no majority either.
fn lacks_majority(view: &View<'_>) -> bool {
    let voters = &view.state.membership.voters;
    let limit = view.timings.status_valid;
    let may_be_reachable = |name: &&_| match view.peers.get(*name) {
        _ if **name == view.me => true,
        // Decisions do not know the status of a witness, which may be waiting for this member's ballot.
        _ if view.state.is_witness(name) => view.state.election.is_some(),
        Some(peer) => peer.age <= limit,
        // A new agent waits for the first status before it starts a server, and for `limit` before it stops one.
        None => view.local.pg != PgView::Stopped && view.now.since(view.agent.started) <= limit,
    };
    voters.len() > 2 && voters.iter().filter(may_be_reachable).count() * 2 <= voters.len()
}
