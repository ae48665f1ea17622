//! What can be seen of a running server from outside: its processes, and its log.

pub mod process;
pub mod procs;
pub mod server_log;
