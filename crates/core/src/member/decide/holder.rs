//! Decisions of the member that holds the lease: promote, restart PostgreSQL, record the timeline, admit
//! clients, switch over.
//!
//! PostgreSQL becomes writable only after this process has renewed the lease itself and the guard has its
//! deadline (rule S5).

use std::time::Duration;

use super::authority::{disk_lsn, promised};
use super::{bootstrap, budget, min_duration_of, switchover, sync};
use crate::cluster::LeaderRecord;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Command, Release};
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::rules::election::eligibility::{Evidence, why_ineligible};
use crate::ids::{Lsn, MemberName, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{ClusterData, DataView, PgView, RunningPg, View};
use crate::safety_rules::safety_rules;

/// If another member could lead, the lease is released after this number of failed restarts.
const RESTARTS_WITH_CANDIDATE: u32 = 2;
/// The number of failed restarts if the other member must fetch WAL first, which can take longer than further attempts.
const RESTARTS_BEFORE_FETCH: u32 = 6;
/// The lease is released after this number of failed promises, or of failed starts before a promotion.
const ATTEMPTS: u32 = 3;

pub(super) fn decide(view: &View<'_>, record: &LeaderRecord) -> Decision {
    if record.evicted {
        let reason = Reason::EpochEndedByOperator(record.epoch);
        return step_down(view, record, reason, ReleaseReason::EpochEndedByOperator);
    }
    // The lease was just granted, and the holder makes its promise before the first renewal.
    if record.renewals == 0 && !promised(view) {
        let reason = Reason::LeaderPromises(record.epoch);
        let promise = Decision::act(Action::Promise { epoch: record.epoch }, reason);
        return view.unless_failed(Job::Promise, promise);
    }
    if let Some(decision) = failed_switchover(view, record) {
        return decision;
    }
    // A grant alone permits no writes. This process must have renewed the lease, and the guard must have the deadline (rule
    // S5).
    if !view.authorised(record) {
        return Decision::wait(Reason::AwaitsRenewal(record.epoch));
    }
    match &view.local.pg {
        PgView::Running(pg) if pg.in_recovery => promote(view, record, pg),
        PgView::Running(pg) => serve(view, record, pg),
        PgView::Stopped => restart(view, record),
        PgView::Starting | PgView::Hung => Decision::wait(Reason::Probing),
    }
}

/// The holder's PostgreSQL is running as a standby. Promotes it once the promise is proven, or gives up the lease.
fn promote(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Decision {
    if view.state.timelines.recorded_by(record.epoch).is_some() {
        // PostgreSQL was the primary in this epoch, and was then started as a standby.
        return give_up(view, record, ReleaseReason::InRecoveryAfterPromotion);
    }
    if failures_since_election(view, Job::Promote) > 0 {
        // The promotion has failed, so the member gives up the lease. PostgreSQL is killed instead of shut down: a hanging
        // replay does not react to a shutdown, and no client is connected.
        let epoch = record.epoch;
        let reason = ReleaseReason::PromotionFailed;
        return Decision::act(Action::Kill, Reason::GivesUpLease { epoch, reason });
    }
    if let Some(decision) = diverged(view, record) {
        return decision;
    }
    // The server may still receive WAL from an earlier leader, so the promise must be proven before the promotion.
    if pg.has_upstream || view.local.promise_proven != Some(record.epoch) {
        if failures_since_election(view, Job::Promise) >= ATTEMPTS {
            return give_up(view, record, ReleaseReason::CannotPromise);
        }
        let reason = Reason::LeaderPromises(record.epoch);
        let promise = Decision::act(Action::Promise { epoch: record.epoch }, reason);
        return view.unless_failed(Job::Promise, promise);
    }
    let promote = Action::Promote { epoch: record.epoch, timeline: record.reserved };
    Decision::act(promote, Reason::Promotes(record.epoch))
}

/// Failures of `job` since the election that led to this lease. Earlier failures are ignored. Otherwise, two
/// members that have both failed to lead, one earlier and one now, could release the lease to each other
/// forever.
fn failures_since_election(view: &View<'_>, job: Job) -> u32 {
    let recent = view.local.failed.as_ref().is_some_and(|f| f.at >= view.lease.election_seen);
    if recent { view.failures(job) } else { 0 }
}

/// Data that has diverged, or was promoted without the lease, is never promoted: it was changed after the
/// ballot.
fn diverged(view: &View<'_>, record: &LeaderRecord) -> Option<Decision> {
    let DataView::Cluster(data) = &view.local.data else { return None };
    let end = data.disk_end?;
    let timelines = &view.state.timelines;
    let known = timelines.is_known(end.timeline);
    if known && timelines.diverges_at(end, &data.history).is_none() {
        return None;
    }
    Some(give_up(view, record, ReleaseReason::DataDiverged))
}

/// PostgreSQL is stopped while the lease is held.
///
/// If it was the primary in this epoch, it is restarted in place, which loses nothing; or another member
/// takes over, if that loses nothing either, or if the restart fails. If it crashed during the promotion, the
/// lease is released, and an election evaluates what is on its disk.
fn restart(view: &View<'_>, record: &LeaderRecord) -> Decision {
    let DataView::Cluster(data) = &view.local.data else {
        return give_up(view, record, ReleaseReason::NoData);
    };
    if let Some(decision) = diverged(view, record) {
        return decision;
    }
    // A decision to give up this lease stays in force: its cause may not be visible now that PostgreSQL is stopped.
    let given_up = view.local.gives_up.as_ref().filter(|(epoch, _)| *epoch == record.epoch);
    if let Some((_, reason)) = given_up {
        return give_up(view, record, reason.clone());
    }
    if view.state.timelines.recorded_by(record.epoch).is_none() {
        let promotion_began = data.disk_end.is_some_and(|end| end.timeline == record.reserved);
        return start_for_promotion(view, record, promotion_began);
    }
    if let Some(decision) = bootstrap::await_other_servers(view) {
        return decision;
    }
    // The disk has lost WAL. A restart would write other WAL at positions that the standbys may already have.
    if view.local.lost_wal && safety_rules().complete_wal {
        return give_up(view, record, ReleaseReason::WalLost);
    }
    if let Some(reason) = why_not_restarted(view, record, data) {
        return give_up(view, record, reason);
    }
    let start = Action::StartInPlace { epoch: record.epoch };
    let start = Decision::act(start, Reason::RestartsInPlace(record.epoch));
    view.unless_failed(Job::StartInPlace, start)
}

/// Why another member should take over from a leader that could restart PostgreSQL in place.
fn why_not_restarted(
    view: &View<'_>,
    record: &LeaderRecord,
    data: &ClusterData,
) -> Option<ReleaseReason> {
    let failures = view.failures(Job::StartInPlace);
    let tried = view.now.since(view.local.pg_since).max(min_duration_of(failures));
    // Until `failover_delay` has passed, the leader keeps trying to restart PostgreSQL.
    if tried < view.state.settings.failover_delay.duration() {
        return None;
    }
    // After a crash, another member takes over at once only if this data can be rewound afterwards. Otherwise, all data
    // would have to be copied, which costs more than a slightly shorter outage gains. A restart that an operator has
    // requested does not count as a crash: it can end with a kill, but has completed a checkpoint just before.
    let crashed = data.shutdown_end.is_none() && !view.local.restart;
    let may_leave = !budget::keeps_leader(view, record);
    if crashed && may_leave && data.can_rewind && may_fail_over_at_once(view) {
        return Some(ReleaseReason::CrashedWithFailoverQuorum);
    }
    let limit = Duration::from_millis(view.state.settings.primary_start_timeout_ms);
    if failures > 0 && tried >= limit {
        return Some(ReleaseReason::CannotRestart);
    }

    // Before the limit, the leader gives up only if another member can take over. With a limit of 0, it does not try first.
    let restarts = if limit.is_zero() && may_leave { 0 } else { RESTARTS_WITH_CANDIDATE };
    let has_successor = failures >= restarts && may_be_replaced(view, record)
        || failures >= RESTARTS_BEFORE_FETCH && may_be_replaced_after_fetch(view);
    if !has_successor {
        return None;
    }
    Some(if failures > 0 { ReleaseReason::CannotRestart } else { ReleaseReason::Crashed })
}

/// Whether a standby that is too far behind could lead with this member's WAL.
fn may_be_replaced_after_fetch(view: &View<'_>) -> bool {
    let state = view.state;
    let can_fetch = |name: &MemberName| {
        state.site_may_lead(name)
            && view
                .recent_peer(name)
                .is_some_and(|peer| peer.eligible && peer.facts.candidacy.is_some())
    };
    !state.pause_wanted && state.members.keys().any(can_fetch)
}

/// PostgreSQL is stopped before its promotion, or crashed during it.
fn start_for_promotion(view: &View<'_>, record: &LeaderRecord, promotion_began: bool) -> Decision {
    if promotion_began || failures_since_election(view, Job::Promote) > 0 {
        return give_up(view, record, ReleaseReason::CrashedDuringPromotion);
    }
    if failures_since_election(view, Job::Promise) >= ATTEMPTS {
        return give_up(view, record, ReleaseReason::CannotPromise);
    }
    if failures_since_election(view, Job::Start) >= ATTEMPTS {
        return give_up(view, record, ReleaseReason::CannotStart);
    }
    let start = Decision::act(Action::StartIsolated, Reason::StartsStandby);
    view.unless_failed(Job::Start, start)
}

pub(super) fn give_up(view: &View<'_>, record: &LeaderRecord, reason: ReleaseReason) -> Decision {
    let shown = Reason::GivesUpLease { epoch: record.epoch, reason: reason.clone() };
    step_down(view, record, shown, reason)
}

/// Stops PostgreSQL, and releases the lease when it is proven to be stopped. Being in recovery is not
/// sufficient: a promotion that has begun may still finish after another member has become the leader.
fn step_down(
    view: &View<'_>,
    record: &LeaderRecord,
    reason: Reason,
    release: ReleaseReason,
) -> Decision {
    match &view.local.pg {
        PgView::Running(_) => Decision::act(Action::Stop, reason),
        PgView::Stopped => {
            let release = Command::from(Release {
                epoch: record.epoch,
                renewals: record.renewals,
                holder: view.me.clone(),
                wal_lsn: disk_lsn(view),
                reason: release,
                at: WallTime::default(),
            });
            Decision::act(Action::Propose(Box::new(release)), reason)
        }
        PgView::Starting | PgView::Hung => Decision::act(Action::Kill, reason),
    }
}

/// The holder's PostgreSQL is the primary. Records the timeline, admits clients, and then maintains the synchronous
/// standbys.
fn serve(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Decision {
    // The log has granted another number, so this timeline could be confused with that of another member.
    if pg.timeline != record.reserved {
        let started = pg.timeline;
        let reserved = record.reserved;
        return Decision::act(Action::Kill, Reason::WrongTimeline { started, reserved });
    }
    if view.state.timelines.recorded_by(record.epoch).is_none() {
        let action = Action::RecordTimeline { epoch: record.epoch, timeline: pg.timeline };
        return Decision::act(action, Reason::RecordsTimeline(pg.timeline));
    }
    if let Some(to) = switchover::pending(view, record) {
        return switchover::requested(view, record, pg, to);
    }
    if !pg.admits_clients {
        if let Some(decision) = sync::before_clients(view, record, pg) {
            if !decision.actions.is_empty() || view.local.primary_prepared {
                return decision;
            }
            // Clients wait for standbys. Some of them may have to be rewound or copied first, and need the roles, the
            // slots and the checkpoint that follows. These take CPU time, so standbys that need no rewind or copy get
            // some time to connect first.
            let due = view.local.pg_since + view.timings.window;
            return if view.now >= due { prepare(view, record) } else { decision.until(due) };
        }
        let admit =
            Decision::act(Action::AdmitClients { epoch: record.epoch }, Reason::AdmitsClients);
        return view.unless_failed(Job::AdmitClients, admit);
    }
    let adjustment = sync::adjust(view, record, pg);
    // Commits can be waiting for a change of the synchronous standbys, so such a change precedes the creation of roles and
    // slots.
    let is_urgent = adjustment.as_ref().is_some_and(|decision| {
        !decision.actions.is_empty() || matches!(decision.reason, Reason::Retrying { .. })
    });
    if !view.local.primary_prepared && !is_urgent {
        return match adjustment.and_then(|decision| decision.wake_at) {
            Some(wake_at) => prepare(view, record).until(wake_at),
            None => prepare(view, record),
        };
    }
    let next = leave(view, record, pg).or(adjustment);
    next.unwrap_or_else(|| Decision::wait(Reason::Leads(record.epoch)))
}

/// A leader that is being removed hands over. A failed switchover restarts PostgreSQL, so the next attempt waits until
/// it has run for a while.
fn leave(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Option<Decision> {
    let has_run = view.now.since(view.local.pg_since) >= view.timings.ttl;
    if !view.state.is_leaving(&view.me) || !has_run {
        return None;
    }
    let to =
        switchover::best_candidate(view, record, pg).filter(|to| !view.state.is_leaving(to))?;
    Some(switchover::begin(view, record, pg, to.clone(), Reason::SwitchesOver(to)))
}

fn prepare(view: &View<'_>, record: &LeaderRecord) -> Decision {
    let action = Action::PreparePrimary { epoch: record.epoch };
    view.unless_failed(Job::Prepare, Decision::act(action, Reason::PreparesPrimary))
}

/// A switchover that has failed is cancelled before PostgreSQL is restarted: otherwise, it would stop PostgreSQL
/// again.
fn failed_switchover(view: &View<'_>, record: &LeaderRecord) -> Option<Decision> {
    switchover::pending(view, record)?;
    Some(switchover::cancel(record.epoch, switchover::why_failed(view)?))
}

/// Whether another member could lead while PostgreSQL is stopped here. No standby is streaming then, so only
/// the WAL on the standbys' disks is considered. In maintenance mode, no election would follow a release.
pub(super) fn may_be_replaced(view: &View<'_>, record: &LeaderRecord) -> bool {
    let mut others = view.state.members.keys().filter(|name| **name != view.me);
    !view.state.pause_wanted && others.any(|name| can_replace(view, name, Some(record.wal_lsn)))
}

/// Whether an election would close at once without this member and lose no acknowledged commit: enough
/// synchronous standbys are ready. The duration of a failover then does not depend on the amount of WAL that
/// this member would have to replay (docs/protocol.md, "Crashes of PostgreSQL"). In maintenance mode, no election
/// would follow a release.
pub(super) fn may_fail_over_at_once(view: &View<'_>) -> bool {
    let ready = |member: &MemberName| can_replace(view, member, None);
    !view.state.pause_wanted
        && !view.state.barrier_pending()
        && sync::has_election_quorum_without_me(view, ready)
}

/// Whether `member` could lead in place of this one, according to its recent status. If `written` is given, the member's lag
/// is measured from that position.
pub(super) fn can_replace(view: &View<'_>, member: &MemberName, written: Option<Lsn>) -> bool {
    let evidence = Evidence::Replacement { status: view.recent_peer(member), written };
    why_ineligible(view.state, member, &evidence).is_none()
}
