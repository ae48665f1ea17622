//! What can be requested while other activities run.

use crate::cluster::activity::sequence::SequenceKind;
use crate::cluster::backup::StoreTask;
use crate::cluster::{ClusterState, Operation};
use crate::ids::MemberName;

/// What an operator, a schedule or a member wants to begin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityRequest {
    Restore,
    Upgrade,
    Undo,
    FinishUpgrade,
    Pause,
    Resume,
    /// A sequence that restarts PostgreSQL.
    Restart,
    AgentRestart,
    Switchover,
    Failover,
    Backup,
    Apply,
    Settings,
    Removal,
    KeeperRemoval,
    /// Any change of the fences.
    Fence,
    /// A ballot, or a grant of the lease.
    Lease,
    /// The beginning of a migration.
    Migrate,
    // The log has no command for the following ones.
    Reinit,
    Drill,
    /// A change of roles, databases or passwords.
    Provision,
    /// Work for which no operator is present: that of a schedule, or of `apply_file`.
    Unattended,
}

impl ActivityRequest {
    pub fn for_task(task: &StoreTask) -> Self {
        if matches!(task, StoreTask::Restore(_)) { Self::Restore } else { Self::Backup }
    }

    pub fn for_removal(state: &ClusterState, member: &MemberName) -> Self {
        let is_keeper = state.upgrades.way_back().is_some_and(|(_, keeper)| keeper == member);
        if is_keeper { Self::KeeperRemoval } else { Self::Removal }
    }
}

impl Operation {
    /// What the activities must permit. An operation with a list of preconditions has the answer in that list.
    pub fn needs(&self) -> Option<ActivityRequest> {
        match self {
            Self::Pause => Some(ActivityRequest::Pause),
            Self::ReplacePasswords | Self::Provision | Self::RestoreObjects { .. } => {
                Some(ActivityRequest::Provision)
            }
            Self::EnableBackups => Some(ActivityRequest::AgentRestart),
            Self::BackupTask(task) => Some(ActivityRequest::for_task(task)),
            Self::BeginProcedure(kind) => Some(kind.request()),
            Self::Drill(_) => Some(ActivityRequest::Drill),
            _ => None,
        }
    }
}

impl SequenceKind {
    pub fn request(self) -> ActivityRequest {
        if self == Self::AgentRestart {
            ActivityRequest::AgentRestart
        } else {
            ActivityRequest::Restart
        }
    }
}
