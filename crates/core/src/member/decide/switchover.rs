//! The leader's decisions about a switchover: who can take over, and when the writes stop.
//!
//! While clients still write, the leader completes a checkpoint, and waits until the candidate has replayed it. It repeats
//! this while these rounds get shorter, because the last one predicts the outage.

use std::time::Duration;

use super::sync;
use crate::cluster::LeaderRecord;
use crate::cluster::activity::job::Job;
use crate::cluster::command::{CancelSwitchover, Command, RequestSwitchover};
use crate::cluster::history::event::CancelReason;
use crate::cluster::rules::election::eligibility::{Evidence, preferred_candidate, why_ineligible};
use crate::ids::{BootInstant, Epoch, MemberName, WallTime};
use crate::member::action::{Action, Decision};
use crate::member::postgres::checkpoints::Round;
use crate::member::reason::Reason;
use crate::member::view::{RunningPg, Stopping, View};
use crate::text::{Diagnostic, clip};

/// After a round of this length, another one would gain nothing.
const SHORT_ROUND: Duration = Duration::from_millis(200);

/// Why the writes are not stopped for a switchover.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Unprepared {
    CheckpointFailed(Diagnostic),
    ReplayStopped { candidate: MemberName, time: Duration },
}

enum SwitchoverMove {
    Checkpoint,
    /// Wait for the running checkpoint (`None`), or until this time for the candidate's replay.
    Wait(Option<BootInstant>),
    HandOver,
    Refuse(Unprepared),
}

/// The candidate of the pending switchover.
pub(super) fn pending<'a>(view: &View<'a>, record: &LeaderRecord) -> Option<&'a MemberName> {
    view.state
        .switchover
        .as_ref()
        .filter(|switchover| switchover.epoch == record.epoch)
        .map(|switchover| &switchover.to)
}

/// Carries out the switchover that an operator has requested, or cancels it.
pub(super) fn requested(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    to: &MemberName,
) -> Decision {
    let Some(reason) = why_not_ready(view, record, to) else {
        return advance(view, record, pg, to, Reason::SwitchesOver(to.clone()));
    };
    // The candidate is not ready. Just after a change of the commit quorum, standbys may still be connecting, so the
    // switchover is cancelled only after they have had time for that.
    let connected = sync::connected_at(view, pg);
    if view.now < connected {
        return Decision::wait(Reason::AwaitsStandbys).until(connected);
    }
    cancel(record.epoch, reason)
}

/// Requests a switchover, or carries it out if it is already pending.
pub(super) fn begin(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    to: MemberName,
    reason: Reason,
) -> Decision {
    if pending(view, record) == Some(&to) {
        return advance(view, record, pg, &to, reason);
    }
    let epoch = record.epoch;
    let from = view.me.clone();
    let at = WallTime::default();
    let command = Command::from(RequestSwitchover { epoch, from, to, at });
    Decision::act(Action::Propose(Box::new(command)), reason)
}

/// The next step of the pending switchover to `to`.
fn advance(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
    to: &MemberName,
    reason: Reason,
) -> Decision {
    let prepares = Reason::PreparesSwitchover(to.clone());
    let preparation = match next(view, to) {
        SwitchoverMove::HandOver => {
            return Decision::act(
                Action::SwitchOver { epoch: record.epoch, to: to.clone() },
                reason,
            );
        }
        // The leader must stop in any case, so it does so without a switchover.
        SwitchoverMove::Refuse(_) if must_stop(view) => {
            return Decision::act(Action::Stop, Reason::StopsPostgres);
        }
        SwitchoverMove::Refuse(why) => {
            return cancel(record.epoch, failure(Diagnostic(why.to_string())));
        }
        SwitchoverMove::Checkpoint => Decision::act(Action::Checkpoint, prepares),
        SwitchoverMove::Wait(wake_at) => Decision { wake_at, ..Decision::wait(prepares) },
    };
    // Clients still write, so a synchronous standby that fails must be replaced.
    let may_adjust = pg.admits_clients && view.authorised(record);
    if !may_adjust {
        return preparation;
    }
    match sync::adjust(view, record, pg) {
        Some(urgent) if !urgent.actions.is_empty() => urgent,
        Some(Decision { wake_at: Some(at), .. }) => preparation.until(at),
        _ => preparation,
    }
}

fn must_stop(view: &View<'_>) -> bool {
    view.agent.stopping != Stopping::No || view.state.fenced.contains(&view.me)
}

/// Checkpoints are repeated while they become clearly shorter, because clients wait for the last one, at the shutdown.
fn next(view: &View<'_>, to: &MemberName) -> SwitchoverMove {
    let checkpoints = &view.local.checkpoints;
    if checkpoints.running.is_some() {
        return SwitchoverMove::Wait(None);
    }
    let Some(last) = checkpoints.rounds.last() else { return SwitchoverMove::Checkpoint };
    let Some(took) = last.took else { return await_replay(view, last, to) };
    let previous = checkpoints.rounds.iter().rev().nth(1).and_then(|round| round.took);
    let is_shorter = previous.is_none_or(|previous| took <= previous / 4 * 3);
    if is_shorter && took > SHORT_ROUND && !must_stop(view) {
        return SwitchoverMove::Checkpoint;
    }
    SwitchoverMove::HandOver
}

/// The candidate is awaited while it makes progress. A leader that must stop waits for a limited time, and then only needs a
/// candidate that has received the WAL.
fn await_replay(view: &View<'_>, round: &Round, to: &MemberName) -> SwitchoverMove {
    let end = match &round.end {
        Ok(end) => *end,
        Err(_) if must_stop(view) => return SwitchoverMove::HandOver,
        Err(cause) => return SwitchoverMove::Refuse(Unprepared::CheckpointFailed(cause.clone())),
    };
    let time = view.timings.target_catch_up;
    // The time counts from the candidate's last progress, or from the end of the checkpoint if the leader must stop.
    let limit = if must_stop(view) { round.checkpoint_ended } else { round.replayed.1 } + time;
    if view.now < limit {
        SwitchoverMove::Wait(Some(limit))
    } else if must_stop(view) && view.recent_peer(to).is_some_and(|peer| peer.position.lsn >= end) {
        SwitchoverMove::HandOver
    } else {
        SwitchoverMove::Refuse(Unprepared::ReplayStopped { candidate: to.clone(), time })
    }
}

fn failure(mut cause: Diagnostic) -> CancelReason {
    clip(&mut cause.0);
    CancelReason::HandoverFailed(cause)
}

pub(super) fn why_failed(view: &View<'_>) -> Option<CancelReason> {
    let failed = view.local.failed.as_ref().filter(|failed| failed.job == Job::SwitchOver)?;
    Some(failure(failed.why.clone()))
}

/// Cancels the pending switchover.
pub(super) fn cancel(epoch: Epoch, reason: CancelReason) -> Decision {
    let shown = Reason::SwitchoverCancelled { reason: reason.clone() };
    let command = Command::from(CancelSwitchover { epoch, reason, at: WallTime::default() });
    Decision::act(Action::Propose(Box::new(command)), shown)
}

/// Why `to` cannot take over now; `None` if it can.
pub(super) fn why_not_ready(
    view: &View<'_>,
    record: &LeaderRecord,
    to: &MemberName,
) -> Option<CancelReason> {
    let evidence = Evidence::Switchover { status: view.recent_peer(to), epoch: record.epoch };
    let reason = why_ineligible(view.state, to, &evidence)?;
    Some(CancelReason::CandidateNotReady { candidate: to.clone(), reason })
}

/// The best target of a switchover.
pub(super) fn best_candidate(
    view: &View<'_>,
    record: &LeaderRecord,
    pg: &RunningPg,
) -> Option<MemberName> {
    let ready = |name: &MemberName| {
        let is_ready = *name != view.me
            && view.state.is_at_leaders_site(name)
            && why_not_ready(view, record, name).is_none();
        if is_ready { view.recent_peer(name).cloned() } else { None }
    };
    preferred_candidate(view.state, pg.received, ready).cloned()
}
