//! Commands for the control loop of this member, or of another one.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::operation::{LocalRefusal, OperationError, ReloadError, Reloaded};
use howdah_core::provision::{Change, Objects};
use howdah_core::text::Diagnostic;
use howdah_rpc::peer_client::TaskResult;
use tokio::sync::{mpsc, oneshot};

use crate::handle::NodeHandle;

#[derive(Debug)]
pub enum LocalCommand {
    /// Replace the data with a new copy.
    Reinit,
    /// Restart PostgreSQL.
    Restart,
    /// Kill PostgreSQL, and be silent until another member leads.
    FailForDrill,
    /// Read the configuration again, and send the result.
    Reload(oneshot::Sender<Result<Reloaded, ReloadError>>),
    /// Check the installed program, send the result, and let the guard start that program as the agent.
    RestartAgent(oneshot::Sender<TaskResult>),
    /// Change roles and databases, and send the changes.
    Provision { objects: Objects, dry_run: bool, result: oneshot::Sender<TaskResult> },
}

/// Time limit for a task of another member. To create a database, PostgreSQL copies the template.
const TASK_LIMIT: Duration = Duration::from_secs(300);

/// A command, and the channel on which the control loop reports whether it accepts the command.
pub type PendingCommand = (LocalCommand, oneshot::Sender<Result<(), LocalRefusal>>);

/// Sends commands to the control loop.
#[derive(Clone, Debug)]
pub struct LocalCommands(mpsc::Sender<PendingCommand>);

impl LocalCommands {
    pub fn channel() -> (Self, mpsc::Receiver<PendingCommand>) {
        let (sender, receiver) = mpsc::channel(16);
        (Self(sender), receiver)
    }

    /// Waits until the control loop has accepted or refused the command, not until it is carried
    /// out.
    ///
    /// # Errors
    /// Why it was refused.
    pub async fn send(&self, command: LocalCommand) -> Result<(), LocalRefusal> {
        let (answer, answered) = oneshot::channel();
        self.0.send((command, answer)).await.map_err(|_| LocalRefusal::Stopping)?;
        answered.await.unwrap_or(Err(LocalRefusal::Stopping))
    }

    /// Sends the command that `create` makes, and waits for its result.
    pub async fn task(
        &self,
        create: impl FnOnce(oneshot::Sender<TaskResult>) -> LocalCommand,
    ) -> TaskResult {
        let refused = |reason: LocalRefusal| Diagnostic(reason.to_string());
        let (result, answered) = oneshot::channel();
        self.send(create(result)).await.map_err(refused)?;
        answered.await.unwrap_or(Err(refused(LocalRefusal::Stopping)))
    }

    /// Reloads the configuration, and waits for the result.
    ///
    /// # Errors
    /// Why the configuration was not reloaded.
    pub async fn reload(&self) -> Result<Reloaded, ReloadError> {
        let refused = |reason| ReloadError::Failed(OperationError::RefusedByMember(reason));
        let (answer, answered) = oneshot::channel();
        self.send(LocalCommand::Reload(answer)).await.map_err(refused)?;
        answered.await.unwrap_or(Err(refused(LocalRefusal::Stopping)))
    }
}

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
        self.remote(member)?.reinit(self.timings().member_response).await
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
        self.remote(member)?.restart(self.timings().member_response).await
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
        self.remote(member)?.fail_for_drill(self.timings().member_response).await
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
    ) -> Result<Vec<Change>, OperationError> {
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
        self.remote(member)?.reload(self.timings().member_response).await
    }
}
