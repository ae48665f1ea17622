//! `decide`: what this member does now, and why.
//!
//! It returns a decision for every view. The rules are checked in the order of their importance: first a
//! missing right to write, then a running job, then the needs of the cluster, then those of this member.
//! No decision makes PostgreSQL writable without a lease that this process has renewed. Only one job runs at
//! a time, but `Kill` can interrupt it. Renewals and checkpoints are not jobs, and can accompany any decision.

mod archive;
mod authority;
mod bootstrap;
mod budget;
mod checkpoint;
mod closing;
mod cut_off;
mod election;
mod fetch;
mod follower;
mod health;
mod holder;
mod interrupt;
mod maintenance;
mod outdated;
mod repair;
mod replay;
mod restarts;
mod shutdown;
mod source;
mod standby_cluster;
mod support;
mod switchover;
mod sync;
#[cfg(test)]
mod tests;
mod upgrade;

use std::time::Duration;

use crate::cluster::activity::job::Job;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::rules::peer::PeerView;
use crate::cluster::{Command, LeaderRecord};
use crate::ids::{BootInstant, MemberName};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, Failure, PgView, Stopping, View};
use crate::safety_rules::safety_rules;
pub(crate) use bootstrap::newest_ancestors;
pub(crate) use budget::{has_room_elsewhere, is_spent as is_budget_spent};
pub(crate) use repair::is_fragile;
pub(crate) use source::UPSTREAM_PATIENCE;
pub(crate) use standby_cluster::upstream as upstream_in_standby_cluster;
pub(crate) use switchover::Unprepared;

pub fn decide(view: &View<'_>) -> Decision {
    if let Some(decision) = outdated::decide(view) {
        return decision;
    }
    let mut decision =
        checkpoint::add_if_due(view, maintenance::filter(view, decide_without_renewal(view)));
    decision.actions.extend(replay::must_unblock(view).then_some(Action::UnblockReplay));
    decision.actions.extend(upgrade::must_prepare(view));
    // A renewal can accompany any other action, so that the lease does not expire during a job that takes
    // minutes. The exceptions are the end of the agent, and a release: it contains the number of renewals,
    // so a further renewal would invalidate it.
    let releases = decision.actions.iter().any(|action| match action {
        Action::Propose(command) => matches!(**command, Command::Release(_)),
        other => *other == Action::End,
    });
    if releases || view.agent.is_stopped_side {
        return decision;
    }
    let renewal = authority::renewal(view);
    if let Some(action) = renewal.action {
        decision.actions.insert(0, action);
    }
    match renewal.wake_at {
        Some(instant) => decision.until(instant),
        None => decision,
    }
}

fn decide_without_renewal(view: &View<'_>) -> Decision {
    // A kill of a server that hangs may never end, so the leader must be able to give up its lease meanwhile.
    let urgent = authority::kill_without_lease(view)
        .or_else(|| health::decide(view))
        .or_else(|| authority::kill_if_unresponsive(view))
        .or_else(|| replay::kill_for_stuck_query(view));
    if let Some(decision) = urgent {
        return decision;
    }
    if let Some(job) = view.local.job {
        return interrupt::decide(view, job);
    }
    if view.local.data == DataView::Unknown {
        return Decision::wait(Reason::Probing);
    }
    if let Some(decision) = unusable_data(view) {
        return decision;
    }
    if view.agent.stopping != Stopping::No {
        // An attempt to upgrade would prevent the switchover, so the leader first cancels it.
        let serves = matches!(view.local.pg, PgView::Running(_));
        let in_time = view.now < view.agent.stopping_since + view.timings.window;
        if serves
            && in_time
            && let Some(cancellation) = upgrade::as_leader(view)
        {
            return cancellation;
        }
        return shutdown::decide(view);
    }
    if view.local.data == DataView::InUse {
        return Decision::wait(Reason::AwaitsOtherServer).until(view.now + IN_USE_PAUSE);
    }
    if view.agent.is_stopped_side {
        return stopped_side(view);
    }
    // The log names this node with another address, so this machine may be a clone. It waits until the group has accepted
    // the move, because a clone would release the lease of the original, or vote in its name.
    if view.agent.has_moved && view.own_lease().is_none() && safety_rules().known_address {
        return Decision::wait(Reason::AwaitsNewAddress);
    }
    if view.state.is_standby_cluster() {
        return standby_cluster::decide(view);
    }
    if view.state.system_identifier().is_none() {
        return bootstrap::decide(view);
    }
    with_first_data(view)
}

/// The decisions once the cluster has chosen its first data.
fn with_first_data(view: &View<'_>) -> Decision {
    if let Some(decision) = authority::release_previous_incarnation(view) {
        return decision;
    }
    if let Some(decision) = upgrade::undo(view).or_else(|| upgrade::replace_data(view)) {
        return decision;
    }
    if let Some(decision) = maintenance::fenced(view) {
        return decision;
    }
    if let Some(decision) = restarts::for_limits(view) {
        return decision;
    }
    if let Some(record) = view.own_lease() {
        if record.paused && !record.evicted {
            return maintenance::paused_holder(view, record);
        }
        if let Some(decision) = upgrade::as_leader(view) {
            return decision;
        }
        return maintenance::restart(view).unwrap_or_else(|| holder::decide(view, record));
    }
    if let Some(decision) = cut_off::stop(view) {
        return decision;
    }
    if let Some(open) = &view.state.election {
        return election::decide(view, open);
    }
    if let Some(decision) = authority::reclaim(view) {
        return decision;
    }
    match election::lapse(view) {
        election::Lapse::Now(decision) => decision,
        election::Lapse::At(instant) => without_lease(view).until(instant),
        election::Lapse::Never => without_lease(view),
    }
}

/// The decision while two Raft groups have both accepted writes, and this one has stopped until an operator chooses a side
/// (rule S13). The server runs as a standby without a source, so that an operator can read its data. It admits no client.
fn stopped_side(view: &View<'_>) -> Decision {
    let may_start = matches!(view.local.data, DataView::Cluster(_))
        && !view.state.fenced.contains(&view.me)
        && upgrade::data_of_other_version(view).is_none();
    if view.local.pg == PgView::Stopped && may_start {
        return view.unless_failed(
            Job::Start,
            Decision::act(Action::StartIsolated, Reason::StartsStandby),
        );
    }
    Decision::wait(Reason::AwaitsChoiceOfSide)
}

/// The decision of a member that does not lead.
fn without_lease(view: &View<'_>) -> Decision {
    upgrade::as_standby(view)
        .or_else(|| maintenance::restart(view))
        .unwrap_or_else(|| follower::decide(view))
}

/// The decision if the data directory must not be changed. A member that holds the lease releases it then:
/// otherwise, it would continue to renew the lease, and no other member could lead.
fn unusable_data(view: &View<'_>) -> Option<Decision> {
    let reason = match (&view.local.data, view.state.system_identifier()) {
        (DataView::Unusable(why), _) => Reason::UnusableData(why.clone()),
        // Data of another major version has another system identifier, too, but the module `upgrade` deals with it (rule
        // U4).
        _ if upgrade::data_of_other_version(view).is_some() => return None,
        (DataView::Cluster(data), Some(wanted)) if data.system_identifier != wanted => {
            Reason::OtherSystem { found: data.system_identifier, expected: wanted }
        }
        _ => return None,
    };
    if view.agent.stopping != Stopping::No {
        return None;
    }
    Some(match view.own_lease() {
        Some(record) => {
            let release_reason = match reason {
                Reason::OtherSystem { found, expected } => {
                    ReleaseReason::OtherSystem { found, expected }
                }
                _ => ReleaseReason::UnusableData,
            };
            holder::give_up(view, record, release_reason)
        }
        None if matches!(view.local.pg, PgView::Running(_)) => Decision::act(Action::Stop, reason),
        // An operator has requested a copy. That replaces unusable data, but not the data of another system.
        None if view.local.reinit && matches!(reason, Reason::UnusableData(_)) => {
            if view.state.is_standby_cluster() {
                standby_cluster::copy(view, None)
            } else {
                follower::clone(view, Reason::ClonesOnRequest)
            }
        }
        None => Decision::wait(reason),
    })
}

impl<'a> View<'a> {
    /// The leader record, if this incarnation of this member's guard holds the lease.
    fn own_lease(&self) -> Option<&'a LeaderRecord> {
        self.state.held().filter(|record| {
            record.holder == self.me && record.incarnation == self.agent.incarnation
        })
    }

    /// Whether PostgreSQL may accept writes under `record` now.
    fn authorised(&self, record: &LeaderRecord) -> bool {
        let valid = self.lease.deadline.is_some_and(|deadline| self.now < deadline);
        valid && self.lease.armed == Some(record.epoch) && self.lease.own_renewal
    }

    fn recent_peer(&self, name: &MemberName) -> Option<&PeerView> {
        self.peers.get(name).filter(|peer| peer.is_recent(&self.timings))
    }

    /// The last failure of `job`, and when to try again, if that is in the future.
    fn recent_failure(&self, job: Job) -> Option<(&Failure, BootInstant)> {
        let failed = self.local.failed.as_ref().filter(|failed| failed.job == job)?;
        let again = failed.at + pause_after(failed.count);
        (self.now < again).then_some((failed, again))
    }

    /// Consecutive failures of `job`.
    fn failures(&self, job: Job) -> u32 {
        self.local.failed.as_ref().filter(|failed| failed.job == job).map_or(0, |f| f.count)
    }

    /// `decision`, unless the pause after a failure of `job` has not ended yet.
    fn unless_failed(&self, job: Job, decision: Decision) -> Decision {
        match self.recent_failure(job) {
            Some((failed, again)) => {
                Decision::wait(Reason::Retrying { job, cause: failed.why.clone() }).until(again)
            }
            None => decision,
        }
    }
}

/// The shortest time in which this number of consecutive failures can happen.
fn min_duration_of(failures: u32) -> Duration {
    (1..failures).map(pause_after).sum()
}

/// Pause between inspections of data that another server uses. Clients cannot connect from the moment it stops.
pub(crate) const IN_USE_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause before a job that has failed is repeated.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The pause after this number of consecutive failures: 0.2 s, doubled with each failure, up to the maximum.
fn pause_after(failures: u32) -> Duration {
    Duration::from_millis(200 << failures.saturating_sub(1).min(10)).min(PAUSE_MAX)
}
