//! Decisions in a standby cluster. The standby leader copies and follows the source, and the others copy and follow it.
//!
//! No server is writable, so two standby leaders at once do no harm. Replaced data is always kept, because the source may no
//! longer have its commits.

mod leader;
mod promotion;

use std::time::Duration;

use super::{follower, maintenance, restarts};
use crate::cluster::Bootstrap;
use crate::cluster::activity::job::Job;
use crate::cluster::history::incident::CloneCause;
use crate::cluster::rules::peer::{PeerData, PeerView};
use crate::ids::{Epoch, MemberName, Position};
use crate::member::action::{Action, Decision};
use crate::member::cascade::WalSource;
use crate::member::reason::Reason;
use crate::member::source::{WalLine, upstream_among};
use crate::member::view::{ClusterData, DataView, PgView, Replay, RunningPg, View};

/// Actions name this epoch, because the cluster has had no leader.
const EPOCH: Epoch = Epoch(0);
/// The pauses between examinations of the source: the first applies just after the stream has ended, because clients may be
/// waiting for the promotion, and the second applies later.
const EXAMINATION_PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

pub(super) fn decide(view: &View<'_>) -> Decision {
    // The cluster has been promoted, but this member has not applied that part of the log yet.
    if view.local.promise > EPOCH {
        return Decision::wait(Reason::AwaitsLeader(view.local.promise));
    }
    if let Some(decision) = promotion::decide(view) {
        return decision;
    }
    let mut decision = maintenance::fenced(view)
        .or_else(|| restarts::for_limits(view))
        .or_else(|| maintenance::restart(view))
        .unwrap_or_else(|| for_own_server(view));
    decision.actions.extend(leader::request(view));
    decision.until(view.now + view.timings.window)
}

/// Whether this incarnation holds the grant. An earlier one does not count: the state can be old after a restart.
fn leads(view: &View<'_>) -> bool {
    matches!(&view.state.bootstrap, Bootstrap::Granted { member, incarnation, .. }
        if *member == view.me && *incarnation == view.agent.incarnation)
}

/// The standby leader, and from where this member gets WAL.
pub(crate) fn upstream(view: &View<'_>) -> Option<(MemberName, WalSource)> {
    let leader = view.state.standby_leader()?;
    let source = match *leader == view.me {
        // The grant belongs to an earlier incarnation of this member.
        true if !leads(view) => return None,
        _ if view.state.follows_archive() => WalSource::Archive,
        true => WalSource::External,
        false => WalSource::Leader,
    };
    Some((leader.clone(), source))
}

/// The status of the standby leader, if that is another member whose server is running.
fn running_leader<'v>(view: &'v View<'_>) -> Option<&'v PeerView> {
    let leader = view.state.standby_leader().filter(|name| **name != view.me)?;
    view.recent_peer(leader).filter(|peer| peer.running)
}

fn for_own_server(view: &View<'_>) -> Decision {
    let data = match &view.local.data {
        DataView::Cluster(data) => data,
        DataView::Empty | DataView::Incomplete => return copy(view, None),
        DataView::Unknown | DataView::Unusable(_) | DataView::InUse => {
            return Decision::wait(Reason::Probing);
        }
    };
    let can_copy = leads(view) || running_leader(view).is_some();
    if view.local.reinit && can_copy {
        return copy(view, None);
    }
    if can_copy && let Some(cause) = why_replaced(view, data) {
        return copy(view, Some(cause));
    }
    match &view.local.pg {
        PgView::Stopped if view.local.promoted_by_hand.is_some() => {
            Decision::wait(Reason::AwaitsStandbyLeader)
        }
        PgView::Stopped => {
            let start = Decision::act(Action::StartIsolated, Reason::StartsStandby);
            view.unless_failed(Job::Start, start)
        }
        PgView::Running(pg) => running(view, data, pg),
        PgView::Starting | PgView::Hung => Decision::wait(Reason::Probing),
    }
}

/// Copies the source if this member is the standby leader, and the standby leader otherwise. `cause` is `None` if the member
/// has no usable data, or if an operator has requested the copy.
pub(super) fn copy(view: &View<'_>, cause: Option<CloneCause>) -> Decision {
    let from = match upstream(view) {
        Some((from, _)) if view.agent.registered => from,
        _ => return Decision::wait(Reason::AwaitsStandbyLeader),
    };
    let reason = match cause {
        _ if leads(view) => Reason::CopiesSource(cause),
        _ if running_leader(view).is_none() => return Decision::wait(Reason::AwaitsStandbyLeader),
        Some(cause) => Reason::ClonesAfterFailure { from: from.clone(), cause },
        None if view.local.reinit => Reason::ClonesOnRequest(from.clone()),
        None => Reason::ClonesEmpty(from.clone()),
    };
    let clone = Decision::act(Action::Clone { source: from, epoch: EPOCH }, reason);
    follower::after_useless_copies(view).unwrap_or_else(|| view.unless_failed(Job::Clone, clone))
}

/// The system identifier and the WAL of the upstream server, if that is known to be the source's.
fn of_upstream(view: &View<'_>) -> Option<(u64, WalLine)> {
    if leads(view) {
        let (_, server) = upstream_among(&view.local.source.report()?.hosts)?;
        return Some((server.system_identifier, server.wal.clone()));
    }
    let leader = running_leader(view).filter(|peer| peer.facts.gets_wal_of_source)?;
    let Some(PeerData::Cluster(system)) = leader.data else { return None };
    Some((system, WalLine { end: leader.position, history: leader.history.clone() }))
}

/// Why the data must be replaced by a copy; `None` if there is no evidence against it. A running server is judged only while
/// it has an upstream server and does not stream.
fn why_replaced(view: &View<'_>, data: &ClusterData) -> Option<CloneCause> {
    if view.local.promoted_by_hand.is_some() {
        return Some(CloneCause::PromotedByHand);
    }
    let pg = match &view.local.pg {
        PgView::Running(pg) if !pg.streaming && pg.following.is_some() => pg,
        PgView::Stopped => return data.damage.clone().map(CloneCause::Damaged),
        _ => return None,
    };
    // Shortly after a change of the upstream server, its status and the errors of PostgreSQL can be outdated.
    if view.now < view.local.pg_since + view.timings.status_valid {
        return None;
    }
    let (system, theirs) = of_upstream(view)?;
    // The upstream server belongs to another system. The data is kept, and `running` reports this.
    if system != data.system_identifier {
        return None;
    }
    let end = Position { timeline: data.disk_end?.timeline, lsn: pg.replayed };
    if (WalLine { end, history: data.history.clone() }).is_abandoned_by(&theirs) {
        return Some(CloneCause::AbandonedBySource);
    }
    if pg.source == WalSource::External && pg.replay == Replay::RemovedAtSource {
        // The source has removed the WAL that is needed. With a `restore_command`, this is no evidence: the error can be
        // from before that command has found the segment.
        let has_archive = view.state.settings.standby_cluster.as_ref()?.restore_command().is_some();
        return (!has_archive).then_some(CloneCause::WalRemoved { from: pg.received });
    }
    if pg.source != WalSource::Leader {
        return None;
    }
    let leader = running_leader(view)?;
    match &pg.replay {
        Replay::Held => None,
        _ if leader.oldest_wal > Some(pg.received) => {
            Some(CloneCause::WalRemoved { from: pg.received })
        }
        Replay::WalDoesNotFit(cause) => Some(CloneCause::WalDoesNotFit(cause.clone())),
        _ => None,
    }
}

fn running(view: &View<'_>, data: &ClusterData, pg: &RunningPg) -> Decision {
    let upstream = upstream(view);
    let other_system = of_upstream(view)
        .map(|(system, _)| system)
        .filter(|system| *system != data.system_identifier);
    let reason = match (&upstream, other_system) {
        (None, _) => Reason::AwaitsStandbyLeader,
        (_, Some(found)) => Reason::SourceIsOtherSystem { found, own: data.system_identifier },
        (Some((leader, source)), None) => follower::activity(source, pg.streaming, leader),
    };
    let is_new = |(leader, source): &(MemberName, WalSource)| {
        pg.following != Some((leader.clone(), EPOCH)) || pg.source != *source
    };
    if let Some((leader, source)) = upstream.filter(is_new) {
        let follow = Action::Follow { leader, epoch: EPOCH, source };
        return view.unless_failed(Job::Follow, Decision::act(follow, reason));
    }
    // While the source is down, no server has newer data for readers.
    if !pg.admits_clients {
        let admit = Decision::act(Action::AdmitClients { epoch: EPOCH }, reason);
        return view.unless_failed(Job::AdmitClients, admit);
    }
    if pg.source != WalSource::External || pg.streaming {
        return Decision::wait(reason);
    }
    // The standby leader has no stream from the source. It examines the source regularly, because a promotion requires that
    // it has watched the source since the stream ended (rule P2).
    let is_recent = view.now.since(view.local.pg_since) < view.timings.promotion_request;
    let due = view.local.source.examined_at + EXAMINATION_PAUSES[usize::from(!is_recent)];
    if view.now < due {
        return Decision::wait(reason).until(due);
    }
    Decision::act(Action::ExamineSource(None), reason)
}
