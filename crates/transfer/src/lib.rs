//! Gives a member the pages that another one has: on its disk, or in its cache. The callers provide the connection.

pub mod cache;
pub mod copy;
mod listing;
mod message;

use howdah_pgdata::create::clone::CloneError;
use howdah_pgdata::data::control::ControlError;
use howdah_pgdata::files::FileError;
use howdah_pgdata::session::SessionError;
use howdah_pgdata::wal::history::HistoryError;
use howdah_pgdata::wal::walscan::WalScanError;

/// The messages of the other side. An error has the text of its cause.
pub type Incoming = futures::stream::BoxStream<'static, Result<Vec<u8>, String>>;
/// The messages for the other side.
pub type Outgoing = tokio::sync::mpsc::Sender<Vec<u8>>;

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Session(#[from] SessionError),
    #[error(transparent)]
    Destination(#[from] CloneError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Wal(#[from] WalScanError),
    #[error(transparent)]
    Thread(#[from] tokio::task::JoinError),
    /// The source has not begun, and nothing was changed here.
    #[error("{0}")]
    NotServed(String),
    /// The connection has ended, or the other side has failed.
    #[error("{0}")]
    Broken(String),
    #[error("the other member has sent an invalid message: {0}")]
    Invalid(String),
    #[error("page {page} of {file} has a wrong checksum on the source of the copy")]
    Damaged { file: String, page: u32 },
    /// In bytes.
    #[error("the copy needs {needed} bytes of space, but only {free} are free")]
    NoRoom { needed: u64, free: u64 },
}

/// Runs work on files in a thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, TransferError> + Send + 'static,
) -> Result<T, TransferError> {
    howdah_os::spawn_blocking(work).await?
}

/// For a fuzz target: whether a copy accepts these bytes as a message of its source.
pub fn is_valid_answer(bytes: Vec<u8>) -> bool {
    copy::is_valid_answer(bytes)
}
