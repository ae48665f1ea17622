//! Shutdown: switch over if a candidate is ready, stop PostgreSQL, release the lease, end the agent.

use super::{switchover, sync};
use crate::cluster::LeaderRecord;
use crate::cluster::command::{Command, Release};
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::rules::election::eligibility::is_nearly_ready;
use crate::ids::{MemberName, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{PgView, RunningPg, Stopping, View};

/// The time limit for releasing the lease. After that, the agent ends although the lease is still held.
const RELEASE_LIMIT: std::time::Duration = std::time::Duration::from_secs(1);

pub(super) fn decide(view: &View<'_>) -> Decision {
    let lease = view.own_lease();
    // The time limit for a switchover begins when the last checkpoint has ended. A shutdown without a switchover would need
    // that checkpoint, too, and clients could not write meanwhile.
    let checkpoints = &view.local.checkpoints;
    let prepared = checkpoints
        .running
        .map(|_| view.now)
        .or(checkpoints.rounds.last().map(|round| round.checkpoint_ended));
    let switch_over_until =
        view.agent.stopping_since.max(prepared.unwrap_or_default()) + view.timings.switchover;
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
        (PgView::Stopped, None) => end(view),
    }
}

/// Ends the agent. A supporter first waits briefly until the leader no longer relies on it (rule F7). Otherwise, the
/// leader's PostgreSQL would be suspended if another supporter stopped, too.
fn end(view: &View<'_>) -> Decision {
    let is_supporter = view
        .state
        .support_terms()
        .is_some_and(|terms| terms.names(&view.me, view.agent.incarnation));
    let limit = view.agent.stopping_since + view.timings.window;
    if is_supporter && view.now < limit {
        return Decision::wait(Reason::Stopped).until(limit);
    }
    Decision::act(Action::End, Reason::Stopped)
}

/// Switches over to the member that an operator has chosen, or to the best candidate. A failed switchover is
/// not repeated.
fn switch_over(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Decision {
    let begin = |to: MemberName| {
        switchover::begin(view, record, pg, to.clone(), Reason::StopsWithSwitchover(to))
    };
    let failed = switchover::why_failed(view);
    if let Some(to) = switchover::pending(view, record) {
        return match failed.or_else(|| switchover::why_not_ready(view, record, to)) {
            Some(why) => switchover::cancel(record.epoch, why),
            None => begin(to.clone()),
        };
    }
    if failed.is_none() {
        if let Some(to) = switchover::best_candidate(view, record, pg) {
            return begin(to);
        }
        if let Some(wait) = await_candidate(view, record, pg) {
            return wait;
        }
    }
    Decision::act(Action::Stop, Reason::StopsPostgres)
}

/// If one machine is restarted after the other, the standbys may not stream yet. The leader then serves a little longer.
fn await_candidate(view: &View<'_>, record: &LeaderRecord, pg: &RunningPg) -> Option<Decision> {
    let until = view.agent.stopping_since + view.timings.candidate_ready;
    let is_awaited = |name| {
        view.recent_peer(name).is_some_and(|status| is_nearly_ready(view.state, name, status))
    };
    let serves = pg.admits_clients && view.authorised(record);
    if !serves || view.now >= until || !view.state.members.keys().any(is_awaited) {
        return None;
    }
    Some(
        sync::adjust(view, record, pg)
            .unwrap_or_else(|| Decision::wait(Reason::AwaitsStandbys))
            .until(until),
    )
}
