//! From which member a standby gets its WAL and its copies.

use std::time::Duration;

use crate::cascade::{self, WalSource};
use crate::ids::{BootInstant, MemberName};
use crate::view::{Job, RunningPg, View};

/// A standby that gets no stream from another standby for this time connects to the leader, for `UPSTREAM_PAUSE`.
pub(crate) const UPSTREAM_PATIENCE: Duration = Duration::from_secs(10);
const UPSTREAM_PAUSE: Duration = Duration::from_secs(60);

/// The source of WAL that the tags of `member` and the status of its upstream call for.
pub(super) fn preferred(view: &View<'_>, member: &MemberName) -> WalSource {
    cascade::wal_source(view.state, member, |name| view.recent_peer(name))
}

/// Where this member gets its WAL now.
pub(super) fn of_wal(view: &View<'_>, pg: &RunningPg) -> WalSource {
    let wanted = preferred(view, &view.me);
    // Commits would wait for a synchronous standby that leaves. The leader replaces it first.
    let mut voters = view.state.sync.record().into_iter().flat_map(|sync| &sync.elections.voters);
    let is_needed = voters.any(|voter| voter.member == view.me);
    let is_stuck = pg.source == wanted
        && pg.following.is_some()
        && !pg.streaming
        && view.now >= view.local.pg_since + UPSTREAM_PATIENCE;
    // If the leader sends nothing either, the data may be at fault, and finding that out takes longer.
    let awaits_leader = pg.source == WalSource::Leader && pg.following.is_some() && !pg.streaming;
    let has_failed = view
        .local
        .upstream_failed
        .is_some_and(|at| view.now < at + UPSTREAM_PAUSE || awaits_leader);
    match wanted {
        _ if is_needed => WalSource::Leader,
        WalSource::Standby(_) if is_stuck || has_failed => WalSource::Leader,
        wanted => wanted,
    }
}

/// The member whose status a new agent awaits before it chooses the source of a copy, and until when.
pub(super) fn awaited_for_copy<'a>(view: &View<'a>) -> Option<(&'a MemberName, BootInstant)> {
    let until = view.agent.started + view.timings.first_status;
    let mut others = view.state.members.iter().filter(|(name, _)| **name != view.me);
    let (name, _) =
        others.find(|(name, it)| it.tags.clonefrom && !view.peers.contains_key(name))?;
    (view.now < until).then_some((name, until))
}

/// The standby that spares the leader a copy. It is not used after a copy has failed or has not helped, nor for an operator
/// who distrusts the data.
pub(super) fn standby_to_copy<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let local = &view.local;
    if local.reinit || view.failures(Job::Clone) > 0 || !local.useless_copies.is_empty() {
        return None;
    }
    let usable = view.state.members.iter().filter(|(name, member)| {
        let is_up_to_date = |status| cascade::is_up_to_date(view.state, &member.tags, status);
        member.tags.clonefrom && view.recent_peer(name).is_some_and(is_up_to_date)
    });
    let upstreams = cascade::upstreams(view.state, &view.me);
    usable.map(|(name, _)| name).min_by_key(|name| !upstreams.contains(name))
}
