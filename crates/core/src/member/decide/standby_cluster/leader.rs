//! Which member becomes the standby leader, and when.

use std::cmp::Reverse;

use super::leads;
use crate::cluster::Bootstrap;
use crate::cluster::command::GrantBootstrap;
use crate::cluster::rules::peer::{PeerData, PeerView};
use crate::ids::{MemberName, Position, WallTime};
use crate::member::action::Action;
use crate::member::view::{DataView, PgView, Stopping, View};

/// Of two members, the one with the higher rank is preferred.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct LeaderRank {
    has_data: bool,
    may_lead: bool,
    position: Position,
}

/// The proposal with which this member takes the grant, if it should.
pub(super) fn request(view: &View<'_>) -> Option<Action> {
    if leads(view) {
        return None;
    }
    let own = own_rank(view)?;
    let is_better = |name: &MemberName| {
        let rank = view.recent_peer(name).and_then(|peer| rank_of(view, name, peer));
        match view.state.standby_leader() {
            // The present holder does not compete with its successor.
            Some(holder) if holder == name => false,
            // An earlier incarnation of this member has the grant. The member takes it again unless another one has a higher
            // rank.
            Some(holder) if *holder == view.me => rank > Some(own),
            // Among members with the same rank, the first name wins.
            _ => rank.is_some_and(|rank| (rank, Reverse(name)) > (own, Reverse(&view.me))),
        }
    };
    let others = || view.state.members.keys().filter(|name| **name != view.me);
    // The ranks can be compared once all expected members have reported their data, or have had enough time to do so.
    let has_waited = view.now >= view.agent.registered_at + view.timings.status_valid;
    let has_reported = |name| view.recent_peer(name).is_some_and(|peer| peer.data.is_some());
    let is_informed = has_waited
        || view.state.all_members().count() >= view.agent.members_expected
            && others().all(has_reported);
    if !is_informed || others().any(is_better) || !is_vacant(view, own) {
        return None;
    }
    let attempt = view.state.bootstrap.attempt().unwrap_or(0).checked_add(1)?;
    let member = view.me.clone();
    let incarnation = view.agent.incarnation;
    let grant = GrantBootstrap { attempt, member, incarnation, at: WallTime::default() };
    Some(Action::Propose(Box::new(grant.into())))
}

/// `None` if the member cannot be the standby leader.
fn rank(view: &View<'_>, name: &MemberName, end: Option<Position>) -> Option<LeaderRank> {
    let restrictions = view.state.restrictions(name);
    let is_able = !restrictions.is_fenced
        && !view.state.is_leaving(name)
        && view.state.site_may_follow_source(name);
    is_able.then_some(LeaderRank {
        has_data: end.is_some(),
        may_lead: restrictions.permit_leading(),
        position: end.unwrap_or_default(),
    })
}

fn own_rank(view: &View<'_>) -> Option<LeaderRank> {
    let end = match &view.local.data {
        DataView::Cluster(_) if view.local.promoted_by_hand.is_some() => None,
        DataView::Cluster(data) => Some(data.disk_end?),
        DataView::Empty | DataView::Incomplete => None,
        DataView::Unknown | DataView::Unusable(_) | DataView::InUse => return None,
    };
    let is_able =
        view.agent.registered && view.agent.stopping == Stopping::No && !view.local.cannot_start();
    if is_able { rank(view, &view.me, end) } else { None }
}

fn rank_of(view: &View<'_>, name: &MemberName, peer: &PeerView) -> Option<LeaderRank> {
    if peer.stopping || peer.facts.cannot_start || peer.data == Some(PeerData::Unusable) {
        return None;
    }
    let has_data = matches!(peer.data, Some(PeerData::Cluster(_))) && peer.position.lsn.0 > 0;
    rank(view, name, has_data.then_some(peer.position))
}

/// Whether the grant has no holder who should keep it.
fn is_vacant(view: &View<'_>, own: LeaderRank) -> bool {
    let Bootstrap::Granted { member, incarnation, .. } = &view.state.bootstrap else { return true };
    // `request` has ruled out the present incarnation, so the grant belongs to an earlier one.
    if *member == view.me {
        return true;
    }
    let limit = view.timings.status_valid;
    let is_settled = view.now >= view.lease.record_seen + limit;
    // A silent holder is replaced, but only after it has had time to report since the grant.
    let Some(peer) = view.peers.get(member).filter(|peer| peer.age < limit) else {
        return is_settled;
    };
    let Some(holder) = rank_of(view, member, peer) else { return true };
    if peer.incarnation != *incarnation {
        // A holder that has restarted requests the grant again, unless this member is better.
        return peer.data.is_some() && own > holder;
    }
    let (PgView::Running(_), DataView::Cluster(data)) = (&view.local.pg, &view.local.data) else {
        return false;
    };
    let is_comparable =
        peer.running && peer.data == Some(PeerData::Cluster(data.system_identifier));
    // Without the source, the holder cannot get the WAL that this member has.
    let is_behind = !peer.facts.gets_wal_of_source
        && !view.state.follows_archive()
        && view.now >= view.local.pg_since + limit;
    // A running holder gives way to a better member only if it cannot catch up, or if it must not lead and this member may.
    is_settled && is_comparable && own > holder && (is_behind || !holder.may_lead && own.may_lead)
}
