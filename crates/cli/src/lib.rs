//! The commands of `howdah`.
//!
//! The binary calls [`commands::dispatch`]. Most commands connect to any member over gRPC, and keep no state.

pub mod args;
pub mod client;
pub mod commands;
pub mod demo;
pub mod docs;
pub mod failure;
mod follow;
mod log_files;
mod log_writer;
mod member_file;
pub mod output;
mod own_files;
mod proxy_machine;
mod top;
mod wait;
