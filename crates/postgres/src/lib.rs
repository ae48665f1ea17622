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
pub mod adopted_conf;
pub mod adopted_hba;
pub mod args;
pub mod clone;
pub mod control;
pub mod datadir;
pub mod failpoint;
pub mod files;
#[doc(hidden)]
pub mod fuzzing;
pub mod hba;
pub mod history;
pub mod hooks;
pub mod identity;
pub mod initdb;
pub mod install;
pub mod judge;
pub mod kept_wal;
pub mod layout;
pub mod limits;
pub mod local;
pub mod lock;
pub mod passfile;
pub mod pgbouncer;
pub mod prepare;
pub mod problems;
pub mod procs;
pub mod restored;
pub mod rewind;
mod rewind_timeline;
pub mod roles;
pub mod saved_wal;
pub mod server_log;
pub mod session;
pub mod settings;
pub mod signals;
pub mod slots;
pub mod sockets;
pub mod swap;
pub mod tool;
pub mod versions;
pub mod wal_sample;
pub mod walscan;
