//! Carries out those requests of the state machine that concern PostgreSQL and its data
//! (`howdah_core::member::host::Request`).
//!
//! A request can be aborted at any `await` or interrupted by a crash, and then repeated. Therefore,
//! unfinished work is marked on disk, and finished work is recognized and not done again.

pub mod admit_clients;
mod block_clients;
pub mod compare_wal;
pub mod follow;
pub mod promise;
pub mod promote;
pub mod rebuild;
pub mod start;
pub mod sync_standbys;
