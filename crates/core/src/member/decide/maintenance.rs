//! Maintenance mode, fencing, and restarts that an operator requests.
//!
//! In maintenance mode, nothing is started, stopped, promoted or copied unless an operator has requested it; see
//! [`filter`]. If a request concerns the leader, the leader first leaves maintenance
//! mode by a renewal, so that the usual rules and deadlines apply. A fenced member cannot win an election, and does not
//! start PostgreSQL.

use super::election::{self, Lapse};
use super::switchover::{self, best_candidate, why_not_ready};
use super::sync;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{Command, Release};
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::{Ineligible, LeaderRecord};
use crate::ids::WallTime;
use crate::member::action::{Action, Decision};
use crate::member::reason::Reason;
use crate::member::view::{DataView, PgView, Stopping, View};
use crate::safety_rules::safety_rules;

/// Whether the cluster is in maintenance mode after the holder's next renewal. It begins only when the leader accepts
/// clients, and no request is pending that needs a deadline. If PostgreSQL is stopped in maintenance mode, the mode
/// continues, and the server stays stopped.
pub(super) fn should_pause(view: &View<'_>, record: &LeaderRecord) -> bool {
    let state = view.state;
    let requested = view.local.restart || state.switchover.is_some() || state.failover.is_some();
    if !state.pause_wanted || requested || state.fenced.contains(&view.me) || record.evicted {
        return false;
    }
    match &view.local.pg {
        PgView::Running(pg) => {
            let recorded = state.timelines.recorded_by(record.epoch).is_some();
            !pg.in_recovery && pg.admits_clients && recorded
        }
        PgView::Stopped | PgView::Starting | PgView::Hung => record.paused,
    }
}

/// The decision of the holder while the applied leader record is in maintenance mode.
pub(super) fn paused_holder(view: &View<'_>, record: &LeaderRecord) -> Decision {
    if !should_pause(view, record) {
        return Decision::wait(Reason::LeavesPause);
    }
    // The synchronous standbys still change: otherwise, a standby that disconnects would block writes.
    let next = match &view.local.pg {
        PgView::Running(pg) if !pg.in_recovery && pg.admits_clients => {
            sync::adjust(view, record, pg)
        }
        _ => None,
    };
    let acts = next.filter(|decision| !decision.actions.is_empty());
    acts.unwrap_or_else(|| Decision::wait(Reason::Paused))
}

/// Every decision passes through this filter. In maintenance mode, it permits only the actions that leave PostgreSQL
/// running or stopped as it is, unless an operator has requested more, or a primary has no lease.
pub(super) fn filter(view: &View<'_>, decision: Decision) -> Decision {
    let is_permitted = !view.state.paused()
        || is_requested(view)
        || decision.reason == Reason::KillsWithoutLease
        || decision.actions.iter().all(is_harmless)
        || !safety_rules().maintenance;
    if is_permitted { decision } else { Decision::wait(Reason::Paused) }
}

/// Whether the member carries out a request of an operator. In maintenance mode, only an operator opens an election.
fn is_requested(view: &View<'_>) -> bool {
    view.local.reinit
        || view.local.restart
        || view.agent.stopping != Stopping::No
        || view.state.fenced.contains(&view.me)
        || view.state.election.is_some()
        || view.own_lease().is_some_and(|record| record.evicted)
}

fn is_harmless(action: &Action) -> bool {
    match action {
        Action::Renew { .. }
        | Action::Propose(_)
        | Action::Vote { .. }
        | Action::Promise { .. }
        | Action::FindLastRecord { .. }
        | Action::Follow { .. }
        | Action::RecordTimeline { .. }
        | Action::Checkpoint
        | Action::UnblockReplay
        | Action::ExamineSource(_)
        | Action::FetchWal(_)
        | Action::PreparePrimary { .. }
        | Action::SetSynchronousStandbys { .. }
        | Action::AdmitClients { .. } => true,
        Action::Kill
        | Action::Stop
        | Action::StopToRestart
        | Action::AddWal(_)
        | Action::StartIsolated
        | Action::StartInPlace { .. }
        | Action::Initdb { .. }
        | Action::Promote { .. }
        | Action::Rewind { .. }
        | Action::Clone { .. }
        | Action::SwitchOver { .. }
        | Action::PrepareUpgrade { .. }
        | Action::Upgrade { .. }
        | Action::End => false,
    }
}

/// Stops PostgreSQL for a requested restart, after a checkpoint. The usual rules start it again.
pub(super) fn restart(view: &View<'_>) -> Option<Decision> {
    let running = matches!(view.local.pg, PgView::Running(_));
    (view.local.restart && running && !view.local.checkpoints.rounds.is_empty())
        .then(|| Decision::act(Action::StopToRestart, Reason::RestartsOnRequest))
}

/// Whether a requested restart stops a server in which this agent has never had a session, and so cannot run a checkpoint. The
/// restart may be the only way to a session. A recovery that makes progress is not interrupted.
pub(super) fn restarts_without_status(view: &View<'_>) -> bool {
    view.local.restart
        && view.local.job.is_none()
        && view.failures(Job::Restart) == 0
        && view.now >= view.local.pg_since + view.timings.first_session
        // A leader leaves maintenance mode first, because its next start needs a deadline.
        && view.own_lease().is_none_or(|record| !record.paused)
}

/// A fenced member switches over if it leads, stops PostgreSQL, and releases the lease. Its ballots contribute
/// to the required position, but cannot win.
pub(super) fn fenced(view: &View<'_>) -> Option<Decision> {
    if !view.state.fenced.contains(&view.me) {
        return None;
    }
    let is_restoring = view.state.awaits_other_data();
    let decision = match (&view.local.pg, view.own_lease()) {
        // A switchover needs a deadline, which the next renewal sets.
        (PgView::Running(_), Some(record)) if record.paused => Decision::wait(Reason::LeavesPause),
        (PgView::Running(pg), Some(record)) if !pg.in_recovery && view.authorised(record) => {
            let failed = view.failures(Job::SwitchOver) > 0;
            let pending = view.state.switchover.as_ref().map(|pending| pending.to.clone());
            let to = pending
                .filter(|to| why_not_ready(view, record, to).is_none())
                .or_else(|| best_candidate(view, record, pg));
            match to {
                // A failed switchover is not repeated. A restore or an undo fences all members, so none could take over.
                Some(to) if !failed && !is_restoring => {
                    switchover::begin(view, record, pg, to, why_fenced(view))
                }
                _ => Decision::act(Action::Stop, why_fenced(view)),
            }
        }
        (PgView::Running(_) | PgView::Starting, _) => Decision::act(Action::Stop, why_fenced(view)),
        (PgView::Hung, _) => Decision::act(Action::Kill, why_fenced(view)),
        (PgView::Stopped, Some(record)) => {
            let release = Command::from(Release {
                epoch: record.epoch,
                renewals: record.renewals,
                holder: view.me.clone(),
                wal_lsn: super::authority::disk_lsn(view),
                reason: match why_fenced(view) {
                    Reason::Restoring => ReleaseReason::Restore,
                    Reason::UndoesUpgrade => ReleaseReason::UpgradeUndo,
                    _ => ReleaseReason::Fenced,
                },
                at: WallTime::default(),
            });
            Decision::act(Action::Propose(Box::new(release)), why_fenced(view))
        }
        (PgView::Stopped, None) if is_restoring => await_restore(view),
        (PgView::Stopped, None) => vote_as_ineligible(view),
    };
    Some(decision)
}

/// A restore needs the end of the lease, which a leader that is lost cannot release. An election revokes it.
fn await_restore(view: &View<'_>) -> Decision {
    let wait = Decision::wait(why_fenced(view));
    match view.state.held().map(|_| election::lapse(view)) {
        Some(Lapse::Now(opening)) => opening,
        Some(Lapse::At(instant)) => wait.until(instant),
        Some(Lapse::Never) | None => wait,
    }
}

pub(super) fn why_fenced(view: &View<'_>) -> Reason {
    match view.state.upgrades.undoing {
        Some(_) => Reason::UndoesUpgrade,
        None if view.state.backups.restoring.is_some() => Reason::Restoring,
        None => Reason::Fenced,
    }
}

/// A fenced member votes although it cannot win, because its WAL counts towards the required position (rule S7).
fn vote_as_ineligible(view: &View<'_>) -> Decision {
    let wait = Decision::wait(Reason::Fenced);
    let Some(open) = &view.state.election else { return wait };
    let has_data = matches!(view.local.data, DataView::Cluster(_));
    let voted = open.ballots.get(&view.me).is_some_and(|ballot| {
        ballot.incarnation == view.agent.incarnation && ballot.data_id == view.local.data_id
    });
    if !has_data || voted {
        return wait;
    }
    let ineligible = Some(Ineligible::Fenced);
    let vote = Action::Vote { epoch: open.epoch, ineligible, non_electable: false };
    Decision::act(vote, Reason::Fenced)
}
