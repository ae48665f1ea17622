//! Why a request to the local PostgreSQL or its guard failed.

use howdah_guard::client::GuardCallError;
use howdah_guard::terms::Refusal;
use howdah_guard::wire::Reply;
use howdah_pgdata::session::SessionError;

/// The text is a message for the operator.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The guard has answered that no server is running.
    #[error("PostgreSQL is not running")]
    NotRunning,
    /// PostgreSQL or the guard has answered, and has refused the request.
    #[error("{0}")]
    Refused(String),
    /// The leader has no free connection for the rewind role.
    #[error("{0}")]
    SourceIsFull(String),
    /// The leader cannot be the source of a rewind now, for another reason.
    #[error("{0}")]
    SourceFailed(String),
    /// A rewind cannot begin because of this member's own volume, which would also stop a copy.
    #[error("{0}")]
    OwnVolume(String),
    /// There was no answer in time. The request may have taken effect, or may do so later.
    #[error("{0}")]
    Unknown(String),
    /// A step of the request has failed. Earlier steps have taken effect.
    #[error("{0}")]
    Failed(String),
}

impl RequestError {
    /// The error for a session with the leader, as the source of a rewind or a comparison.
    pub(crate) fn of_source(error: SessionError) -> Self {
        match error {
            SessionError::TooManyClients(_) => {
                Self::SourceIsFull(format!("on the leader, {error}"))
            }
            // The agents lack some ciphers that libpq has, so a copy may work.
            SessionError::Lost(why) if why.contains("HandshakeFailure") => Self::Failed(why),
            other => Self::SourceFailed(other.to_string()),
        }
    }

    /// The error for a reply of the guard other than the expected one.
    pub(super) fn of_reply(reply: Reply) -> Self {
        match reply {
            Reply::Refused(Refusal::NoPostmaster) => Self::NotRunning,
            Reply::Refused(why) => Self::Refused(format!("the guard rejected the request: {why}")),
            other => Self::Unknown(format!("unexpected reply from the guard: {other:?}")),
        }
    }
}

impl From<GuardCallError> for RequestError {
    fn from(error: GuardCallError) -> Self {
        Self::Unknown(error.to_string())
    }
}

impl From<SessionError> for RequestError {
    fn from(error: SessionError) -> Self {
        let kind = if error.proves_server_alive() { Self::Refused } else { Self::Unknown };
        kind(error.to_string())
    }
}

macro_rules! failed_from {
    ($($error:ty),* $(,)?) => {$(
        impl From<$error> for RequestError {
            fn from(error: $error) -> Self {
                Self::Failed(error.to_string())
            }
        }
    )*};
}

failed_from!(
    howdah_guard::orphans::OrphanError,
    howdah_pgdata::create::clone::CloneError,
    howdah_pgdata::data::control::ControlError,
    howdah_pgdata::files::FileError,
    howdah_pgdata::tool::ToolError,
    howdah_pgdata::wal::history::HistoryError,
    howdah_pgdata::create::initdb::InitdbError,
    howdah_pgdata::conf::passfile::PassfileError,
    howdah_pgdata::conf::prepare::PrepareError,
    howdah_pgdata::create::rewind::CannotRewind,
    howdah_pgdata::create::rewind::RewindError,
    howdah_pgdata::wal::saved_wal::SaveError,
    howdah_pgdata::conf::settings::SettingsError,
    howdah_pgdata::data::swap::SwapError,
    howdah_pgdata::wal::walscan::WalScanError,
    howdah_transfer::TransferError,
    tokio::task::JoinError,
);
