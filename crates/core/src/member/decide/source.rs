//! From which member a standby gets its WAL and its copies.

use std::time::Duration;

use crate::cluster::Unfit;
use crate::cluster::activity::job::Job;
use crate::cluster::rules::election::eligibility::will_stream;
use crate::ids::{BootInstant, MemberName};
use crate::member::cascade::{self, WalSource};
use crate::member::view::{RunningPg, View};

/// A standby that gets no stream from another standby for this time connects to the leader, for `UPSTREAM_PAUSE`.
pub(crate) const UPSTREAM_PATIENCE: Duration = Duration::from_secs(10);
const UPSTREAM_PAUSE: Duration = Duration::from_secs(60);

/// The source of WAL that the tags of `member` and the status of its upstream call for.
pub(super) fn preferred(view: &View<'_>, member: &MemberName) -> WalSource {
    cascade::wal_source(view.state, member, |name| view.recent_peer(name))
}

/// Where this member gets its WAL now.
pub(super) fn of_wal(view: &View<'_>, pg: &RunningPg) -> WalSource {
    // A synchronous standby streams from the leader, whatever its tags say, until the leader has replaced it. Otherwise,
    // commits would wait for it.
    let mut voters = view.state.sync.record().into_iter().flat_map(|sync| &sync.elections.voters);
    if voters.any(|voter| voter.member == view.me) {
        return WalSource::Leader;
    }
    let wanted = preferred(view, &view.me);
    if !matches!(wanted, WalSource::Standby(_)) {
        return wanted;
    }

    // If the upstream standby has sent nothing for `UPSTREAM_PATIENCE`, the member falls back to the leader.
    let awaits_wal = pg.following.is_some() && !pg.streaming;
    if pg.source == wanted && awaits_wal && view.now >= view.local.pg_since + UPSTREAM_PATIENCE {
        return WalSource::Leader;
    }

    // The member has fallen back to the leader. If no WAL arrives from there either, stay beyond the pause: its own data may
    // be at fault, and that check needs time.
    if let Some(failed_at) = view.local.upstream_failed
        && (view.now < failed_at + UPSTREAM_PAUSE || pg.source == WalSource::Leader && awaits_wal)
    {
        return WalSource::Leader;
    }
    wanted
}

/// The standbys that can spare the leader a copy: those with the tag and, to spare the link between two sites, those at this
/// member's site. If the leader has a damaged page, any fit standby is the better source.
fn copy_sources<'a>(view: &View<'a>) -> impl Iterator<Item = &'a MemberName> {
    let state = view.state;
    let is_remote = !view.state.is_at_leaders_site(&view.me);
    let takes_any = is_remote || state.leader_has(Unfit::DamagedPages);
    let others = state.members.iter().filter(|(name, _)| **name != view.me && state.is_fit(name));
    others
        .filter(move |(name, member)| {
            (member.tags.clonefrom || takes_any) && state.are_at_same_site(name, &view.me)
        })
        .map(|(name, _)| name)
}

/// The member that is awaited before the source of a copy is chosen, and until when: one whose status has not arrived yet, one that is
/// about to stream, or a relay that is getting its own data.
pub(super) fn awaited_for_copy<'a>(view: &View<'a>) -> Option<(&'a MemberName, BootInstant)> {
    let until = view.agent.registered_at.max(view.agent.started) + view.timings.first_status;
    let lacks_source = may_copy_standby(view) && standby_to_copy(view).is_none();
    let is_expected = |name: &&MemberName| match view.peers.get(*name) {
        Some(status) => {
            lacks_source
                && status.is_recent(&view.timings)
                && status.in_recovery
                && will_stream(view.state, name, status)
        }
        None => true,
    };
    if view.now < until
        && let Some(name) = copy_sources(view).find(is_expected)
    {
        return Some((name, until));
    }
    if !lacks_source {
        return None;
    }
    let gets_data =
        |name: &&MemberName| view.recent_peer(name).is_some_and(|peer| peer.facts.gets_data);
    let relay = cascade::relays(view.state, &view.me).find(gets_data)?;
    Some((relay, view.now + view.timings.window))
}

/// Whether a standby may be the source of a copy. The leader is used instead after a copy has failed or has not helped. It
/// is also used if an operator has requested the copy, unless the leader's own data is known to be damaged.
fn may_copy_standby(view: &View<'_>) -> bool {
    let needs_leader = view.local.reinit && !view.state.leader_has(Unfit::DamagedPages);
    !needs_leader && view.failures(Job::Clone) == 0 && view.local.useless_copies.is_empty()
}

/// The standby to copy instead of the leader. One with the tag `clonefrom` is preferred, and then one through which this
/// member would get its WAL.
pub(super) fn standby_to_copy<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let state = view.state;
    let upstreams = cascade::upstreams(view.state, &view.me);
    let usable = copy_sources(view).filter(|name| {
        let is_up_to_date =
            |status| cascade::is_up_to_date(state, &state.members[*name].tags, status);
        may_copy_standby(view) && view.recent_peer(name).is_some_and(is_up_to_date)
    });
    usable.min_by_key(|name| (!state.members[*name].tags.clonefrom, !upstreams.contains(name)))
}
