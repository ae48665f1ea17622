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
mod conf;
mod data;
pub mod failpoint;
pub mod files;
#[doc(hidden)]
pub mod fuzzing;
pub mod hooks;
pub mod install;
mod server;
pub mod source;
pub mod tool;
pub mod upgrade;
pub mod versions;
mod wal;

// What other crates and the tests use of the folders.
pub use conf::{args, hba, judge, passfile, prepare, running, settings, sockets, trial};
pub use data::{
    SideFile, adopt, clone, control, datadir, first_contents, identity, initdb, layout, lock,
    modes, mounts, restored, rewind, signals, stand_in, swap,
};
pub use server::server_log::log_tails;
pub use server::{
    clients, local, pgbouncer, problems, procs, provision, roles, session, slots, statistics,
};
pub use wal::{archived, history, saved_wal, walscan};
