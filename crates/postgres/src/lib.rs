//! One local PostgreSQL server: its files, its WAL on disk, its sessions and its helper programs.
//!
//! The agent uses [`local::LocalPostgres`] and the [`actions`]. They prepare the files, run the helper programs
//! (initdb, pg_controldata, pg_rewind, pg_basebackup, pg_waldump), and ask the guard to start, stop, signal and
//! promote the server.
//!
//! All state is in files, which are replaced atomically and durably, so every function can be
//! repeated after a crash at any point. A data directory with an unfinished rewind has a marker
//! beside it and is never started. No secret is in an argument, a log line or a file that other
//! users can read.
//!
//! Functions without `async` do blocking file operations, most of them short. Run [`walscan`], and
//! functions that link or remove many files, on a blocking thread.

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
mod lock;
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
