//! Decisions of a member that does not lead: start PostgreSQL, follow the leader, rewind, copy.
//!
//! Diverged data is rewound or replaced before it follows a leader (rule S10). An unfinished copy and data with an
//! unfinished rewind are never started. A member follows only a leader whose timeline is recorded.
//!
//! Data is replaced only if there is evidence that it cannot be used, if it has diverged and no rewind succeeds, or if only a
//! copy can end an outage. Another failure is not sufficient: its cause may be a setting, a password or a full disk, and a copy
//! would not help.

use std::time::Duration;

use super::{PAUSE_MAX, UPSTREAM_PATIENCE, cut_off, repair, replay, restarts, source};
use crate::cluster::LeaderRecord;
use crate::cluster::activity::job::Job;
use crate::cluster::history::incident::CloneCause;
use crate::cluster::rules::peer::PeerView;
use crate::ids::{Lsn, MemberName, Position};
use crate::member::action::{Action, Decision};
use crate::member::cascade::WalSource;
use crate::member::reason::Reason;
use crate::member::view::{ClusterData, DataView, PgView, Replay, RunningPg, Unloaded, View};

/// After this number of copies that have not helped, each further one waits for `COPY_PAUSE`.
const USELESS_COPIES_MAX: usize = 3;
const COPY_PAUSE: Duration = Duration::from_secs(3600);

pub(super) fn decide(view: &View<'_>) -> Decision {
    let leader = leader(view);
    match &view.local.data {
        DataView::Empty => clone(view, Reason::ClonesEmpty),
        DataView::Incomplete => clone(view, Reason::ClonesIncomplete),
        DataView::Cluster(data) => match &view.local.pg {
            PgView::Stopped => stopped(view, data, leader),
            PgView::Running(pg) => running(view, data, pg, leader),
            PgView::Starting | PgView::Hung => Decision::wait(Reason::Probing),
        },
        DataView::Unknown | DataView::Unusable(_) | DataView::InUse => {
            Decision::wait(Reason::Probing)
        }
    }
}

/// The leader to follow. If this member has applied only an older state, the leader in it can be older than the
/// promise, and must not be followed.
pub(super) fn leader<'a>(view: &View<'a>) -> Option<&'a LeaderRecord> {
    view.state.followable().filter(|record| record.epoch >= view.local.promise)
}

/// Copies the data as soon as the leader is the primary and has completed its first checkpoint.
pub(super) fn clone(view: &View<'_>, why: impl FnOnce(MemberName) -> Reason) -> Decision {
    let Some(record) = leader(view) else {
        return Decision::wait(Reason::AwaitsLeader(view.state.epoch()));
    };
    if let Some(wait) = after_useless_copies(view) {
        return wait;
    }
    // The roles and slots for copies exist when the leader has completed its first checkpoint. Copies and
    // rewinds need not wait until clients are admitted.
    if !primary_status(view, record).is_some_and(|peer| peer.checkpointed) {
        return Decision::wait(Reason::CloneAwaits(record.holder.clone()));
    }
    // Until the member finds its own record, its state may lack the standby that it should copy.
    if !view.agent.registered {
        return Decision::wait(Reason::CloneAwaits(record.holder.clone()));
    }
    if let Some((standby, until)) = source::awaited_for_copy(view) {
        return Decision::wait(Reason::CloneAwaits(standby.clone())).until(until);
    }
    let source = source::standby_to_copy(view).unwrap_or(&record.holder).clone();
    let action = Action::Clone { source: source.clone(), epoch: record.epoch };
    view.unless_failed(Job::Clone, Decision::act(action, why(source)))
}

/// The decision to wait, if the last copies have not helped.
pub(super) fn after_useless_copies(view: &View<'_>) -> Option<Decision> {
    let copies = &view.local.useless_copies;
    let again = *copies.last()? + COPY_PAUSE;
    if copies.len() < USELESS_COPIES_MAX || view.now >= again {
        return None;
    }
    Some(Decision::wait(Reason::CopiesDoNotHelp(copies.len())).until(again))
}

fn clone_because(view: &View<'_>, cause: CloneCause) -> Decision {
    clone(view, |from| Reason::ClonesAfterFailure { from, cause })
}

/// The leader's status, if it is recent and PostgreSQL is the primary there.
fn primary_status<'v>(view: &'v View<'_>, record: &LeaderRecord) -> Option<&'v PeerView> {
    view.recent_peer(&record.holder).filter(|peer| peer.running && !peer.in_recovery)
}

/// The fork point, if the data has diverged.
fn diverged_at(view: &View<'_>, data: &ClusterData, position: Position) -> Option<Position> {
    view.state.timelines.diverges_at(position, &data.history)
}

/// The decision while PostgreSQL is stopped: start it as a standby, unless the data must be rewound or replaced first.
fn stopped(view: &View<'_>, data: &ClusterData, leader: Option<&LeaderRecord>) -> Decision {
    let start = Decision::act(Action::StartIsolated, Reason::StartsStandby);
    let Some(record) = leader else {
        if cut_off::must_not_run(view) {
            return Decision::wait(cut_off::reason(view));
        }
        let waits = await_promotion(view);
        return waits.unwrap_or_else(|| view.unless_failed(Job::Start, start));
    };
    if view.local.reinit {
        return clone(view, Reason::ClonesOnRequest);
    }
    if let Some(decision) = await_barrier(view, record) {
        return decision;
    }
    let Some(end) = data.disk_end else {
        return clone_because(view, CloneCause::UnreadableWal);
    };
    // The data was written outside the cluster's history, so it must not follow the leader (rule S10).
    if view.local.promoted_by_hand.is_some() || !view.state.may_have_granted(end.timeline) {
        return clone(view, |_| Reason::ClonesUnknownTimeline(end.timeline));
    }
    if let Some(damage) = data.damage.clone() {
        return clone_because(view, CloneCause::Damaged(damage));
    }
    if let Some(fork) = diverged_at(view, data, end) {
        return rewind(view, data, record, fork);
    }
    // If a copy has failed, the pause after this failure also applies to the next start.
    view.unless_failed(Job::Clone, view.unless_failed(Job::Start, start))
}

/// During a promotion, there is no server to stream from. If the members share a machine or storage, a start
/// would only slow down the promotion, and clients are waiting for it.
fn await_promotion(view: &View<'_>) -> Option<Decision> {
    let record = view.state.held()?;
    let until = view.local.pg_since + view.timings.start_after_promotion;
    // After a switchover, the former leader starts at once if the new leader's first commits would wait for it.
    let returns = view.state.switched_over_from() == Some(&view.me) && is_needed(view, record);
    if view.state.timelines.recorded_by(record.epoch).is_some() || view.now >= until || returns {
        return None;
    }
    Some(Decision::wait(Reason::AwaitsPromotion(record.holder.clone())).until(until))
}

/// Whether the first commits of the new leader would wait for this member.
pub(super) fn is_needed(view: &View<'_>, record: &LeaderRecord) -> bool {
    let others = replay::prompt_standbys(view, Some(&record.holder)).count();
    view.state.sync.record().is_some() && others < view.state.settings.sync_policy().count
}

/// The new leader has not completed its first checkpoint yet, and has enough other standbys to pass the visibility barrier
/// (rule S9). The former leader then delays its start or rewind by up to one window, to leave the CPU to the new one.
fn await_barrier(view: &View<'_>, record: &LeaderRecord) -> Option<Decision> {
    let was_leader = view.state.changes.back()?.from.as_ref() == Some(&view.me);
    let until = view.local.pg_since + view.timings.window;
    let is_ready = view.recent_peer(&record.holder)?.checkpointed;
    let is_synchronous = view.state.sync.record().is_some();
    if !was_leader || !is_synchronous || is_needed(view, record) || is_ready || view.now >= until {
        return None;
    }
    Some(Decision::wait(Reason::AwaitsPromotion(record.holder.clone())).until(until))
}

fn rewind(view: &View<'_>, data: &ClusterData, record: &LeaderRecord, fork: Position) -> Decision {
    let possible = view.state.settings.use_pg_rewind && data.can_rewind && fork.lsn.0 > 0;
    if !possible || repair::has_tried_enough_rewinds(view) {
        return clone_because(view, CloneCause::CannotRewind { fork });
    }
    if let Some(wait) = repair::await_stable_leader(view, record) {
        return wait;
    }
    let source = record.holder.clone();
    // Until the source has completed a checkpoint on its new timeline, its control file names the old one, and
    // pg_rewind would do nothing.
    if !primary_status(view, record).is_some_and(|peer| peer.checkpointed) {
        return Decision::wait(Reason::RewindAwaits(source));
    }
    let action = Action::Rewind { source, epoch: record.epoch, fork };
    let rewind = Decision::act(action, Reason::Rewinds(fork));
    view.unless_failed(Job::Rewind, copy_if_locked_out(view, record).unwrap_or(rewind))
}

/// Copies the data if the leader has no free connection, and its commits have long been waiting for a standby. A rewind or a
/// comparison of the WAL needs an ordinary connection, but the waiting clients would never free one. A copy uses a WAL
/// sender instead, which `max_connections` does not limit.
fn copy_if_locked_out(view: &View<'_>, record: &LeaderRecord) -> Option<Decision> {
    let has_waited = primary_status(view, record)?.commits_waited >= view.timings.full_leader;
    let can_help = view.state.members.get(&view.me).is_some_and(|me| !me.tags.nosync)
        && view.state.is_at_leaders_site(&view.me);
    (view.local.leader_is_full && has_waited && can_help)
        .then(|| clone_because(view, CloneCause::LeaderIsFull))
}

/// The decision while PostgreSQL runs as a standby: follow the leader, unless the data must be rewound or replaced first.
fn running(
    view: &View<'_>,
    data: &ClusterData,
    pg: &RunningPg,
    leader: Option<&LeaderRecord>,
) -> Decision {
    let Some(record) = leader else {
        return Decision::wait(Reason::AwaitsLeader(view.state.epoch()));
    };
    if view.local.reinit {
        return clone(view, Reason::ClonesOnRequest);
    }
    let leader = record.holder.clone();
    let source = source::of_wal(view, pg);
    if pg.following == Some((leader.clone(), record.epoch)) && pg.source == source {
        return following(view, data, pg, record);
    }
    // The server is about to get a new leader or source, so its history is checked first (rule S10). If it does not fit, the
    // server is only stopped here, and `stopped` then copies or rewinds the data.
    let end = data.disk_end.unwrap_or(Position { timeline: pg.timeline, lsn: pg.received });
    let fork = diverged_at(view, data, end);
    let foreign =
        view.local.promoted_by_hand.is_some() || !view.state.may_have_granted(end.timeline);
    if foreign {
        return Decision::act(Action::Stop, Reason::ClonesUnknownTimeline(end.timeline));
    }
    if let Some(fork) = fork {
        // Only a whole record can diverge, and the former leader may have failed in the middle of one.
        if !pg.is_end_exact
            && pg.timeline == fork.timeline
            && pg.replayed <= fork.lsn
            && view.failures(Job::Promise) == 0
        {
            let epoch = record.epoch;
            return Decision::act(Action::FindLastRecord { epoch }, Reason::Follows(leader));
        }
        return Decision::act(Action::Stop, Reason::StopsToRewind(fork));
    }
    if let Some(fork) = incomplete_record_blocks(view, data, pg) {
        return Decision::act(Action::Stop, Reason::StopsToRewind(fork));
    }
    let reason = match &source {
        WalSource::Leader => Reason::Follows(leader.clone()),
        other => activity(other, false, &leader),
    };
    let follow = Decision::act(Action::Follow { leader, epoch: record.epoch, source }, reason);
    view.unless_failed(Job::Follow, copy_if_locked_out(view, record).unwrap_or(follow))
}

/// The fork point, if an incomplete record begins there and reaches the next segment. PostgreSQL would ask the leader only for
/// that segment, so the record must be removed before a new start.
fn incomplete_record_blocks(
    view: &View<'_>,
    data: &ClusterData,
    pg: &RunningPg,
) -> Option<Position> {
    let fork = diverged_at(view, data, Position { timeline: pg.timeline, lsn: pg.received })?;
    let segment = |lsn: Lsn| lsn.0.checked_div(data.wal_segment_bytes);
    (segment(fork.lsn) != segment(pg.received)).then_some(fork)
}

pub(super) fn activity(source: &WalSource, streaming: bool, leader: &MemberName) -> Reason {
    match (source, streaming) {
        (WalSource::Leader, true) => Reason::Streams(leader.clone()),
        (WalSource::Leader, false) => Reason::AwaitsStream(leader.clone()),
        (WalSource::Standby(name), true) => Reason::StreamsFromStandby(name.clone()),
        (WalSource::Standby(name), false) => Reason::AwaitsStandbyStream(name.clone()),
        (WalSource::Archive, _) => Reason::RestoresFromArchive,
        (WalSource::External, true) => Reason::StreamsFromSource,
        (WalSource::External, false) => Reason::AwaitsSource,
    }
}

/// The decision for a standby that is configured to follow the present leader: admit clients, and find out whether the data
/// is at fault if no WAL arrives.
fn following(
    view: &View<'_>,
    data: &ClusterData,
    pg: &RunningPg,
    record: &LeaderRecord,
) -> Decision {
    let reason = activity(&pg.source, pg.streaming, &record.holder);
    // A standby that is behind on purpose may not stream for hours, but its data is what clients want to read.
    let is_settled = pg.streaming || pg.replay == Replay::Held;
    if (is_settled || pg.source == WalSource::Archive) && !pg.admits_clients {
        let admit = Action::AdmitClients { epoch: record.epoch };
        return view.unless_failed(Job::AdmitClients, Decision::act(admit, reason));
    }
    if let Some(unloaded) = pg.unloaded
        && pg.streaming
        && !view.state.paused()
        && restarts::is_my_turn(view)
    {
        let reason = match unloaded {
            Unloaded::Slot => Reason::RestartsToLoadSlot,
            Unloaded::Library => Reason::RestartsToLoadLibrary,
        };
        return Decision::act(Action::Stop, reason);
    }
    if is_settled || pg.replay == Replay::FromArchive {
        return Decision::wait(reason);
    }
    // No WAL arrives from the upstream standby, which may itself be the cause. The data is judged only after
    // `source::of_wal` has fallen back to the leader.
    if let WalSource::Standby(_) = pg.source {
        return Decision::wait(reason).until(view.local.pg_since + UPSTREAM_PATIENCE);
    }
    // A standby that has just started reports a lower position than the end of the WAL on its disk.
    let end = data.disk_end.map_or(pg.received, |end| end.lsn.max(pg.received));
    let source = primary_status(view, record);
    // The leader has already removed the WAL that this standby needs next.
    if pg.source == WalSource::Leader && source.is_some_and(|leader| leader.oldest_wal > Some(end))
    {
        return clone_because(view, CloneCause::WalRemoved { from: end });
    }
    // Shortly after a change of leader, PostgreSQL can report errors that pass.
    let wait_until = view.local.pg_since + view.timings.streaming_errors.max(PAUSE_MAX);
    if view.now >= wait_until && source.is_some() {
        // The former leader may have sent or archived more WAL after this member had compared the histories.
        let received = data.disk_end.map(|known| Position { lsn: end, ..known });
        if let Some(fork) = received.and_then(|end| diverged_at(view, data, end)) {
            return Decision::act(Action::Stop, Reason::StopsToRewind(fork));
        }
        if let Replay::WalDoesNotFit(cause) = &pg.replay {
            // A server that has read the history of an abandoned timeline forgets it only when it restarts.
            if !view.local.has_restarted_for_wal {
                return Decision::act(Action::Stop, Reason::RestartsForWal);
            }
            return clone_because(view, CloneCause::WalDoesNotFit(cause.clone()));
        }
    }
    Decision::wait(reason).until(wait_until.max(view.now + view.timings.window))
}
