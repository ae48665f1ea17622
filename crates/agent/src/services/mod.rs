//! The gRPC services of a member, except the one for Raft.

pub mod access_control;
pub(crate) mod audit;
mod backups;
pub mod control;
mod log;
mod lost;
pub mod maintenance;
pub mod operations;
pub mod peer;
pub(crate) mod progress;
mod restore;
pub(crate) mod schedule;
pub(crate) mod settings;
