//! `howdah apply` begins, and advances from stage to stage (see [`crate::procedure`]).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{AdmitMember, Apply, BeginSequence, Rejection};
use crate::cluster::activity::applying::{Applying, Changes, Stage};
use crate::cluster::activity::sequence::Sequence;
use crate::cluster::command::Command;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{Audit, ClusterState, OperationError};
use crate::ids::WallTime;

/// The time limits of the stages do not run while the cluster is down. After this time, the operator no longer expects the
/// next stage.
const EXPIRES_AFTER: Duration = Duration::from_secs(3600);

/// Replaces the `howdah apply` that is in progress, because the newer file counts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginApply {
    pub audit: Box<Audit>,
    pub changes: Box<Changes>,
}

impl Apply for BeginApply {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Apply)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let audit = self.audit.clipped();
        let changes = *self.changes;
        // A repeated copy of the command must not send the procedure back to its first stage.
        if state.applying.as_ref().is_some_and(|applying| applying.audit.id == audit.id) {
            return Ok(());
        }
        for member in changes.added.iter().cloned() {
            AdmitMember { member, at: audit.at }.apply(state, entry)?;
        }
        let progressed_at = audit.at;
        state.applying = Some(Applying { audit, changes, stage: Stage::Join, progressed_at });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.audit.at = now;
    }
}

/// The stage `seen` has ended. What the next one changes in the state is a part of this command, and thus happens only once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceApply {
    pub id: u64,
    pub seen: Stage,
    pub next: Stage,
    /// The restarts that begin.
    pub sequence: Option<Box<Sequence>>,
    pub at: WallTime,
}

impl Apply for AdvanceApply {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { id, seen, mut next, sequence, at } = self;
        let running = state
            .running_apply()
            .filter(|applying| applying.audit.id == id && applying.stage == seen);
        let Applying { audit, mut changes, progressed_at, .. } =
            running.ok_or(Rejection::SequenceChanged)?.clone();
        // The restarts of a large cluster can take hours, so in their stage the time counts from the last progress of their
        // sequence.
        let restarts =
            state.sequence.as_ref().filter(|sequence| seen == Stage::Restarting(sequence.id));
        let progressed_at = restarts.map_or(progressed_at, |sequence| sequence.progressed_at);
        let patience = EXPIRES_AFTER.saturating_add(Duration::from_millis(changes.wait_ms));
        if !matches!(next, Stage::Ended(_)) && at.since(progressed_at) > patience {
            next = Stage::Ended(Err(OperationError::Expired));
        } else if let Some(sequence) = sequence {
            let audit = Some(audit.clone());
            Command::from(BeginSequence(Box::new(Sequence {
                audit,
                progressed_at: at,
                ..*sequence
            })))
            .apply(state, entry)?;
        } else if let Some(mut change) = changes.settings.take_if(|_| next == Stage::Settings) {
            // The stage `Settings` begins. If the new settings are rejected, for example because another change came first,
            // this command still succeeds, and ends the procedure with that error.
            change.at = at;
            if let Err(why) = change.apply(state, entry) {
                next = Stage::Ended(Err(OperationError::Rejected(why)));
            }
        }
        if matches!(next, Stage::Ended(_)) {
            changes = Changes::default();
        }
        state.applying = Some(Applying { audit, changes, stage: next, progressed_at: at });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
