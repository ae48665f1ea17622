//! Receives the status of the other members.
//!
//! There is one stream to each other member in the replicated state. A stream that breaks is opened again; until then,
//! the last status of that member remains stored and becomes older.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::MemberName;
use howdah_rpc::channel::refused_certificate;
use howdah_rpc::status_stream::StatusStream;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use crate::clock;
use crate::handle::NodeHandle;

const MIN_RETRY_PAUSE: Duration = Duration::from_millis(50);
const FEW_MEMBERS: usize = 7;

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>) {
    let mut applied = node.log.applied();
    let mut tasks = JoinSet::new();
    let mut streams: BTreeMap<MemberName, (String, AbortHandle)> = BTreeMap::new();
    loop {
        let state = applied.borrow_and_update().state.clone();
        streams.retain(|name, (address, task)| {
            let same =
                state.any_member(name).is_some_and(|member| member.control_address == *address);
            if !same {
                task.abort();
            }
            same
        });
        for (name, member) in state.all_members().filter(|(name, _)| **name != node.me) {
            if !streams.contains_key(name) {
                let task = tasks.spawn(watch(node.clone(), name.clone()));
                streams.insert(name.clone(), (member.control_address.clone(), task));
            }
        }
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            Some(ended) = tasks.join_next() => {
                // The supervisor reports the panic, and all streams are opened again.
                if let Some(panic) = ended.err().and_then(|why| why.try_into_panic().ok()) {
                    std::panic::resume_unwind(panic);
                }
            }
        }
    }
}

/// Returns only if the member's address is invalid.
async fn watch(node: Arc<NodeHandle>, name: MemberName) {
    let Ok(mut remote) = node.remote(&name) else { return };
    loop {
        // A member sends each change immediately, and an unchanged status at an interval, to show that it is alive. A new
        // member learns the cluster's ttl only when it has joined.
        let timings = node.timings();
        let opened = remote.watch(&node.me, timings.status_every).await;
        node.statuses.note_handshake(&name, opened.as_ref().err().and_then(refused_certificate));
        if let Ok(stream) = opened {
            let receiving = receive(&node, &name, stream, timings.status_stream_silence);
            let mut applied = node.log.applied();
            let has_other_ttl = applied.wait_for(|applied| {
                applied.state.timings().is_some_and(|now| now.ttl != timings.ttl)
            });
            tokio::select! {
                () = receiving => {}
                Ok(_) = has_other_ttl => {}
            }
        }
        tokio::time::sleep(MIN_RETRY_PAUSE.max(timings.heartbeat)).await;
    }
}

/// Returns when the stream has ended. A silent stream is broken, even if TCP has not detected this.
async fn receive(
    node: &NodeHandle,
    name: &MemberName,
    mut stream: StatusStream,
    silence: Duration,
) {
    loop {
        match timeout(silence, stream.next()).await {
            Ok(Some((status, sent_at))) if status.member == *name => {
                sent_at.inspect(|at| node.observations.note_clock(name, *at));
                node.statuses.record(status, clock::boot(), awaits_positions(node));
            }
            Ok(Some(_)) => {}
            _ => return,
        }
    }
}

/// Whether a new WAL position is processed at once. That takes longer with each member, so a large cluster does it only
/// during a change of leader, and otherwise once a second.
fn awaits_positions(node: &NodeHandle) -> bool {
    let state = node.state();
    state.members.len() <= FEW_MEMBERS
        || state.election.is_some()
        || node.statuses.own().proxy.handing_over
}
