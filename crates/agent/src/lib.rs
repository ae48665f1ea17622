//! The agent, one process per member, started by the guard. Its control loop observes the local
//! PostgreSQL, decides with `howdah_core`, and acts. The agent also runs the replicated log, and
//! serves gRPC, REST and the proxy.
//!
//! docs/architecture.md lists what it stores ("What survives a restart"). It determines everything
//! else again at each start. If it dies, PostgreSQL continues to run until the guard's deadline,
//! and the guard starts a new agent, which adopts the running server.

mod agent_check;
mod backups;
mod callbacks;
pub mod certificates;
pub mod client_access;
pub mod clock;
pub mod context;
pub mod control_loop;
pub mod explain;
#[doc(hidden)]
pub mod fuzzing;
mod hand_over;
pub mod local_commands;
mod local_postgres;
mod member_addresses;
pub mod metrics;
mod passwords;
pub mod peer_status;
pub mod peers;
pub mod pgbouncer;
pub mod proxy_control;
pub mod reload;
pub mod rest;
mod servers;
pub mod services;
mod settings;
pub mod start;
pub mod status;
mod status_facts;
pub mod vip;

pub use start::{ExitCode, run};
