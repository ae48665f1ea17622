//! When a running job is interrupted. Recovery and copies may take hours, so no time limit ends them while they make
//! progress; but a member that must stop, or that keeps others from leading, cannot wait for them.

use super::{follower, holder, maintenance};
use crate::cluster::activity::job::Job;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::upgrade::UpgradeFailure;
use crate::ids::BootInstant;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, Stopping, View};

pub(super) fn decide(view: &View<'_>, job: Job) -> Decision {
    let busy = Decision::wait(Reason::Busy(job));
    match interruption(view, job) {
        Some((at, reason)) if view.now >= at => Decision::act(Action::Kill, reason),
        Some((at, _)) => busy.until(at),
        None => busy,
    }
}

/// When and why the job is interrupted, unless it has ended by then.
fn interruption(view: &View<'_>, job: Job) -> Option<(BootInstant, Reason)> {
    // Some jobs get this much time before they are killed. Most starts end within it, and a clean shutdown can then follow.
    let moment = view.timings.start_grace;
    let stopping = view.agent.stopping != Stopping::No;
    let since = view.agent.stopping_since;
    match job {
        Job::Start
        | Job::StartInPlace
        | Job::Clone
        | Job::Initdb
        | Job::Convert
        | Job::AddFiles
            if stopping =>
        {
            Some((since + moment, Reason::StopsPostgres))
        }
        // `post_bootstrap` may never end, and no client has been admitted before it.
        Job::AdmitClients | Job::Prepare
            if stopping && view.own_lease().is_some() && !has_clients(view) =>
        {
            Some((since + moment, Reason::StopsPostgres))
        }
        // After an interrupted rewind, all data must be copied, so it gets more time.
        Job::Rewind if stopping => Some((since + view.timings.switchover, Reason::StopsPostgres)),
        // A fenced member keeps its PostgreSQL stopped, so it does not wait for a long recovery.
        Job::Start if view.state.fenced.contains(&view.me) => {
            Some((view.local.pg_since + moment, maintenance::why_fenced(view)))
        }
        Job::Start
            if view.local.reinit
                && follower::leader(view).is_some()
                && view.own_lease().is_none() =>
        {
            Some((view.now, Reason::StopsPostgres))
        }
        // The upgrade is being undone, so the keeper stops completing the new data.
        Job::AddFiles if view.state.upgrades.undoing.is_some() => {
            Some((view.now, Reason::UndoesUpgrade))
        }
        // The leader has stopped PostgreSQL for an upgrade. Its work ends at the deadline of the attempt (rule U2), or at
        // once if the attempt has ended.
        Job::Convert | Job::Link if view.local.upgrade.paused_at.is_some() => {
            match &view.state.upgrades.attempt {
                Some(attempt) => {
                    let cause = UpgradeFailure::TooSlow { limit_ms: attempt.plan.max_pause_ms };
                    Some((super::upgrade::deadline(view, attempt)?, Reason::CancelsUpgrade(cause)))
                }
                None => Some((view.now, Reason::CancelsUpgrade(UpgradeFailure::LeaseEnded))),
            }
        }
        // The leader's restart is limited only if another member could take over.
        Job::StartInPlace => {
            let record = view.own_lease().filter(|record| holder::may_be_replaced(view, record))?;
            let limit = view.state.settings.start_limit(true);
            let reason = ReleaseReason::CannotRestart;
            Some((
                view.local.pg_since + limit,
                Reason::GivesUpLease { epoch: record.epoch, reason },
            ))
        }
        _ => None,
    }
}

fn has_clients(view: &View<'_>) -> bool {
    matches!(&view.local.pg, PgView::Running(pg) if pg.admits_clients)
}
