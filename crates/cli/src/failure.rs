//! Errors of commands, and exit codes. `dispatch` prints the error and returns its exit code.

use std::io;

pub const DONE: u8 = 0;
/// The command was refused or not completed, or a check found a problem.
pub const REFUSED: u8 = 1;
/// An error during the execution.
pub const ERROR: u8 = 2;
/// Invalid command line or configuration.
pub const USAGE: u8 = 64;
/// An internal error, or a failed fsync.
pub const INTERNAL: u8 = 70;
/// The member cannot run until an operator has changed its machine or container.
pub const UNUSABLE: u8 = 78;

/// Why a command failed. The text states what happened, where, and what to do.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// The cluster, or the program itself, refused the command.
    #[error("{0}")]
    Refused(String),
    /// An error during the execution.
    #[error("{0}")]
    Error(String),
    /// The command line or the configuration is invalid.
    #[error("{0}")]
    Usage(String),
    /// See [`UNUSABLE`].
    #[error("{0}")]
    Unusable(String),
    /// The reader of the output exited, for example `head`. This is not reported, and the exit code is 0.
    #[error("the reader of the output exited")]
    BrokenPipe,
}

impl Failure {
    pub fn exit_code(&self) -> u8 {
        match self {
            Failure::Refused(_) => REFUSED,
            Failure::Error(_) => ERROR,
            Failure::Usage(_) => USAGE,
            Failure::Unusable(_) => UNUSABLE,
            Failure::BrokenPipe => DONE,
        }
    }

    /// Returns a function that converts an I/O error. The message begins with `what`: a path, or what failed.
    pub fn io(what: impl std::fmt::Display) -> impl FnOnce(io::Error) -> Failure {
        move |error| Failure::Error(format!("{what}: {error}"))
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        use tonic::Code;
        let text = status.message().to_owned();
        match status.code() {
            Code::FailedPrecondition
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::Aborted => Failure::Refused(text),
            code => Failure::Error(format!(
                "the member answered {code:?}: {text}; try again, or use another --endpoint"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusal_by_the_cluster_has_its_own_exit_code() {
        let refused = Failure::from(tonic::Status::failed_precondition("no candidate"));
        assert_eq!((refused.exit_code(), refused.to_string().as_str()), (REFUSED, "no candidate"));
        assert_eq!(Failure::from(tonic::Status::unavailable("gone")).exit_code(), ERROR);
        assert_eq!(Failure::BrokenPipe.exit_code(), DONE);
    }
}
