//! The running server: its processes, sessions, slots and log, and [`local::LocalPostgres`], which keeps its state.

pub mod clients;
pub mod local;
pub mod pgbouncer;
pub mod problems;
pub mod procs;
pub mod provision;
pub mod roles;
pub mod server_log;
pub mod session;
pub mod slots;
pub mod statistics;
