//! Commands for the control loop of this member, or of another one.

use howdah_core::MemberName;
use howdah_core::operation::{LocalRefusal, OperationError, ReloadError, Reloaded};
use tokio::sync::{mpsc, oneshot};

use crate::handle::NodeHandle;

#[derive(Debug)]
pub enum LocalCommand {
    /// Replace the data with a new copy.
    Reinit,
    /// Restart PostgreSQL.
    Restart,
    /// Read the configuration again, and send the result.
    Reload(oneshot::Sender<Result<Reloaded, ReloadError>>),
}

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

    /// Returns when the member has reloaded its configuration.
    pub async fn request_reload(&self, member: &MemberName) -> Result<Reloaded, ReloadError> {
        if *member == self.me {
            return self.commands.reload().await;
        }
        self.remote(member)?.reload(self.timings().member_response).await
    }
}
