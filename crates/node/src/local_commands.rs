//! Commands for the control loop of this member, or of another one.

use std::time::Duration;

use howdah_core::cluster::operation::{LocalRefusal, OperationError, ReloadError, Reloaded};
use howdah_core::provision::Objects;
use howdah_core::text::Diagnostic;
use howdah_rpc::convert::operation::TaskResult;
use tokio::sync::{mpsc, oneshot};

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

/// Time limit for a command to another member, which may be busy or have a slow disk. The connection notices a member that has
/// failed much earlier. To create a database, PostgreSQL copies the template.
pub const TASK_LIMIT: Duration = Duration::from_secs(300);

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
