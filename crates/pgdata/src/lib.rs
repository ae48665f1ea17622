//! A library about PostgreSQL's files and programs. It keeps no state, and knows no member's configuration.
//!
//! Files are replaced atomically and durably, so every function can be repeated after a crash at any point. A data directory
//! with an unfinished rewind has a marker beside it and is never started. No secret is in an argument, a log line or a file
//! that other users can read.
//!
//! Functions without `async` do blocking file operations, most of them short. Run [`wal::walscan`], and functions that link or
//! remove many files, on a blocking thread.

pub mod conf;
pub mod create;
pub mod data;
pub mod failpoint;
pub mod files;
pub mod foreign;
#[doc(hidden)]
pub mod fuzzing;
pub mod hooks;
pub mod identify;
pub mod install;
pub mod pgbouncer;
pub mod roles;
pub mod server;
pub mod session;
pub mod slots;
pub mod sockets;
pub mod tool;
pub mod versions;
pub mod wal;
