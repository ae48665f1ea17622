//! The agent, one process per member, started by the guard. Its control loop observes the local
//! PostgreSQL, decides with `howdah_core`, and acts. It also starts the replicated log, the APIs,
//! the backups and the proxy.
//!
//! docs/architecture.md lists what it stores ("What survives a restart"). It determines everything
//! else again at each start. If it dies, PostgreSQL continues to run until the guard's deadline,
//! and the guard starts a new agent, which adopts the running server.

mod callbacks;
mod client_access;
mod cluster_tasks;
mod context;
mod control_loop;
mod directories;
mod fetch;
mod hand_over;
mod local_postgres;
mod program;
mod provision;
mod reload;
mod start;
mod support;
mod upgrade;
pub mod upkeep;
mod witness;

pub use program::Program;
pub use start::{ExitCode, run};

/// The control addresses of the members that a machine remembers in this file.
pub fn remembered_addresses(file: &std::path::Path) -> Vec<String> {
    howdah_consensus::Memory::read(file)
        .map(|memory| memory.members.into_values().collect())
        .unwrap_or_default()
}
