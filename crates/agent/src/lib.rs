//! The agent, one process per member, started by the guard. Its control loop observes the local
//! PostgreSQL, decides with `howdah_core`, and acts. It also starts the replicated log, the APIs,
//! the backups and the proxy.
//!
//! docs/architecture.md lists what it stores ("What survives a restart"). It determines everything
//! else again at each start. If it dies, PostgreSQL continues to run until the guard's deadline,
//! and the guard starts a new agent, which adopts the running server.

mod callbacks;
mod certificates;
mod client_access;
mod cluster_tasks;
mod context;
mod control_loop;
mod directories;
mod distance;
mod fetch;
mod hand_over;
mod last_commit;
mod local_postgres;
mod member_addresses;
mod member_record;
mod orphans;
mod passwords;
mod program;
mod provision;
mod proxy_access;
mod reachability;
mod reload;
mod settings;
mod start;
mod support;
mod upgrade;
mod vip;
mod witness;

pub use program::Program;
pub use start::{ExitCode, run};

/// The control addresses of the members that a machine remembers in this file.
pub fn remembered_addresses(file: &std::path::Path) -> Vec<String> {
    howdah_consensus::Memory::read(file)
        .map(|it| it.members.into_values().collect())
        .unwrap_or_default()
}
