//! The texts about procedures.

use std::fmt::{Display, Formatter, Result};

use crate::ClusterState;
use crate::procedure::{Kind, Step, Task};

impl Display for Kind {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Restart => "restart",
            Self::ScheduledRestart => "scheduled restart",
            Self::RollingRestart => "rolling restart",
            Self::AgentRestart => "restart of the agents",
        })
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let member = &self.member;
        match (&self.task, self.start.is_some()) {
            (Task::HandOver | Task::RestartPostgres { .. }, false) => {
                write!(f, "waiting until {member} can be stopped safely")
            }
            (Task::HandOver, true) => write!(f, "{member} hands over, and becomes a standby"),
            (Task::TakeOver, _) => write!(f, "{member} becomes the leader again"),
            (Task::CatchUp | Task::Replay, _) => write!(f, "waiting until {member} has caught up"),
            (Task::RestartPostgres { .. }, true) => write!(f, "{member} restarts its PostgreSQL"),
            (Task::RestartAgent { .. }, _) => write!(f, "{member} restarts its agent"),
        }
    }
}

/// One line for each procedure of an operator that is in progress, with its step.
pub(crate) fn steps_in_progress(state: &ClusterState) -> Vec<String> {
    let line = |what: &dyn Display, index: usize, count: usize, step: &dyn Display| {
        format!("{what}, step {} of {count}: {step}", index + 1)
    };
    let sequence = state.sequence.as_ref().and_then(|sequence| {
        let index = sequence.position()?;
        Some(line(&sequence.kind, index, sequence.steps.len(), &sequence.steps[index]))
    });
    let restore = state.backups.restore().zip(state.backups.restoring.as_ref());
    let restore = restore.map(|(run, restoring)| {
        let (index, step) = match (state.held(), restoring.is_decided) {
            (Some(leader), _) => (0, format!("waiting until {} has stopped", leader.holder)),
            (None, false) => (1, format!("{} recovers the backup", run.runner)),
            (None, true) => (2, format!("{} replaces its data", run.runner)),
        };
        line(&"restore", index, 3, &step)
    });
    sequence.into_iter().chain(restore).collect()
}
