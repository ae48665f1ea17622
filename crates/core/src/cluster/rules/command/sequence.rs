//! A sequence begins, and its members record the start and the result of each step (see [`crate::procedure`]).

use serde::{Deserialize, Serialize};

use super::{Apply, BeginAudit, Command, EndAudit, Rejection, RequestSwitchover};
use crate::cluster::activity::sequence::{Sequence, SequenceStep, StepResult, StepStart};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{Audit, AuditEnd, ClusterState, OperationError};
use crate::ids::{Epoch, WallTime};

/// The time limits of steps do not run while all agents are down. If a sequence has made no progress for this long, its
/// operator no longer expects it to continue.
const EXPIRES_AFTER: std::time::Duration = std::time::Duration::from_secs(3600);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginSequence(pub Box<Sequence>);

impl Apply for BeginSequence {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(self.0.kind.request())
    }

    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Sequence { id, kind, steps, progressed_at, audit } = *self.0;
        if let Some(step) = steps.iter().find(|step| state.any_member(&step.member).is_none()) {
            return Err(Rejection::UnknownMember(step.member.clone()));
        }
        let steps =
            steps.into_iter().map(|step| SequenceStep::new(&step.member, step.task)).collect();
        let sequence = Sequence::after(state.sequence.as_ref(), kind, steps);
        // Another sequence has begun since the proposer saw the state, or this is a repeated copy of the command.
        if sequence.id != id {
            return Err(Rejection::SequenceChanged);
        }
        state.sequence =
            Some(Sequence { progressed_at, audit: audit.map(Audit::clipped), ..sequence });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.0.progressed_at = now;
    }
}

/// The member of a step is about to act. A later agent of the member repeats this, which changes only `start.agent`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BeginStep {
    pub id: u64,
    pub index: usize,
    pub start: StepStart,
}

impl Apply for BeginStep {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { id, index, start } = self;
        // The step has begun before, for example under an earlier agent. The first record stays, because it shows whether
        // the action has taken effect.
        if let Some(first) = &mut current_step(state, id, Some(index))?.1.start {
            first.agent = start.agent;
            return Ok(());
        }
        if has_expired(state, start.at) {
            return expire(state, entry, id, start.at);
        }
        if let Some((from, to)) = start.switchover.clone() {
            let request = RequestSwitchover { epoch: Epoch(start.before), from, to, at: start.at };
            Command::from(request).apply(state, entry)?;
        }
        note_progress(state, start.at);
        current_step(state, id, Some(index))?.1.start = Some(start);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.start.at = now;
    }
}

/// Records the result of a step, also in the audit log. The next step is then in progress, unless this one has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndStep {
    pub id: u64,
    /// The index of the step, and whether it had begun: a member that has just begun its step must not be passed over as
    /// unreachable. `None` ends whichever step is in progress.
    pub seen: Option<(usize, bool)>,
    pub result: StepResult,
    pub at: WallTime,
}

impl Apply for EndStep {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { id, seen, result, at } = self;
        let (index, step) = current_step(state, id, seen.map(|(index, _)| index))?;
        if seen.is_some_and(|(_, had_begun)| had_begun != step.start.is_some()) {
            return Err(Rejection::SequenceChanged);
        }
        step.result = Some(result.clone());
        let operation = step.task.operation(&step.member);
        let began = step.start.as_ref().map_or(at, |start| start.at);
        // A step that has changed something, or has failed, appears in the audit log under the caller that began the
        // sequence.
        let first = state.sequence.as_ref().and_then(|sequence| sequence.audit.clone());
        if let Some((first, result)) = first.zip(result.transpose()) {
            let id = first.id.wrapping_add(index as u64);
            BeginAudit { audit: Audit { id, at: began, operation, ..first }, is_of_chart: false }
                .apply(state, entry)?;
            // If the audit log is full of unfinished commands, it may have dropped the entry again.
            let _ = EndAudit { id, end: AuditEnd::new(at, result) }.apply(state, entry);
        }
        // If the sequence had made no progress for too long, this step keeps its result, but the next one fails as expired.
        let is_late = has_expired(state, at);
        note_progress(state, at);
        if is_late { expire(state, entry, id, at) } else { Ok(()) }
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// A long step makes progress, so the sequence must not expire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendSequence {
    pub id: u64,
    pub at: WallTime,
}

impl Apply for ExtendSequence {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        current_step(state, self.id, None)?;
        if !has_expired(state, self.at) {
            note_progress(state, self.at);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// The step that is in progress and its index, if it is the one that the proposer saw.
fn current_step(
    state: &mut ClusterState,
    id: u64,
    index: Option<usize>,
) -> Result<(usize, &mut SequenceStep), Rejection> {
    let sequence = state.sequence.as_mut().filter(|sequence| sequence.id == id);
    let found = sequence.and_then(|sequence| {
        let position = sequence.position().filter(|now| index.is_none_or(|seen| seen == *now))?;
        Some((position, sequence.steps.get_mut(position)?))
    });
    found.ok_or(Rejection::SequenceChanged)
}

fn has_expired(state: &ClusterState, now: WallTime) -> bool {
    state
        .running_sequence()
        .is_some_and(|sequence| now.since(sequence.progressed_at) > EXPIRES_AFTER)
}

fn expire(state: &mut ClusterState, entry: Entry, id: u64, at: WallTime) -> Result<(), Rejection> {
    EndStep { id, seen: None, result: Err(OperationError::Expired), at }.apply(state, entry)
}

fn note_progress(state: &mut ClusterState, now: WallTime) {
    if let Some(sequence) = &mut state.sequence {
        sequence.progressed_at = now;
    }
}
