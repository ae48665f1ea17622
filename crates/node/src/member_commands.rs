//! Sends a command to a member, which can be this one.

use howdah_core::MemberName;
use howdah_core::cluster::operation::{OperationError, ReloadError, Reloaded};
use howdah_core::provision::{ObjectChange, Objects};

use crate::handle::NodeHandle;
use crate::local_commands::{LocalCommand, TASK_LIMIT};

impl NodeHandle {
    /// Returns when the member has accepted to replace its data.
    pub async fn request_reinit(&self, member: &MemberName) -> Result<(), OperationError> {
        if *member == self.me {
            return self
                .commands
                .send(LocalCommand::Reinit)
                .await
                .map_err(OperationError::RefusedByMember);
        }
        self.remote(member)?.reinit(TASK_LIMIT).await
    }

    /// Returns when the member has accepted to restart its PostgreSQL.
    pub async fn request_restart(&self, member: &MemberName) -> Result<(), OperationError> {
        if *member == self.me {
            return self
                .commands
                .send(LocalCommand::Restart)
                .await
                .map_err(OperationError::RefusedByMember);
        }
        self.remote(member)?.restart(TASK_LIMIT).await
    }

    /// Asks the leader to imitate a failure of its machine, for a failover drill. Returns when it has accepted the request.
    pub async fn request_failure(&self, member: &MemberName) -> Result<(), OperationError> {
        if *member == self.me {
            return self
                .commands
                .send(LocalCommand::FailForDrill)
                .await
                .map_err(OperationError::RefusedByMember);
        }
        self.remote(member)?.fail_for_drill(TASK_LIMIT).await
    }

    /// Returns when the member is about to replace its agent.
    pub async fn request_new_agent(&self, member: &MemberName) -> Result<(), OperationError> {
        let result = match *member == self.me {
            true => self.commands.task(LocalCommand::RestartAgent).await,
            false => self.remote(member)?.restart_agent(TASK_LIMIT).await?,
        };
        result.map(drop).map_err(|cause| OperationError::FailedOn { member: member.clone(), cause })
    }

    /// Returns the changes that the leader has made, or would make.
    pub async fn provision(
        &self,
        objects: Objects,
        dry_run: bool,
    ) -> Result<Vec<ObjectChange>, OperationError> {
        let member = self.state().held().ok_or(OperationError::NoLeader)?.holder.clone();
        let result = match member == self.me {
            true => {
                self.commands
                    .task(|result| LocalCommand::Provision { objects, dry_run, result })
                    .await
            }
            false => self.remote(&member)?.provision(&objects, dry_run, TASK_LIMIT).await?,
        };
        result.map_err(|cause| OperationError::FailedOn { member, cause })
    }

    /// Returns when the member has reloaded its configuration.
    pub async fn request_reload(&self, member: &MemberName) -> Result<Reloaded, ReloadError> {
        if *member == self.me {
            return self.commands.reload().await;
        }
        self.remote(member)?.reload(TASK_LIMIT).await
    }
}
