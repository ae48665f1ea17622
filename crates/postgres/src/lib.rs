//! Manages the local PostgreSQL server.
//!
//! The agent uses [`local::LocalPostgres`] and the [`actions`]. They prepare the files and run the helper programs with
//! [`howdah_pgdata`], and ask the guard to start, stop, signal and promote the server. Every action can be repeated after a
//! crash at any point.

pub mod actions;
pub mod check_results;
pub mod clients;
pub mod configuration;
pub mod context;
pub mod data_directory;
pub mod details;
pub mod diagnosis;
pub mod error;
#[doc(hidden)]
pub mod fuzzing;
pub mod local;
pub mod log_copy;
pub mod probes;
pub mod problems;
pub mod proofs;
pub mod provision;
pub mod roles;
pub mod server;
pub mod sessions;
pub mod slots;
pub mod source;
pub mod upgrade;
mod upgrade_files;
