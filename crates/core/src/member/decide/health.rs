//! What a member does if its PostgreSQL runs, but does not serve clients (rules W1 to W5 and B1 in docs/protocol.md).

use std::time::Duration;

use super::{budget, holder, sync};
use crate::cluster::LeaderRecord;
use crate::cluster::activity::job::Job;
use crate::cluster::history::event::ReleaseReason;
use crate::ids::BootInstant;
use crate::member::action::{Action, Decision};
use crate::member::health::{Failing, Symptom};
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, Stopping, View};
use crate::safety_rules::safety_rules;

/// The wait doubles with each attempt that has not helped, at most this many times.
const MAX_DOUBLINGS: u32 = 6;

/// Hands over (rule W1) or restarts PostgreSQL (rule W5) if its checks keep failing; `None` if neither is due.
pub(super) fn decide(view: &View<'_>) -> Option<Decision> {
    if view.state.paused() || !safety_rules().lease_needs_writes {
        return None;
    }
    let Some(record) = view.own_lease() else { return restart(view, 0) };
    if let Some(reason) = given_up(view, record) {
        return stop(view, record, reason.clone());
    }
    if !view.local.may_write {
        return None;
    }
    let failing = view.local.failing.as_ref()?;
    let in_vain = failovers_in_vain(view, record, failing);
    // After the repair of a cause that all members share, a standby can be the first to pass its check. The leader therefore
    // hands over only if a check of its own has failed that began after a standby had reported success (rule W1).
    let differs = view.local.standby_fit_since.is_some_and(|fit| failing.repeated_at >= fit);
    if !differs || !has_successor(view, record) {
        return restart(view, in_vain);
    }
    let hand_over = || stop(view, record, ReleaseReason::CannotServe { in_vain });
    match remedy(view, record, failing, limit(view, in_vain)) {
        Remedy::HandOver if failing.lasted >= limit(view, in_vain) => hand_over(),
        Remedy::Restart if failing.lasted >= limit(view, 0) && !is_busy(view) => {
            Some(Decision::act(Action::Stop, Reason::RestartsForSessions { in_vain: 0 }))
        }
        Remedy::HandOver | Remedy::Restart | Remedy::Continue => None,
    }
}

enum Remedy {
    HandOver,
    Restart,
    Continue,
}

/// What a leader does whose checks fail, while a standby could take over (rule B1). A restart gets `patience` to succeed.
fn remedy(view: &View<'_>, record: &LeaderRecord, failing: &Failing, patience: Duration) -> Remedy {
    // After a table was dropped, a standby can be the first to notice the free space.
    let were_all_full = view.local.all_full_at.is_some_and(|at| view.now.since(at) < patience);
    if failing.symptom == Symptom::VolumeFull && were_all_full {
        return Remedy::Continue;
    }
    if !budget::keeps_leader(view, record) {
        return Remedy::HandOver;
    }
    match (failing.symptom, view.local.unproven_restart) {
        // The clients have used up the processes. A restart would only end the sessions that work.
        (Symptom::NoProcesses, _) if failing.commits_complete => Remedy::Continue,
        // A restart repairs neither a volume nor a catalog.
        (Symptom::VolumeFull | Symptom::VolumeFails | Symptom::NoSessions, _) => Remedy::HandOver,
        (_, None) => Remedy::Restart,
        (_, Some(at)) if view.now.since(at) < patience => Remedy::Continue,
        (_, Some(_)) => Remedy::HandOver,
    }
}

fn is_busy(view: &View<'_>) -> bool {
    view.local.job.is_some() || view.agent.stopping != Stopping::No
}

/// Whether the leader lets its lease expire. It cannot rely on a release, because that needs proof that PostgreSQL has
/// ended, and a process that waits for a disk does not end.
pub(super) fn stops_renewing(view: &View<'_>, record: &LeaderRecord) -> bool {
    if record.paused {
        return false;
    }
    match &view.local.pg {
        _ if given_up(view, record).is_some() => true,
        // A volume of the data completes no writes, and another member could lead. If the replicated log is on this volume,
        // the lease expires in any case, because each renewal must be written to that log.
        PgView::Running(pg) => pg.stalled && holder::may_be_replaced(view, record),
        // No inspection runs while a switchover copies the unlogged tables. The host ends that job if it makes no progress.
        PgView::Stopped if view.local.job == Some(Job::SwitchOver) => false,
        // The server has ended, and an attempt to read its files gets no answer.
        PgView::Stopped if view.local.data == DataView::Unknown => {
            view.now.since(view.local.pg_since) >= limit(view, 0)
                && holder::may_fail_over_at_once(view)
        }
        PgView::Stopped | PgView::Starting | PgView::Hung => false,
    }
}

/// Why the leader has decided to hand over, if it has done so because its server does not work.
fn given_up<'v>(view: &'v View<'_>, record: &LeaderRecord) -> Option<&'v ReleaseReason> {
    let (epoch, reason) = view.local.gives_up.as_ref()?;
    let is_in_a_hurry = match reason {
        ReleaseReason::CannotServe { .. } => true,
        // No standby can connect (rule W4), and a normal shutdown would wait for a WAL sender that hangs. During a move to
        // another site, there is no hurry: a leader at a site that is not active yet has no clients.
        ReleaseReason::StandbysCannotConnect => !view.state.moves_to_other_site(),
        _ => false,
    };
    (*epoch == record.epoch && is_in_a_hurry).then_some(reason)
}

/// Ends PostgreSQL, after which the usual rules release the lease. A shutdown sends the last WAL to the standbys, and
/// saves a rewind, but gets only a moment.
fn stop(view: &View<'_>, record: &LeaderRecord, reason: ReleaseReason) -> Option<Decision> {
    let reason = Reason::GivesUpLease { epoch: record.epoch, reason };
    let kill_at = view.lease.renewal_sent.unwrap_or(view.now) + view.timings.last_shutdown;
    Some(match (&view.local.pg, view.local.job) {
        (PgView::Stopped, _) => return None,
        (_, Some(Job::Kill)) => Decision::wait(reason),
        (PgView::Running(_), None) if view.now < kill_at => {
            Decision::act(Action::Stop, reason).until(kill_at)
        }
        (_, Some(Job::Stop)) if view.now < kill_at => Decision::wait(reason).until(kill_at),
        _ => Decision::act(Action::Kill, reason),
    })
}

/// Restarts a server that refuses all sessions (rule W5). A leader waits at least as long as it would for a failover.
fn restart(view: &View<'_>, failovers_in_vain: u32) -> Option<Decision> {
    let failing = view.local.failing.as_ref()?;
    let is_needed = match failing.symptom {
        Symptom::NoProcesses => !failing.commits_complete,
        other => other == Symptom::NeedsRestart,
    };
    if !is_needed || is_busy(view) {
        return None;
    }
    // A restart after which the checks have soon failed again has not helped, so the next one waits longer.
    let in_vain = match view.local.restarted {
        Some(earlier) if began_soon(view, failing, view.local.checked_since) => {
            earlier.saturating_add(1)
        }
        _ => 0,
    };
    if failing.lasted < limit(view, in_vain.max(failovers_in_vain)) {
        return None;
    }
    Some(Decision::act(Action::Stop, Reason::RestartsForSessions { in_vain }))
}

/// For how long the checks must have failed, after this number of attempts that have not helped.
fn limit(view: &View<'_>, in_vain: u32) -> Duration {
    let first = view.timings.checks_failed.max(view.state.settings.failover_delay.duration());
    first * (1 << in_vain.min(MAX_DOUBLINGS))
}

/// Whether the server has failed so soon after a restart or a failover that this has not helped.
fn began_soon(view: &View<'_>, failing: &Failing, remedy_at: Option<BootInstant>) -> bool {
    remedy_at.is_some_and(|at| failing.since.since(at) < view.timings.remedy_helped)
}

/// Rule W3: how many failovers in a row have not helped, up to the one that began this epoch.
fn failovers_in_vain(view: &View<'_>, record: &LeaderRecord, failing: &Failing) -> u32 {
    let is_soon = began_soon(view, failing, view.local.primary_since);
    match view.state.could_not_serve {
        Some((epoch, in_vain)) if epoch.next() == record.epoch && is_soon => {
            in_vain.saturating_add(1)
        }
        _ => 0,
    }
}

/// Whether a standby has just passed its own check, and an election can close without this member and without a loss
/// that the settings forbid. A synchronous standby that cannot lead still votes, and passes its WAL on.
fn has_successor(view: &View<'_>, record: &LeaderRecord) -> bool {
    let state = view.state;
    if state.pause_wanted {
        return false;
    }
    if state.may_be_synchronous() && !sync::has_election_quorum_without_me(view, |_| true) {
        return false;
    }
    // Only asynchronous replication limits the lag.
    let written = if state.may_be_synchronous() { None } else { Some(record.wal_lsn) };
    state.members.keys().any(|name| {
        view.recent_peer(name).is_some_and(|peer| peer.facts.would_serve)
            && holder::can_replace(view, name, written)
    })
}
