//! What the guard has promised, and why it refuses a request. Its messages and its support both use these types.

use std::path::PathBuf;

use howdah_core::{BootInstant, Epoch};
use serde::{Deserialize, Serialize};

/// Why a request was refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("no lease deadline is set, so PostgreSQL must not become writable")]
    NotArmed,
    #[error("the lease has epoch {armed}, not the requested one")]
    WrongEpoch { armed: Epoch },
    /// The lease was lost, or the deadline in the request has already passed.
    #[error("the lease deadline has passed")]
    Expired,
    #[error("the guard already has renewal {renewals} of epoch {epoch}; only a newer one is valid")]
    NotNewer {
        /// Epoch of the newest renewal.
        epoch: Epoch,
        renewals: u64,
    },
    /// The new deadline is earlier, and `cut` is not set.
    #[error(
        "the new deadline is earlier than the current one, and the request does not permit this"
    )]
    WouldShorten,
    #[error("too few members answer the heartbeats, so PostgreSQL must not be writable")]
    NoSupport,
    #[error("the promise to the leader has not run out")]
    Promised,
    /// No address is configured, or none was configured when howdah was started.
    #[error(
        "this guard was started without a virtual address; restart howdah to apply the vip settings"
    )]
    NoVip,
    #[error("the guard has no running PostgreSQL server")]
    NoPostmaster,
    #[error("PostgreSQL is already running: process {pid}")]
    Running {
        /// The postmaster.
        pid: i32,
    },
    #[error("PostgreSQL is being killed; try again when no process is left")]
    Killing,
    #[error("the guard is shutting down")]
    Shutdown,
    /// The server would start read-write.
    #[error("{data_dir} has no standby.signal and would start read-write; write the file first")]
    NoStandbySignal { data_dir: PathBuf },
    #[error("the running server has a different data directory: {running}")]
    WrongDirectory { running: PathBuf },
    #[error("process {pid} is neither the postmaster nor a descendant of it")]
    NotOurs { pid: i32 },
    /// The signal does not exist, or is SIGUSR1 to the postmaster, for which there is `Promote`.
    #[error("signal {signal} cannot be sent with this request")]
    BadSignal { signal: i32 },
    /// An error of the operating system.
    #[error("{what}: {error}")]
    System {
        /// What the guard tried to do.
        what: String,
        error: String,
    },
    #[error(
        "version {version} of the guard's protocol is not supported; use version {least} or newer"
    )]
    Version {
        /// Version of the agent.
        version: u32,
        /// Oldest supported version.
        least: u32,
    },
    #[error("this guard does not support the request: {why}; restart howdah to upgrade the guard")]
    Unknown { why: String },
}

/// A deadline, with the renewal of the leader record that set it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, Hash)]
pub struct Armed {
    pub epoch: Epoch,
    pub renewals: u64,
    /// PostgreSQL may be writable until then.
    pub deadline: BootInstant,
}
