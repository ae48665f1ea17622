//! How far a new leader skips WAL, so that the consumer of a logical slot misses none of its commits.
//!
//! A consumer can have received WAL that a failover has lost. It asks the new leader to continue at its own position, and
//! would skip the commits before that. The old leader's last position is only known up to its last renewal, so the rest is an
//! estimate.

use std::time::Duration;

use crate::cluster::{Change, ChangeKind, ClusterState};
use crate::ids::Lsn;

/// Covers a transaction that has begun after the last renewal on an otherwise idle server.
const MARGIN_BYTES: u64 = 16 << 20;

/// The position before which clients must not commit; `None` if no consumer can be ahead. `holds_consumers`: with synchronous
/// replication, the server sends them only WAL that the standbys have. `recent_bytes` returns how much WAL was written in a
/// period before a position.
pub fn target(
    state: &ClusterState,
    holds_consumers: bool,
    recent_bytes: impl Fn(Lsn, Duration) -> u64,
) -> Option<Lsn> {
    let keeps_slots = |change: &&Change| {
        matches!(change.kind, ChangeKind::Election | ChangeKind::Switchover | ChangeKind::Reclaim)
    };
    let may_lose_wal = |change: &&Change| {
        change.kind == ChangeKind::Election
            && change.from.as_ref() != Some(&change.to)
            && !(holds_consumers && change.synchronous)
    };
    let lease = Duration::from_millis(state.settings.lease_ms());
    let end_of_lost_wal = |change: &Change| {
        let known = change.timeline.map_or(Lsn(0), |(_, fork)| fork).max(change.former_wal_lsn);
        Lsn(known.0.saturating_add(MARGIN_BYTES + recent_bytes(known, lease)))
    };
    // An earlier winner may have failed before it had skipped its part.
    state
        .changes
        .iter()
        .rev()
        .take_while(keeps_slots)
        .filter(may_lose_wal)
        .map(end_of_lost_wal)
        .max()
}
