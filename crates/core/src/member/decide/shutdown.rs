//! Shutdown: switch over if a candidate is ready, stop PostgreSQL, release the lease, end the agent.

use super::holder::{best_candidate, cancel, why_not_ready, why_switchover_failed};
use crate::action::{Action, Decision};
use crate::command::{Command, Release, RequestSwitchover};
use crate::event::ReleaseReason;
use crate::ids::{MemberName, WallTime};
use crate::reason::Reason;
use crate::record::LeaderRecord;
use crate::view::{PgView, RunningPg, Stopping, View};

/// The time limit for releasing the lease. After that, the agent ends although the lease is still held.
const RELEASE_LIMIT: std::time::Duration = std::time::Duration::from_secs(1);

pub(super) fn decide(view: &View<'_>) -> Decision {
    let lease = view.own_lease();
    let switch_over_until = view.agent.stopping_since + view.timings.switchover;
    let may_switch_over = view.agent.stopping == Stopping::Orderly && view.now < switch_over_until;
    match (&view.local.pg, lease) {
        (PgView::Running(pg), Some(record)) if !pg.in_recovery && may_switch_over => {
            switch_over(view, record, pg).until(switch_over_until)
        }
        (PgView::Running(_) | PgView::Starting, _) => {
            Decision::act(Action::Stop, Reason::StopsPostgres)
        }
        (PgView::Hung, _) => Decision::act(Action::Kill, Reason::StopsPostgres),
        (PgView::Stopped, Some(record)) => {
            let limit = view.local.pg_since.max(view.agent.stopping_since) + RELEASE_LIMIT;
            if view.now >= limit {
                return Decision::act(Action::End, Reason::Stopped);
            }
            let release = Command::from(Release {
                epoch: record.epoch,
                renewals: record.renewals,
                holder: view.me.clone(),
                wal_lsn: super::authority::disk_lsn(view),
                reason: ReleaseReason::Stopping,
                at: WallTime::default(),
            });
            let reason = Reason::StopsAndReleases(record.epoch);
            Decision::act(Action::Propose(Box::new(release)), reason).until(limit)
        }
        (PgView::Stopped, None) => Decision::act(Action::End, Reason::Stopped),
    }
}

/// Switches over to the member that an operator has chosen, or to the best candidate. A failed switchover is
/// not repeated.
fn switch_over(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Decision {
    let failed = why_switchover_failed(view);
    let pending = view.state.switchover.as_ref().filter(|s| s.epoch == record.epoch);
    if let Some(to) = pending.map(|pending| pending.to.clone()) {
        if let Some(why) = failed.or_else(|| why_not_ready(view, record, pg, &to)) {
            return cancel(record.epoch, why);
        }
        let action = Action::SwitchOver { epoch: record.epoch, to: to.clone() };
        return Decision::act(action, Reason::StopsWithSwitchover(to));
    }
    let best = best_candidate(view, record, pg).filter(|_| failed.is_none());
    let Some(to) = best else {
        return Decision::act(Action::Stop, Reason::StopsPostgres);
    };
    let reason = Reason::StopsWithSwitchover(to.clone());
    switch_over_to(view, record, to, reason)
}

/// Requests the switchover, or executes it if it is already pending.
pub(super) fn switch_over_to(
    view: &View<'_>,
    record: &LeaderRecord,
    to: MemberName,
    reason: Reason,
) -> Decision {
    let pending = view.state.switchover.as_ref().filter(|s| s.epoch == record.epoch);
    if pending.is_some_and(|pending| pending.to == to) {
        let action = Action::SwitchOver { epoch: record.epoch, to };
        return Decision::act(action, reason);
    }
    let command = Command::from(RequestSwitchover {
        epoch: record.epoch,
        from: view.me.clone(),
        to,
        at: WallTime::default(),
    });
    Decision::act(Action::Propose(Box::new(command)), reason)
}
