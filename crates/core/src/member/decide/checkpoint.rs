//! When a member requests a checkpoint. The module `switchover` decides on those before a switchover.

use std::time::Duration;

use crate::member::action::{Action, Decision};
use crate::member::view::{PgView, Stopping, View};

const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Adds a checkpoint to the decision, if one is due.
pub(super) fn add_if_due(view: &View<'_>, mut decision: Decision) -> Decision {
    let local = &view.local;
    let checkpoints = &view.local.checkpoints;
    // A checkpoint before a restart shortens the shutdown.
    let precedes_restart = local.restart && checkpoints.rounds.is_empty();
    // Rewinds and copies wait for the first checkpoint of a new primary.
    let is_awaited =
        local.primary_prepared && !checkpoints.has_first || checkpoints.is_needed_for_quorum;
    let is_possible = matches!(local.pg, PgView::Running(_))
        && view.agent.stopping == Stopping::No
        && local.job.is_none_or(|job| job.is_short())
        && checkpoints.running.is_none()
        && !decision.actions.contains(&Action::Checkpoint);
    if !is_possible || !(precedes_restart || is_awaited) {
        return decision;
    }
    if let Some(failed_at) = checkpoints.failed_at
        && view.now < failed_at + RETRY_PAUSE
    {
        return decision.until(failed_at + RETRY_PAUSE);
    }
    decision.actions.push(Action::Checkpoint);
    decision
}
