//! Decisions during a major upgrade and its undo, and about data that belongs to another version than the cluster
//! (docs/protocol.md, "Major upgrades").

use std::time::Duration;

use super::{follower, holder, maintenance};
use crate::cluster::LeaderRecord;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{AdvanceUpgrade, UpgradeChange};
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::history::incident::CloneCause;
use crate::cluster::upgrade::{Attempt, Bundle, UpgradeFailure, UpgradePlan, Upgraded, WayBack};
use crate::ids::BootInstant;
use crate::member::UpgradeAction;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{ClusterData, DataView, PgView, Replay, Stopping, View};
use crate::safety_rules::safety_rules;
use crate::text::Diagnostic;

/// After this number of failures to put the new data in use, a leader releases the lease, and a standby copies the data.
const SWAP_ATTEMPTS: u32 = 3;
/// The number of failures after which the keeper gives up copying its own files. It tries longer, because no undo is
/// possible after a copy of the leader.
const KEEPER_ATTEMPTS: u32 = 6;

fn propose(id: u64, change: UpgradeChange, reason: Reason) -> Decision {
    Decision::act(Action::Propose(Box::new(AdvanceUpgrade::new(id, change).into())), reason)
}

fn act(view: &View<'_>, id: u64, action: UpgradeAction, job: Job) -> Decision {
    view.unless_failed(job, Decision::act(Action::Upgrade { id, action }, Reason::Busy(job)))
}

fn cancel(id: u64, cause: UpgradeFailure) -> Decision {
    propose(id, UpgradeChange::Cancel(cause.clone()), Reason::CancelsUpgrade(cause))
}

/// When the leader cancels the attempt, to stay within the permitted pause (rule U2); `None` until it begins to stop
/// PostgreSQL.
pub(super) fn deadline(view: &View<'_>, attempt: &Attempt) -> Option<BootInstant> {
    Some(
        view.local.upgrade.paused_at?
            + UpgradePlan::time_for_work(Duration::from_millis(attempt.plan.max_pause_ms)),
    )
}

/// The action with which the leader prepares a requested upgrade, if that is due. The preparation is not a job, because
/// clients still write, and a synchronous standby may have to be replaced.
pub(super) fn must_prepare(view: &View<'_>) -> Option<Action> {
    // The lease leaves maintenance mode only with its next renewal.
    if view.own_lease()?.paused {
        return None;
    }
    let attempt = view.state.upgrades.attempt.as_ref()?;
    let is_due = !view.local.upgrade.is_prepared
        && view.local.upgrade.failure.is_none()
        && attempt.bundle.is_none();
    (is_due && serves(view)).then_some(Action::PrepareUpgrade { id: attempt.id })
}

fn serves(view: &View<'_>) -> bool {
    matches!(&view.local.pg, PgView::Running(pg) if !pg.in_recovery && pg.admits_clients)
}

/// While the attempt is in the log, the leader does not start PostgreSQL: a late proposal could complete the upgrade
/// without the commits since then (rule U2). `None` lets it serve as usual.
pub(super) fn as_leader(view: &View<'_>) -> Option<Decision> {
    view.own_lease()?;
    let attempt = view.state.upgrades.attempt.as_ref()?;
    let id = attempt.id;
    let work = &view.local.upgrade;
    if let Some(cause) = why_cancelled(view, attempt) {
        return Some(cancel(id, cause));
    }
    // The first bundle is the one in the log, and the second is the one that this agent has created. The leader converts the
    // data, records the bundle, links its own files, and then completes the upgrade.
    let decision = match (&attempt.bundle, &work.bundle) {
        (Some(_), _) if !attempt.answers.contains_key(&view.me) => link(view, id),
        (Some(_), _) => complete(view, attempt),
        (None, Some(bundle)) => {
            propose(id, UpgradeChange::Converted(bundle.clone()), Reason::AwaitsUpgrade)
        }
        (None, None) if work.is_prepared => act(view, id, UpgradeAction::Convert, Job::Convert),
        (None, None) => return None,
    };
    if decision.actions.is_empty() && !safety_rules().upgrade_stops_leader {
        return None;
    }
    Some(match deadline(view, attempt) {
        Some(deadline) => decision.until(deadline),
        None => decision,
    })
}

fn why_cancelled(view: &View<'_>, attempt: &Attempt) -> Option<UpgradeFailure> {
    let work = &view.local.upgrade;
    if deadline(view, attempt).is_some_and(|deadline| view.now >= deadline) {
        return Some(UpgradeFailure::TooSlow { limit_ms: attempt.plan.max_pause_ms });
    }
    if let Some(cause) = &work.failure {
        return Some(UpgradeFailure::Failed(cause.clone()));
    }
    // The attempt continues only if the server is in the state in which this agent has left it: serving before the pause,
    // and stopped with a bundle afterwards. A new agent that finds the pause begun does not know for how long clients have
    // been waiting, and cancels (rule U2).
    let is_as_expected = match work.paused_at {
        None => serves(view) && attempt.bundle.is_none(),
        Some(_) => view.local.pg == PgView::Stopped && work.bundle.is_some(),
    };
    let must_stop = view.agent.stopping != Stopping::No || view.local.restart;
    (must_stop || !is_as_expected && safety_rules().upgrade_stops_leader)
        .then_some(UpgradeFailure::Interrupted)
}

/// The leader waits for all standbys until [`end_of_grace`], but for a silent one at most `ttl`. A fenced one never answers.
fn complete(view: &View<'_>, attempt: &Attempt) -> Decision {
    let state = view.state;
    let until = view.local.upgrade.since + view.timings.ttl;
    let grace = end_of_grace(view, attempt);
    let is_pending = |name: &_| {
        !attempt.answers.contains_key(name)
            && !state.fenced.contains(name)
            && (view.now < until || view.recent_peer(name).is_some())
    };
    // Even if all members that may still answer succeed, there would be too few.
    if !state.has_enough_for(attempt, |name| attempt.data_of(name).is_some() || is_pending(name)) {
        let others = state.members.keys().filter(|name| attempt.data_of(name).is_none());
        return cancel(attempt.id, UpgradeFailure::NotReady(others.cloned().collect()));
    }
    let has_waited =
        grace.is_some_and(|end| view.now >= end) || !state.linking_standbys(None).any(is_pending);
    if has_waited && state.is_ready_for(attempt) {
        return propose(
            attempt.id,
            UpgradeChange::Complete,
            Reason::CompletesUpgrade(attempt.plan.to),
        );
    }
    let again = if view.now < until { until } else { view.now + view.timings.window };
    let again = grace.filter(|end| view.now < *end).map_or(again, |end| end.min(again));
    Decision::wait(Reason::AwaitsUpgrade).until(again)
}

/// When the leader stops waiting for further standbys; `None` until enough of them are ready. The time for linking grows
/// with the number of relations, so the others get as much time again, and at least `ttl`. They get at most half of the
/// time until the deadline, because a standby that is not needed must not cause a cancellation.
fn end_of_grace(view: &View<'_>, attempt: &Attempt) -> Option<BootInstant> {
    let work = &view.local.upgrade;
    let ready_at = work.ready_at?;
    let wanted = ready_at.since(work.since).max(view.timings.ttl);
    let available = deadline(view, attempt)?.since(ready_at) / 2;
    Some(ready_at + wanted.min(available))
}

/// Builds the new data, and then reports this in the log.
fn link(view: &View<'_>, id: u64) -> Decision {
    match view.local.upgrade.linked {
        Some(data_id) => answer(view, id, Ok(data_id)),
        None => act(view, id, UpgradeAction::Link, Job::Link),
    }
}

fn answer(view: &View<'_>, id: u64, result: Result<crate::ids::DataId, Diagnostic>) -> Decision {
    propose(id, UpgradeChange::Answer { member: view.me.clone(), result }, Reason::AwaitsUpgrade)
}

/// A standby serves readers until the bundle exists. If it cannot build the new data, it continues as usual.
pub(super) fn as_standby(view: &View<'_>) -> Option<Decision> {
    let attempt = view.state.upgrades.attempt.as_ref()?;
    let bundle = attempt.bundle.as_ref()?;
    if let Some(answer) = attempt.answers.get(&view.me) {
        // The member has answered. If it has built the new data, its server stays stopped until the attempt ends.
        return answer.map(|_| Decision::wait(Reason::AwaitsUpgrade));
    }
    if let Some(cause) = view.local.upgrade.failure.clone().or_else(|| obstacle(view, bundle)) {
        return Some(answer(view, attempt.id, Err(cause)));
    }
    // A standby links its files only after it has replayed the leader's shutdown checkpoint (rule U1).
    Some(match &view.local.pg {
        PgView::Running(pg)
            if pg.replayed < bundle.old_end && safety_rules().upgrade_checkpoint =>
        {
            Decision::wait(Reason::AwaitsUpgrade)
        }
        _ => link(view, attempt.id),
    })
}

/// Why this standby cannot build the new data from its own files.
fn obstacle(view: &View<'_>, bundle: &Bundle) -> Option<Diagnostic> {
    let local = &view.local;
    let has_data = matches!(local.data, DataView::Cluster(_));
    let is_stuck = matches!(&local.pg, PgView::Running(pg) if pg.replayed < bundle.old_end
        && (pg.replay == Replay::Held || pg.received < bundle.old_end && !pg.streaming));
    let text = if !view.state.members.get(&view.me).is_some_and(|me| me.tags.permit_linking()) {
        "it is delayed, or has the tag nostream"
    } else if !has_data || !local.has_known_origin || local.promoted_by_hand.is_some() {
        "its data is not known to be the cluster's"
    } else if is_stuck && safety_rules().upgrade_checkpoint {
        "it has not replayed the leader's last WAL"
    } else {
        return None;
    };
    Some(Diagnostic(text.to_owned()))
}

/// The decision during an undo (rule U5): all members stop, and the keeper checks its old data. The keeper changes nothing
/// before the undo is complete, so any member can cancel the undo if the keeper is silent.
pub(super) fn undo(view: &View<'_>) -> Option<Decision> {
    let upgrades = &view.state.upgrades;
    upgrades.undoing.as_ref()?;
    let (last, keeper) = upgrades.way_back()?;
    let id = upgrades.begun;
    let work = &view.local.upgrade;
    let limit = work.since.max(view.lease.record_seen) + view.timings.keeper_silence;
    if view.now >= limit && view.state.held().is_none() {
        return Some(cancel(id, UpgradeFailure::KeeperSilent(keeper.clone())));
    }
    let usual = maintenance::fenced(view).unwrap_or_else(|| Decision::wait(Reason::UndoesUpgrade));
    // Only the keeper continues below, and only after it has done what any fenced member must do.
    if *keeper != view.me || !usual.actions.is_empty() {
        return Some(usual.until(limit.max(view.now + view.timings.window)));
    }
    // The keeper may not have exchanged its data yet, so that the old data is still the one in use.
    let is_in_use = matches!(&view.local.data, DataView::Cluster(data)
        if data.system_identifier == last.previous.system_identifier);
    if let Some(cause) = &work.failure {
        return Some(cancel(id, UpgradeFailure::Failed(cause.clone())));
    }
    if !matches!(view.local.data, DataView::Cluster(_)) {
        return Some(cancel(id, UpgradeFailure::NotReady(vec![keeper.clone()])));
    }
    if !work.has_old_data || is_in_use && view.failures(Job::FindOld) > 0 {
        return Some(act(view, id, UpgradeAction::FindOld { is_in_use }, Job::FindOld));
    }
    // While a member holds the lease, the new version could still accept writes (rule U5).
    if view.state.held().is_some() && safety_rules().undo_after_release {
        return Some(usual);
    }
    let change = UpgradeChange::CompleteUndo(view.agent.incarnation);
    Some(propose(id, change, Reason::CompletesUpgrade(last.plan.from)))
}

/// The data, if it is the cluster's data in another version. After a restart, the applied state can be older than the
/// data, so a different system identifier means nothing until the state has reached the promise (rule U4).
pub(super) fn data_of_other_version<'v>(view: &'v View<'_>) -> Option<&'v ClusterData> {
    let DataView::Cluster(data) = &view.local.data else { return None };
    let is_other = view.state.system_identifier()? != data.system_identifier;
    let is_known = view.state.upgrades.retired.contains(&data.system_identifier);
    (is_other && (is_known || has_outdated_state(view))).then_some(data)
}

/// Whether the applied state may be older than the data (rule U4): the promise is ahead of its epoch, or the data is already
/// the result of an attempt that the state shows as unfinished.
fn has_outdated_state(view: &View<'_>) -> bool {
    let bundle = view.state.upgrades.attempt.as_ref().and_then(|attempt| attempt.bundle.as_ref());
    let is_upgraded = matches!((&view.local.data, bundle), (DataView::Cluster(data), Some(bundle))
        if data.system_identifier == bundle.system_identifier);
    (view.local.promise > view.state.epoch() || is_upgraded) && safety_rules().upgrade_known_state
}

/// The decision for data of another version than the cluster's. Such data is never started, and gives no ballot (rule U4).
/// It is replaced by the data that the member has built or kept, or else by a copy.
pub(super) fn replace_data(view: &View<'_>) -> Option<Decision> {
    let data = data_of_other_version(view)?;
    if has_outdated_state(view) {
        return Some(Decision::wait(Reason::AwaitsLeader(view.state.epoch())));
    }
    if view.local.pg != PgView::Stopped {
        return Some(Decision::act(Action::Stop, Reason::StopsPostgres));
    }
    let with_own_data = match &view.state.upgrades.last {
        Some(last) if !view.state.awaits_other_data() => use_own_data(view, last, data),
        _ => None,
    };
    let fails = view.failures(Job::Swap) >= SWAP_ATTEMPTS
        || view.failures(Job::AddFiles) >= KEEPER_ATTEMPTS;

    // The leader has no server to copy, so it lets another member lead.
    if let Some(record) = view.own_lease() {
        return Some(match with_own_data {
            Some(decision) if !fails => decision,
            _ => give_up(view, record),
        });
    }
    let prefers_copy = (fails || view.local.reinit) && may_copy(view);
    if with_own_data.is_some() && !prefers_copy {
        return with_own_data;
    }
    if view.state.fenced.contains(&view.me) {
        return Some(Decision::wait(maintenance::why_fenced(view)));
    }
    let cause = CloneCause::OtherVersion;
    Some(follower::clone(view, |from| Reason::ClonesAfterFailure { from, cause }))
}

fn give_up(view: &View<'_>, record: &LeaderRecord) -> Decision {
    holder::give_up(view, record, ReleaseReason::UnusableData)
}

fn may_copy(view: &View<'_>) -> bool {
    follower::leader(view).is_some_and(|record| record.holder != view.me)
}

/// The next step that puts the data in use which this member has built or kept for the upgrade `last`; `None` if it has no
/// such data.
fn use_own_data(view: &View<'_>, last: &Upgraded, data: &ClusterData) -> Option<Decision> {
    let epoch = view.state.epoch();
    let is_keeper = last.plan.keeper.as_ref() == Some(&view.me);
    // The upgrade was undone, and only the keeper has the old data.
    if last.way_back == WayBack::Taken {
        return is_keeper.then(|| act(view, last.id, UpgradeAction::SwapBack { epoch }, Job::Swap));
    }
    let is_ready = last.ready.get(&view.me) == Some(&view.local.data_id);
    // The new data is valid only if it was built from the data that the member has now.
    if !is_ready || data.system_identifier != last.previous.system_identifier {
        return None;
    }
    let keep_old = is_keeper && last.way_back == WayBack::Open;
    // The keeper has only unpacked the bundle so far. While an undo is possible, it copies its files, because links would
    // let the new version change the old data.
    if is_keeper && !view.local.upgrade.has_files {
        return Some(act(
            view,
            last.id,
            UpgradeAction::AddFiles { as_links: !keep_old },
            Job::AddFiles,
        ));
    }
    Some(act(view, last.id, UpgradeAction::Swap { epoch, keep_old }, Job::Swap))
}
