//! Finds the problems of the local PostgreSQL that an operator should know about.
//!
//! `watch` checks volumes, connections and the archive regularly; jobs and probes report the other
//! problems. They do not influence decisions: a full volume, for example, causes a failover only
//! when PostgreSQL cannot continue.

mod archive;
pub(crate) mod damage;
pub(crate) mod libraries;
pub(crate) mod replication;
mod server;
mod settings;
mod unlogged;
mod volumes;
mod watch;
mod writes;

pub(crate) use howdah_core::status::Detector;
pub use watch::watch;
