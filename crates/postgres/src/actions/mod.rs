//! Carries out those requests of the state machine that concern PostgreSQL and its data
//! (`howdah_core::member::host::Request`).
//!
//! A request can be aborted at any `await` or interrupted by a crash, and then repeated. Therefore,
//! unfinished work is marked on disk, and finished work is recognized and not done again.

pub mod admit_clients;
mod block_clients;
pub mod checkpoint;
pub mod compare_wal;
pub mod copy;
pub mod copy_pages;
pub mod end_sessions;
pub mod fetch_wal;
pub mod follow;
pub mod promise;
pub mod promote;
pub mod rebuild;
pub(crate) mod restore;
mod rewind_room;
pub mod start;
pub mod stop;
pub mod sync_standbys;
mod torn_record;
mod wal_senders;

use std::time::Duration;

use howdah_core::Epoch;

use crate::error::RequestError;
use crate::local::LocalPostgres;

/// Returns when the epoch has ended. Work that depends on its leader is then given up: that leader may hang, and this
/// member may have to vote.
async fn until_epoch_ends(postgres: &LocalPostgres, epoch: Epoch) -> RequestError {
    while postgres.state().epoch() <= epoch && postgres.state().election.is_none() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    RequestError::Failed(format!("the leader of epoch {epoch} no longer leads"))
}
