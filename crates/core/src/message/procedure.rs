//! The texts about procedures.

use std::fmt::{Display, Formatter, Result};

use crate::cluster::ClusterState;
use crate::cluster::activity::applying::{Applying, Stage};
use crate::cluster::activity::sequence::{SequenceKind, SequenceStep, SequenceTask};

impl Display for SequenceKind {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::Restart => "restart",
            Self::ScheduledRestart => "scheduled restart",
            Self::RollingRestart => "rolling restart",
            Self::AgentRestart => "restart of the agents",
        })
    }
}

impl Display for SequenceStep {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let member = &self.member;
        match (&self.task, self.start.is_some()) {
            (SequenceTask::HandOver | SequenceTask::RestartPostgres { .. }, false) => {
                write!(f, "waiting until {member} can be stopped safely")
            }
            (SequenceTask::HandOver, true) => {
                write!(f, "{member} hands over, and becomes a standby")
            }
            (SequenceTask::TakeOver, _) => write!(f, "{member} becomes the leader again"),
            (SequenceTask::CatchUp | SequenceTask::Replay, _) => {
                write!(f, "waiting until {member} has caught up")
            }
            (SequenceTask::RestartPostgres { .. }, true) => {
                write!(f, "{member} restarts its PostgreSQL")
            }
            (SequenceTask::RestartAgent { .. }, _) => write!(f, "{member} restarts its agent"),
        }
    }
}

impl Applying {
    /// What happens in the present stage; `None` if this stage has nothing to do.
    pub fn stage_text(&self) -> Option<String> {
        let added = &self.changes.added;
        let removed = &self.changes.removed;
        match self.stage {
            Stage::Join if !added.is_empty() => Some(format!(
                "waiting for {}; start Howdah there if it is not running",
                super::list(added)
            )),
            Stage::Objects if !self.changes.objects.is_empty() => {
                Some("changing roles and databases".to_owned())
            }
            Stage::Removal if !removed.is_empty() => {
                Some(format!("removing {}", super::list(removed)))
            }
            Stage::Extensions if !self.stage.part_of(&self.changes.objects).is_empty() => {
                Some("creating extensions".to_owned())
            }
            Stage::Restarting(_) => Some("restarting PostgreSQL, one member at a time".to_owned()),
            _ => None,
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
    let applying = state.running_apply().map(|applying| {
        format!("howdah apply: {}", applying.stage_text().as_deref().unwrap_or("in progress"))
    });
    applying
        .into_iter()
        .chain(sequence)
        .chain(restore)
        .chain(super::upgrade_in_progress(state))
        .chain(state.running_migrations().map(|(database, migration)| {
            format!("migration of {database}: {}", migration.stage_text())
        }))
        .collect()
}
