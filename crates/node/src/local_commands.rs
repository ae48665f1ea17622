//! Commands for this member's control loop.

use std::fmt;

use howdah_core::operation::{LocalRefusal, OperationError, Reloaded, Success};
use tokio::sync::{mpsc, oneshot};

#[derive(Debug)]
pub enum LocalCommand {
    /// Replace the data with a new copy.
    Reinit,
    /// Restart PostgreSQL.
    Restart,
    /// Read the configuration again, and send the result.
    Reload(oneshot::Sender<Result<Reloaded, ReloadError>>),
}

/// Why the configuration was not reloaded.
#[derive(Debug)]
pub enum ReloadError {
    /// The configuration has an error, or PostgreSQL could not reload its part.
    Invalid(String),
    /// PostgreSQL refuses some parameters or lines. The rest is in force.
    Partial(String),
    Failed(OperationError),
}

impl ReloadError {
    /// The result of a reload for the audit log.
    pub(crate) fn summary(result: &Result<Reloaded, Self>) -> Result<Success, OperationError> {
        match result {
            Ok(reloaded) => Ok(Success::Reloaded(reloaded.clone())),
            Err(Self::Invalid(_)) => Err(OperationError::InvalidConfiguration),
            Err(Self::Partial(_)) => Err(OperationError::PartlyReloaded),
            Err(Self::Failed(error)) => Err(error.clone()),
        }
    }
}

impl fmt::Display for ReloadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Invalid(text) | Self::Partial(text) => f.write_str(text),
            Self::Failed(error) => error.fmt(f),
        }
    }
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
