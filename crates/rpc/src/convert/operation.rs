//! The progress and the results of operations.

use howdah_core::cluster::backup::{Ended, Run};
use howdah_core::cluster::operation::{LocalRefusal, OperationError, ReloadError, Reloaded};
use howdah_core::forecast::{Check, Precondition};
use howdah_core::progress::{Ending, Progress};
use howdah_core::text::Diagnostic;

use crate::{control, peer};

impl From<Progress> for control::Progress {
    fn from(progress: Progress) -> Self {
        match progress {
            Progress::Step(step) => Self { text: step.to_string(), ..Self::default() },
            Progress::Event(event) => Self { text: event.text(), ..Self::default() },
            Progress::Checks(checks) => {
                let done = checks.iter().all(|check| check.unmet.is_none());
                let text = if done {
                    "all preconditions are met"
                } else {
                    "not all preconditions are met"
                };
                let checks = checks.iter().map(control::Check::from).collect();
                Self { text: text.into(), finished: true, done, checks, ..Self::default() }
            }
            Progress::Ended(Ending { result, leader }) => {
                let leader = leader.unwrap_or_default().0;
                let (text, error) = match &result {
                    Ok(success) => (success.to_string(), ""),
                    Err(error) => (error.to_string(), error.code()),
                };
                let done = result.is_ok();
                let error = error.to_owned();
                Self { text, finished: true, done, leader, error, ..Self::default() }
            }
        }
    }
}

/// The checks that clients look for, each with its code.
const COSTS: [(Precondition, &str); 9] = [
    (Precondition::LogicalSlots, "logical_slots"),
    (Precondition::SlotCopies, "slot_copies"),
    (Precondition::PhysicalSlots, "physical_slots"),
    (Precondition::UnloggedTables, "unlogged_tables"),
    (Precondition::Pause, "pause"),
    (Precondition::RunningWork, "running_work"),
    (Precondition::Fitness, "fitness"),
    (Precondition::SameSettings, "settings"),
    (Precondition::Failback, "failback"),
];

impl From<&Check> for control::Check {
    fn from(check: &Check) -> Self {
        let code = COSTS.iter().find(|(precondition, ..)| *precondition == check.precondition);
        Self {
            name: check.precondition.to_string(),
            met: check.unmet.is_none(),
            detail: check.found.to_string(),
            code: code.map_or_else(String::new, |(_, code)| (*code).to_owned()),
        }
    }
}

impl control::Check {
    /// The cost of a change of leader that this check states, if any.
    pub fn cost(&self) -> Option<Precondition> {
        COSTS.iter().find(|(_, code)| self.code == *code).map(|(precondition, ..)| *precondition)
    }
}

impl From<&Run> for control::BackupTask {
    fn from(run: &Run) -> Self {
        Self {
            id: run.id,
            what: run.task.to_string(),
            member: run.runner.0.clone(),
            began_ms: run.at.0,
            scheduled_ms: run.slot.unwrap_or_default().0,
            ..Self::default()
        }
    }
}

impl From<&Ended> for control::BackupTask {
    fn from(ended: &Ended) -> Self {
        let text = ended.result.as_ref().map_or_else(|why| why.0.clone(), ToString::to_string);
        let done = ended.result.is_ok();
        Self { ended_ms: ended.at.0.max(1), done, text, ..Self::from(&ended.run) }
    }
}

impl From<Reloaded> for control::ReloadResponse {
    fn from(Reloaded { applied, needs_restart, needs_howdah_restart, ignored }: Reloaded) -> Self {
        Self { applied, needs_restart, needs_howdah_restart, ignored }
    }
}

/// Why a member has refused a command, as JSON; empty if it has accepted the command.
fn encode_refusal(refusal: Option<LocalRefusal>) -> Vec<u8> {
    refusal.and_then(|reason| serde_json::to_vec(&reason).ok()).unwrap_or_default()
}

pub(crate) fn decode_refusal(json: &[u8]) -> OperationError {
    OperationError::RefusedByMember(
        serde_json::from_slice(json).unwrap_or(LocalRefusal::Unspecified),
    )
}

impl From<Result<(), LocalRefusal>> for peer::ReinitResponse {
    fn from(answer: Result<(), LocalRefusal>) -> Self {
        Self { accepted: answer.is_ok(), refusal: encode_refusal(answer.err()) }
    }
}

impl From<Result<(), LocalRefusal>> for peer::RestartResponse {
    fn from(answer: Result<(), LocalRefusal>) -> Self {
        Self { accepted: answer.is_ok(), refusal: encode_refusal(answer.err()) }
    }
}

impl From<TaskResult> for peer::TaskResponse {
    fn from(result: TaskResult) -> Self {
        let encode = |change: &howdah_core::provision::ObjectChange| {
            serde_json::to_vec(change).unwrap_or_default()
        };
        match result {
            Ok(changes) => {
                Self { changes: changes.iter().map(encode).collect(), error: String::new() }
            }
            Err(Diagnostic(error)) => Self { error, ..Self::default() },
        }
    }
}

impl From<peer::TaskResponse> for TaskResult {
    fn from(peer::TaskResponse { changes, error }: peer::TaskResponse) -> Self {
        if !error.is_empty() {
            return Err(Diagnostic(error));
        }
        let decoded = changes.iter().map(|change| serde_json::from_slice(change));
        decoded.collect::<Result<_, _>>().map_err(|why| Diagnostic(why.to_string()))
    }
}

impl From<Result<Reloaded, ReloadError>> for peer::ReloadResponse {
    fn from(result: Result<Reloaded, ReloadError>) -> Self {
        match result {
            Ok(Reloaded { applied, needs_restart, needs_howdah_restart, ignored }) => {
                Self { applied, needs_restart, needs_howdah_restart, ignored, ..Self::default() }
            }
            Err(error) => Self {
                reason: error.to_string(),
                partial: matches!(error, ReloadError::Partial(_)),
                refusal: encode_refusal(match error {
                    ReloadError::Failed(OperationError::RefusedByMember(why)) => Some(why),
                    _ => None,
                }),
                ..Self::default()
            },
        }
    }
}

impl From<peer::ReloadResponse> for Result<Reloaded, ReloadError> {
    fn from(answer: peer::ReloadResponse) -> Self {
        if !answer.refusal.is_empty() {
            return Err(ReloadError::Failed(decode_refusal(&answer.refusal)));
        }
        if answer.partial {
            return Err(ReloadError::Partial(answer.reason));
        }
        if !answer.reason.is_empty() {
            return Err(ReloadError::Invalid(answer.reason));
        }
        let peer::ReloadResponse { applied, needs_restart, needs_howdah_restart, ignored, .. } =
            answer;
        Ok(Reloaded { applied, needs_restart, needs_howdah_restart, ignored })
    }
}

/// What a member has changed, or why it could not.
pub type TaskResult = Result<Vec<howdah_core::provision::ObjectChange>, Diagnostic>;
