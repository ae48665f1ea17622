//! Moves the role of the Raft leader if only its link to the holder of the lease has failed (rule F9).
//!
//! The holder then gets no heartbeats, and asks the other voters for their votes. They refuse, because they still have a
//! leader, so the lease would expire although the holder reaches a majority. One of them therefore takes the role itself.

use std::sync::Arc;

use howdah_core::{MemberName, NodeId};
use openraft::raft::TransferLeaderRequest;
use tokio::time::{sleep, timeout};

use crate::node::NodeCore;
use crate::types::Vote;

/// Runs until the node stops.
pub(crate) async fn lead_if_holder_is_cut_off(core: Arc<NodeCore>) {
    let timings = core.context.options.timings;
    let mut candidates = core.candidate.subscribe();
    while candidates.changed().await.is_ok() {
        let candidate = *candidates.borrow_and_update();
        let Some(plan) = plan(&core, candidate) else { continue };
        // If all voters tried at once, none might win.
        sleep(timings.heartbeat * plan.turn).await;
        // An election needs quick answers, and a failed one would leave the group without a leader.
        let greeted = timeout(timings.rpc_timeout, core.context.hello(&plan.address)).await;
        if !matches!(greeted, Ok(Some(_))) || core.metrics().vote != plan.vote {
            continue;
        }
        tracing::info!(leader = %plan.holder, "the leader does not reach the Raft leader, so this member takes over that role");
        // The other voters grant this request although they have a leader. An error means that Raft has stopped.
        let _ = core
            .raft
            .handle_transfer_leader(TransferLeaderRequest::new(plan.vote, core.context.me, None))
            .await;
        sleep(timings.election_max * 2).await;
        candidates.mark_unchanged();
    }
}

struct Plan {
    holder: MemberName,
    address: String,
    /// That of the present Raft leader.
    vote: Vote,
    /// How many other voters try first.
    turn: u32,
}

/// `None` unless the candidate holds the lease, and this node is a voter that still hears from another Raft leader.
fn plan(core: &NodeCore, candidate: u64) -> Option<Plan> {
    let state = core.context.state();
    let metrics = core.metrics();
    let me = core.context.me;
    let holder = state.held()?.holder.clone();
    let leader = metrics.current_leader.filter(|id| ![me, candidate].contains(id))?;
    let is_in_contact = core.contact_age()? < core.context.options.timings.election_max;
    if state.any_member(&holder)?.node_id != NodeId(candidate) || !is_in_contact {
        return None;
    }
    let mut others =
        metrics.membership_config.voter_ids().filter(|id| ![leader, candidate].contains(id));
    let turn = u32::try_from(others.position(|id| id == me)?).ok()?;
    let recorded = metrics.membership_config.get_node(&candidate)?.address.clone();
    Some(Plan {
        holder,
        address: core.context.current_address(candidate, recorded),
        vote: metrics.vote,
        turn,
    })
}
