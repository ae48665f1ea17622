//! Gives elections of the Raft group more time when they keep failing.
//!
//! A node answers a candidate only after it has written its vote to disk. If a node that the majority needs has a busy disk, this
//! takes longer than the election timeout. Each election would then be replaced by the next one before it is won.

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use crate::Timings;
use crate::node::NodeCore;
use crate::types::Types;

/// Runs until the node stops.
pub(crate) async fn space_out_elections(core: Arc<NodeCore>) {
    let timings = core.context.options.timings;
    let (mut status, mut metrics) = (core.status.subscribe(), core.raft.metrics());
    let (mut term, mut in_vain) = (core.metrics().current_term, 0);
    // This task may have been restarted during a pause.
    core.raft.runtime_config().elect(true);
    while status.wait_for(|status| status.term > term).await.is_ok() {
        let now = core.metrics();
        in_vain = if has_committed(&now, term) { 0 } else { in_vain + 1 };
        term = now.current_term;
        if let Some(pause) = pause_after(in_vain, &timings) {
            core.raft.runtime_config().elect(false);
            let is_over =
                |now: &RaftMetrics<Types>| now.current_term > term || has_committed(now, term);
            let _ = timeout(pause, metrics.wait_until(is_over)).await;
        }
        // The next term gets its own pause.
        let now = core.metrics();
        if now.current_term == term || has_committed(&now, term) {
            core.raft.runtime_config().elect(true);
        }
    }
}

fn has_committed(metrics: &RaftMetrics<Types>, term: u64) -> bool {
    metrics.last_applied.is_some_and(|entry| entry.leader_id.term >= term)
}

/// For how long a node begins no election, after this many terms in a row in which nothing was committed. One such term is
/// usual if two nodes try at once, or after a start.
fn pause_after(in_vain: u32, timings: &Timings) -> Option<Duration> {
    let doublings = in_vain.checked_sub(2)?.min(8);
    Some((timings.election_max * (2 << doublings)).min(timings.slowest_answer * 2))
}
