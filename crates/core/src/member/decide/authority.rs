//! The right to write: renewals, killing a server without a lease, and leases that an earlier guard or a failed
//! switchover left behind.

use std::time::Duration;

use super::{health, maintenance, support};
use crate::cluster::command::{Command, Reclaim, Release};
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::{LeaderRecord, LeaseState};
use crate::ids::{BootInstant, Lsn, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, Stopping, View};
use crate::timings::Timings;

/// The pause between renewals while a suspension is near.
const LATE_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Renewal {
    pub action: Option<Action>,
    pub wake_at: Option<BootInstant>,
}

/// The holder renews its lease every `ttl`/5, and immediately after a grant or a start of its agent. It does not
/// renew before it has made its promise for this epoch, nor after an operator has ended the epoch.
pub(super) fn renewal(view: &View<'_>) -> Renewal {
    let never = Renewal { action: None, wake_at: None };
    let Some(record) = view.own_lease() else { return never };
    let expired = expired(view);
    // Outside maintenance mode, a lease whose deadline has passed is never valid again (rule S2). Renewals would only delay the
    // next leader.
    if record.evicted || view.lease.renewal_blocked || (expired && !record.paused) {
        return never;
    }
    // While the guard hangs, PostgreSQL cannot be started, so another member should lead.
    if record.renewals == 0 && (!promised(view) || view.local.guard_hangs) {
        return never;
    }
    // Clients cannot write, and a standby can take over (rule W1).
    if health::stops_renewing(view, record) {
        return never;
    }
    // A crash of PostgreSQL does not stop the renewals: the module `holder` decides whether to release the lease.
    let due = match view.lease.renewal_sent {
        // If only the beats are lost, a renewal without supporters prevents the suspension.
        Some(sent) if support::must_end(view) => sent + LATE_PAUSE,
        // The last renewal has taken effect, so the next one follows after the regular interval.
        Some(sent) if view.lease.own_renewal && has_extended_deadline(view, record, sent) => {
            // Until a renewal names the supporters, a failover would wait for the lease.
            let begins_support =
                view.state.support_terms().is_none() && support::terms(view, record).is_some();
            sent + view.timings.renew_every / if begins_support { 5 } else { 1 }
        }
        // The renewal was lost or is still pending. Try again soon with a new nonce.
        Some(sent) => sent + view.timings.rpc_timeout,
        None => view.now,
    };
    if due > view.now {
        return Renewal { action: None, wake_at: Some(due) };
    }
    // In maintenance mode, there is normally no deadline. If one has passed nevertheless, the renewal continues the
    // mode, because outside it, a lease whose deadline has passed is never valid again.
    // A suspension ends before the mode begins, because a guard of version 0.3.0 takes the virtual address only under a
    // deadline.
    let may_pause = record.paused || !view.support.is_late;
    let paused = expired || (may_pause && maintenance::should_pause(view, record));
    let support = if paused { None } else { support::terms(view, record) };
    Renewal { action: Some(Action::Renew { epoch: record.epoch, paused, support }), wake_at: None }
}

/// The guard may have grace that an agent which has lacked memory or a CPU does not know of yet. If the guard hangs instead,
/// its watchdog suspends PostgreSQL at the deadline.
fn expired(view: &View<'_>) -> bool {
    let has_grace = view.own_lease().is_some_and(|record| record.grace.is_some());
    let unreported = if has_grace { view.timings.longest_grace } else { Duration::ZERO };
    view.lease.deadline.is_some_and(|deadline| view.now >= deadline + unreported)
}

/// The time limits that follow from the `ttl` of this lease.
pub(super) fn timings_of(view: &View<'_>, record: &LeaderRecord) -> Timings {
    Timings::new(view.state.settings.profile, Duration::from_millis(record.ttl_ms))
}

/// Whether the deadline was extended by the renewal that was sent at `sent`, or by one that was sent up to half a
/// timeout earlier.
fn has_extended_deadline(view: &View<'_>, record: &LeaderRecord, sent: BootInstant) -> bool {
    if record.paused {
        // In maintenance mode, there is no deadline. A renewal that changes the mode is sent at once.
        let settled = maintenance::should_pause(view, record) == record.paused;
        return settled && view.lease.renewed.is_some_and(|renewed| renewed >= sent);
    }
    let slack = view.timings.rpc_timeout / 2;
    view.lease.deadline.is_some_and(|deadline| deadline + slack >= sent + view.timings.holder)
}

/// Whether this member has promised not to follow an epoch before the leader record's, and this process has
/// proven that no WAL receiver is running. If PostgreSQL is stopped or is the primary, it receives no WAL, so no proof
/// is needed.
pub(super) fn promised(view: &View<'_>) -> bool {
    let epoch = view.state.epoch();
    let receives = match &view.local.pg {
        PgView::Running(pg) => pg.in_recovery && view.local.promise_proven != Some(epoch),
        PgView::Stopped => false,
        PgView::Starting | PgView::Hung => true,
    };
    view.local.promise >= epoch && !receives
}

/// Kills PostgreSQL if it accepts writes without the lease (rule S1), even while a job is running. The guard does so at the deadline;
/// this is a second safeguard.
pub(super) fn kill_without_lease(view: &View<'_>) -> Option<Decision> {
    let own = view.own_lease().map(|record| record.epoch);
    let has_lease = own.is_some() && !expired(view);
    let is_unsafe = match &view.local.pg {
        // A primary needs a valid lease of the very epoch in which it was promoted or started.
        PgView::Running(pg) => !pg.in_recovery && (!has_lease || pg.primary_epoch != own),
        // The server has reported no status yet, but it was started or promoted as the primary, so it may be writing.
        PgView::Starting => view.local.may_write && expired(view),
        PgView::Hung | PgView::Stopped => false,
    };
    is_unsafe.then(|| Decision::act(Action::Kill, Reason::KillsWithoutLease))
}

/// Kills a server that hangs, even while a job is running, or one that takes too long to report its first status. In
/// maintenance mode, the server is left alone, unless an operator's request needs it to stop.
pub(super) fn kill_if_unresponsive(view: &View<'_>) -> Option<Decision> {
    let leaves_alone = in_maintenance_mode(view) && view.agent.stopping == Stopping::No;
    match &view.local.pg {
        PgView::Starting if super::maintenance::restarts_without_status(view) => {
            Some(Decision::act(Action::StopToRestart, Reason::RestartsOnRequest))
        }
        PgView::Starting if super::election::waits_in_vain_for_session(view) => {
            Some(Decision::act(Action::Kill, Reason::KillsUnresponsive))
        }
        PgView::Hung if leaves_alone => Some(Decision::wait(Reason::Paused)),
        PgView::Starting if leaves_alone && view.local.job.is_none() => {
            Some(Decision::wait(Reason::Probing))
        }
        PgView::Hung => Some(Decision::act(Action::Kill, Reason::KillsUnresponsive)),
        PgView::Starting if view.local.job.is_none() && view.agent.stopping == Stopping::No => {
            // The role of this server is not known yet: it has just started, or an earlier agent started it. Wait as
            // long as a start may take.
            let limit = view.state.settings.start_limit(view.own_lease().is_some());
            let end = view.local.pg_since + limit;
            Some(if view.now >= end {
                Decision::act(Action::Kill, Reason::KillsUnresponsive)
            } else {
                Decision::wait(Reason::Probing).until(end)
            })
        }
        PgView::Running(_) | PgView::Starting | PgView::Stopped => None,
    }
}

/// Maintenance mode is on, and no operator has ended this member's epoch.
fn in_maintenance_mode(view: &View<'_>) -> bool {
    view.state.paused() && !view.own_lease().is_some_and(|record| record.evicted)
}

/// The lease belongs to an earlier incarnation of this member's guard, which has ended together with its
/// PostgreSQL. If a server is running now, it is in recovery, because `kill_without_lease` kills any other.
///
/// A new node, or a member without data, may be a replacement for a machine that is only cut off. Its guard then proves
/// nothing about the PostgreSQL on that machine, so the lease is not released.
pub(super) fn release_previous_incarnation(view: &View<'_>) -> Option<Decision> {
    let record = view.state.held()?;
    let has_data = matches!(view.local.data, DataView::Cluster(_));
    if record.holder != view.me || record.incarnation == view.agent.incarnation || !has_data {
        return None;
    }
    if record.node_replaced || !view.agent.registered {
        return None;
    }
    let release = Command::from(Release {
        epoch: record.epoch,
        renewals: record.renewals,
        holder: view.me.clone(),
        wal_lsn: disk_lsn(view),
        reason: ReleaseReason::GuardEnded,
        at: WallTime::default(),
    });
    let reason = Reason::ReleasesPreviousLease(record.epoch);
    Some(Decision::act(Action::Propose(Box::new(release)), reason))
}

/// How long a new leader may take to renew the lease for the first time. After that, the members open an election.
///
/// After a switchover, the new leader first disconnects from the former one. On a busy machine, this can take several
/// times as long as usual, but waiting still ends the outage earlier than another change of leader. The limit is
/// therefore doubled if the new leader has reported its status since the switchover.
pub(super) fn first_renewal_limit(view: &View<'_>, record: &LeaderRecord) -> Duration {
    let elapsed = view.now.since(view.lease.record_seen);
    let reports = view.peers.get(&record.holder).is_some_and(|peer| peer.age < elapsed);
    let of_lease = timings_of(view, record);
    if view.state.transfer.is_some() && reports {
        of_lease.first_renewal_after_switchover
    } else {
        of_lease.first_renewal
    }
}

/// After a switchover, the previous leader reclaims the lease if the new leader does not renew it in half of
/// `first_renewal_limit`.
pub(super) fn reclaim(view: &View<'_>) -> Option<Decision> {
    let record = view.state.leader.as_ref().filter(|record| record.state == LeaseState::Held)?;
    let transfer = view.state.transfer.as_ref()?;
    let mine = transfer.from == view.me && transfer.incarnation == view.agent.incarnation;
    // Only the guard that has transferred this lease may reclaim it, and only before the first renewal. After that, the new
    // leader may have written (rule S5).
    if !mine || transfer.epoch != record.epoch || record.renewals != 0 {
        return None;
    }
    let reason = Reason::ReclaimsLease(record.holder.clone());
    let due = view.lease.record_seen + first_renewal_limit(view, record) / 2;
    if view.now < due {
        return Some(Decision::wait(Reason::AwaitsLeader(record.epoch)).until(due));
    }
    let command = Command::from(Reclaim {
        epoch: record.epoch,
        by: view.me.clone(),
        incarnation: view.agent.incarnation,
        at: WallTime::default(),
    });
    Some(Decision::act(Action::Propose(Box::new(command)), reason))
}

/// The end of the WAL on this member's disk, if it is known.
pub(super) fn disk_lsn(view: &View<'_>) -> Option<Lsn> {
    match &view.local.data {
        DataView::Cluster(_) if super::upgrade::data_of_other_version(view).is_some() => None,
        DataView::Cluster(data) => data.shutdown_end.or(data.disk_end.map(|end| end.lsn)),
        DataView::Unknown
        | DataView::Empty
        | DataView::Incomplete
        | DataView::Unusable(_)
        | DataView::InUse => None,
    }
}
