//! The background tasks of a node: they publish its status, maintain the membership, and detect failures.
//!
//! If Raft or the store has failed, or if the group has removed this node, `Node::fatal` reports it.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::{FEATURE_LEVEL, NodeId};
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::context::Fatal;
use crate::membership::{self, Contacts, transfer_leadership_to};
use crate::memory::Memory;
use crate::node::NodeCore;
use crate::types::{LogId, Types};
use crate::{RaftStatus, address, bootstrap};

/// Interval between two steps while the membership must be changed.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between two checks at other times. A change of the status causes an earlier one.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The pause before a transfer that is not urgent. The previous leader may be stopping, and must not get the role back.
const TRANSFER_PAUSE: Duration = Duration::from_secs(10);
/// How long a single voter that stops waits for its vote to move.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// Publishes the status, and detects that Raft has stopped.
///
/// Raft's metrics change with every heartbeat and every response to one. Important changes are published at once, all
/// others once per heartbeat interval. A timer wakes this task only if no heartbeats arrive.
pub(crate) async fn watch_status(core: Arc<NodeCore>) {
    let mut metrics = core.raft.metrics();
    let tick = core.context.options.timings.heartbeat;
    let mut published = None;
    let mut due = Instant::now();
    loop {
        let wake = Instant::now() + tick * 3 / 2;
        let current = Some(key_metrics(&metrics.borrow_watched()));
        if current != published || Instant::now() >= due {
            if let Err(error) = &core.metrics().running_state {
                core.context.fail(Fatal::Storage(format!("Raft has stopped: {error}")));
                return;
            }
            publish_status(&core);
            (published, due) = (current, Instant::now() + tick);
        }
        if let Ok(Err(_)) = timeout_at(wake, metrics.changed()).await {
            core.context.fail(Fatal::Storage("Raft has stopped".to_owned()));
            return;
        }
    }
}

/// Triggers the heartbeats while this node is the leader. openraft's own timer cannot follow [`sends_heartbeats`].
pub(crate) async fn send_heartbeats(core: Arc<NodeCore>) {
    let timings = core.context.options.timings;
    let mut status = core.status.subscribe();
    let leads = |status: &RaftStatus| status.leader.is_some_and(|id| id.0 == core.context.me);
    while status.wait_for(leads).await.is_ok() {
        let leads_since = Instant::now();
        while leads(&status.borrow_and_update()) {
            let answered =
                core.raft.metrics().borrow_watched().last_quorum_acked.map(|at| at.elapsed());
            let silence = answered.unwrap_or(Duration::MAX).min(leads_since.elapsed());
            let sends = sends_heartbeats(silence, timings.election_max * 2);
            // An error means that Raft has stopped, which `watch_status` reports.
            if sends && core.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            if let Ok(Err(_)) = timeout(timings.heartbeat, status.changed()).await {
                return;
            }
        }
    }
}

/// A leader to which no majority has responded for `period` pauses its heartbeats in every second period. Otherwise, nodes that
/// still receive them would not vote for a new leader. openraft can do this, too, but begins so early that a slow link would
/// cause an election.
fn sends_heartbeats(silence: Duration, period: Duration) -> bool {
    (silence.as_millis() / period.as_millis().max(1)).is_multiple_of(2)
}

/// The metrics whose changes are published at once.
#[derive(PartialEq)]
struct KeyMetrics {
    leader: Option<u64>,
    term: u64,
    membership: [Option<LogId>; 2],
    is_running: bool,
}

fn key_metrics(metrics: &RaftMetrics<Types>) -> KeyMetrics {
    KeyMetrics {
        leader: metrics.current_leader,
        term: metrics.current_term,
        membership: [
            *metrics.membership_config.log_id(),
            *metrics.committed_membership_config.log_id(),
        ],
        is_running: metrics.running_state.is_ok(),
    }
}

fn publish_status(core: &NodeCore) {
    for (id, node) in core.metrics().membership_config.nodes() {
        core.context.set_address(*id, &node.address);
    }
    let status = core.current_status();
    core.status.send_if_modified(|known| {
        if status.is_leader && !(known.is_leader && known.term == status.term) {
            tracing::info!(term = status.term, "this member is the Raft leader");
        }
        // Log positions change with every entry. They are always updated, but do not notify the receivers.
        let notify = (&known.leader, &known.voters, &known.learners, known.quorum)
            != (&status.leader, &status.voters, &status.learners, status.quorum)
            || (known.is_leader, known.term, known.reached, known.cluster_id)
                != (status.is_leader, status.term, status.reached, status.cluster_id);
        *known = status;
        notify
    });
}

/// Reports that the store can no longer be written.
pub(crate) async fn watch_store(core: Arc<NodeCore>) {
    let mut failed = core.context.store().failed();
    if let Ok(why) = failed.wait_for(Option::is_some).await {
        let why = why.clone().unwrap_or_default();
        core.context.fail(Fatal::Storage(why));
    }
}

/// Joins or founds a group, and then maintains the membership.
pub(crate) async fn maintain_membership(core: Arc<NodeCore>) {
    address::check_at_start(&core).await;
    bootstrap::run(&core).await;
    let mut changes = core.status.subscribe();
    let mut applied = core.applied.clone();
    let mut contacts = Contacts::default();
    let mut next_transfer = Instant::now();
    loop {
        let status = core.current_status();
        let epoch = core.context.state().epoch();
        if !status.quorum && address::has_changed(&core) {
            core.context.find_moved_nodes().await;
        }
        let mut interval = IDLE_INTERVAL;
        if status.is_leader {
            let settled = membership::maintain(&core, &mut contacts).await;
            interval = if settled { IDLE_INTERVAL } else { BUSY_INTERVAL };
            if settled && delays_early_election(&core) && Instant::now() >= next_transfer {
                next_transfer = Instant::now() + TRANSFER_PAUSE;
                transfer_leadership(&core).await;
            }
        } else {
            contacts = Contacts::default();
            if core.context.state().held().is_some() {
                next_transfer = Instant::now() + TRANSFER_PAUSE;
            }
            if address::has_changed(&core) {
                address::announce(&core).await;
            }
        }
        tokio::select! {
            () = sleep(interval) => {}
            Ok(()) = changes.changed() => {}
            // A cluster of two members has one voter, which must be the leader, so the vote moves with each new epoch.
            Ok(_) = applied.wait_for(|applied| applied.state.epoch() != epoch) => {}
        }
    }
}

/// If the primary's member failed as the Raft leader, its supporters could withdraw only after an election of the Raft
/// group (rule F9).
fn delays_early_election(core: &NodeCore) -> bool {
    let state = core.context.state();
    state.held().is_some_and(|record| {
        record.holder == core.context.options.member && record.support.is_some()
    })
}

/// Writes a snapshot when the cluster begins to use a newer feature level. An older version rejects the snapshot, so it
/// does not start with a log that contains commands it does not know.
pub(crate) async fn record_feature_level(core: Arc<NodeCore>) {
    let mut applied = core.applied.clone();
    let mut recorded = core.snapshot_level;
    while recorded < FEATURE_LEVEL {
        let (index, level) = {
            let applied = applied.borrow_and_update();
            (applied.index, applied.state.feature_level)
        };
        // Raft ignores a request while it writes another snapshot, so the result is checked.
        while level > recorded && core.metrics().snapshot.is_none_or(|id| id.index < index) {
            if core.raft.trigger().snapshot().await.is_err() {
                return;
            }
            sleep(BUSY_INTERVAL).await;
        }
        recorded = level;
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Waits until the vote has moved, if this node is the only voter and another member leads. Without this node, the group
/// would stop.
pub(crate) async fn give_up_single_vote(core: &NodeCore) {
    let state = core.context.state();
    let me = &core.context.options.member;
    let votes = |status: &RaftStatus| status.voters.iter().any(|node| node.member == me.0);
    let status = core.current_status();
    let is_single = status.voters.len() == 1 || state.membership.voters.len() == 1;
    if is_single && state.held().is_some_and(|record| record.holder != *me) && votes(&status) {
        let mut changes = core.status.subscribe();
        // The recorded voters change last.
        let mut applied = core.applied.clone();
        let moved = async {
            let _ = changes.wait_for(|status| !votes(status)).await;
            let _ = applied.wait_for(|applied| !applied.state.membership.voters.contains(me)).await;
        };
        if timeout(VOTE_TIMEOUT, moved).await.is_err() {
            tracing::warn!("the leader has not received this member's vote in time");
        }
    }
}

/// If this node is the leader, asks the voter with the most complete log to take over. Among equals, it asks the one that has
/// responded last, because another may have just stopped. Waits at most one second.
pub(crate) async fn transfer_leadership(core: &NodeCore) {
    let metrics = core.metrics();
    let me = core.context.me;
    if metrics.current_leader != Some(me) {
        return;
    }
    let Some(replication) = &metrics.replication else { return };
    let responded_at = |id| Some(*(*metrics.heartbeat.as_ref()?.get(&id)?)?);
    let best = metrics
        .membership_config
        .voter_ids()
        .filter(|id| *id != me && !core.is_removed(*id))
        .filter_map(|id| Some((replication.get(&id).copied().flatten()?, responded_at(id), id)))
        .max();
    if let Some((.., target)) = best {
        transfer_leadership_to(core, target).await;
    }
}

/// Keeps the file of [`Memory`] up to date.
pub(crate) async fn keep_memory(core: Arc<NodeCore>) {
    let context = &core.context;
    let mut applied = core.applied.clone();
    let Some(file) = &context.options.memory else { return };
    let mut written = context.memory.clone();
    loop {
        let state = applied.borrow_and_update().state.clone();
        let wanted = Memory::of(&state, &context.options.member, NodeId(context.me));
        if wanted.is_some() && wanted != written {
            let path = file.clone();
            let memory = wanted.clone();
            let write = move || {
                howdah_os::files::replace(&path, &serde_json::to_vec_pretty(&memory)?, 0o600)
            };
            if let Err(why) =
                tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(error.into()))
            {
                tracing::debug!(%why, "cannot write {}; trying again", file.display());
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            written = wanted;
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

const RETRY_PAUSE: Duration = Duration::from_secs(5);
