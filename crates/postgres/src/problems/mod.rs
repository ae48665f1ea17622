//! Finds the problems of the local PostgreSQL that an operator should know about.
//!
//! `watch` checks volumes, connections and the archive regularly; jobs and probes report the other
//! problems. Only those that make a member unfit to lead influence decisions: a full volume, for example,
//! causes a failover only when PostgreSQL cannot continue.

mod archive;
mod consumers;
pub(crate) mod damage;
mod databases;
mod disabled;
pub(crate) mod own_settings;
mod program;
pub(crate) mod rebuild;
pub(crate) mod replication;
mod server;
mod settings;
pub mod statistics;
mod subscriptions;
pub(crate) mod tls_files;
mod unlogged;
mod volumes;
mod watch;
mod writes;

pub use watch::watch;
