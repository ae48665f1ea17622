//! The numbers for the metrics, as they were last read.

use std::time::Duration;

use howdah_core::WallTime;
use howdah_core::status::problem::Volume;
use howdah_core::status::{Load, Usage};

/// The number of slots and of databases that have their own samples.
pub const MAX_LISTED: usize = 50;

#[derive(Clone, Debug, Default)]
pub struct Statistics {
    /// `None` while the server is stopped, or does not answer.
    pub server: Option<ServerStatistics>,
    /// When `server` was last read.
    pub read_at: Option<WallTime>,
    /// In bytes; the largest ones. The sum of the others has an empty name.
    pub databases: Vec<(String, u64)>,
    /// In bytes. The WAL and the replicated log are listed only if they have their own volumes.
    pub volumes: Vec<(Volume, Usage)>,
    pub unarchived: Unarchived,
    /// See `MemberFacts::checkpoint_sync_ms`.
    pub last_sync_ms: Option<u64>,
}

/// The files that wait for `archive_command`. With Howdah's archive, that waits until the leader has archived them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unarchived {
    pub files: u64,
    /// The age of the oldest one.
    pub seconds: u64,
}

/// The counters are PostgreSQL's, and begin again after a crash or a reset of its statistics.
#[derive(Clone, Debug, Default)]
pub struct ServerStatistics {
    pub active: u64,
    pub idle: u64,
    pub idle_in_transaction: u64,
    /// The connections that are not reserved.
    pub connection_limit: u64,
    pub lock_waiters: u64,
    pub longest_query_ms: u64,
    pub longest_transaction_ms: u64,
    pub commits: u64,
    pub rollbacks: u64,
    pub deadlocks: u64,
    pub temp_bytes: u64,
    pub rows_returned: u64,
    /// By sessions, from outside `shared_buffers`.
    pub blocks_read: u64,
    pub xid_age: u64,
    pub multixact_age: u64,
    /// Of `archive_command`.
    pub archived: u64,
    pub archive_failures: u64,
    pub wal_bytes: u64,
    pub timed_checkpoints: u64,
    pub requested_checkpoints: u64,
    pub checkpoint_write_ms: u64,
    pub checkpoint_sync_ms: u64,
    pub has_checksums: bool,
    pub checksum_failures: u64,
    /// The number of databases that had such a failure in the last minute.
    pub databases_with_new_failure: u64,
    /// See `MemberFacts::untuned_memory_mb`.
    pub untuned_memory_mb: Option<u64>,
    /// Those that retain the most WAL.
    pub slots: Vec<SlotStatistics>,
}

#[derive(Clone, Debug)]
pub struct SlotStatistics {
    pub name: String,
    pub is_active: bool,
    /// `None` if it has no position.
    pub retained_bytes: Option<u64>,
    /// The age of the oldest WAL that its consumer has not confirmed.
    pub delay: Option<Duration>,
}

impl ServerStatistics {
    /// The mean time for which the checkpoints since `before` have flushed files. PostgreSQL can count a checkpoint when it
    /// begins, but adds its time when it ends.
    pub(crate) fn sync_ms_since(&self, before: Option<&Self>) -> Option<u64> {
        let count = |server: &Self| server.timed_checkpoints + server.requested_checkpoints;
        let checkpoints = count(self).checked_sub(before.map_or(0, count))?;
        let sync_ms = self
            .checkpoint_sync_ms
            .checked_sub(before.map_or(0, |server| server.checkpoint_sync_ms))?;
        (sync_ms > 0).then(|| sync_ms / checkpoints.max(1))
    }
}

impl Statistics {
    pub fn load(&self) -> Load {
        let connections = self.server.as_ref().map(|server| Usage {
            used: server.active + server.idle + server.idle_in_transaction,
            limit: server.connection_limit,
        });
        let fullest =
            self.volumes.iter().map(|(_, usage)| *usage).max_by_key(|usage| usage.percent());
        // Each change of the status wakes all members.
        let rounded = |Usage { used, limit }| {
            let step = (limit / 1000).max(1);
            Usage { used: used / step * step, limit: limit >> 20 << 20 }
        };
        Load { connections, volume: fullest.map(rounded) }
    }
}
