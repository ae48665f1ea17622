//! Adds nodes to the group and removes them. Only the Raft leader does this, with one change at a time.
//!
//! A new node is first a learner, and becomes a voter when it has the log. The id of a removed node is never accepted
//! again: it is one of the tombstones in the replicated state. Each step is derived from the current membership and the
//! tombstones, so a new leader completes the unfinished change of its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::command::{FoundGroup, RetireNode};
use howdah_core::format1::TYPED_FACTS;
use howdah_core::membership::JoinRefusal;
use howdah_core::reason::Diagnostic;
use howdah_core::{ClusterId, Command, MemberName, NodeId};
use howdah_rpc::raft::{JoinRequest, JoinResponse};
use openraft::{ChangeMembers, RaftMetrics};

use crate::address;
use crate::node::NodeCore;
use crate::propose::propose;
use crate::types::{Peer, Types};

/// Time limit for a change. After it, the next step is determined again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A learner can become a voter if it lacks at most this many entries.
const MAX_LEARNER_LAG: u64 = 50;

type Change = ChangeMembers<u64, Peer>;

pub(crate) fn refuse(core: &NodeCore, refusal: &JoinRefusal) -> JoinResponse {
    // Version 0.1.0 reads only the text in `reason`.
    let needs_text = core.applied.borrow().state.feature_level < TYPED_FACTS;
    JoinResponse {
        reason: if needs_text { refusal.to_string() } else { String::new() },
        refusal: serde_json::to_vec(refusal).unwrap_or_default(),
        ..JoinResponse::default()
    }
}

/// Changes the membership. If `retain`, removed voters remain as learners. The caller must hold the lock `changing`.
async fn change(core: &NodeCore, change: Change, retain: bool) -> Result<(), String> {
    let text = change.to_string();
    match tokio::time::timeout(CHANGE_TIMEOUT, core.raft.change_membership(change, retain)).await {
        Err(_) => Err(format!("{text}: not finished within {} s", CHANGE_TIMEOUT.as_secs())),
        Ok(Err(error)) => Err(format!("{text}: {error}")),
        Ok(Ok(_)) => {
            tracing::info!(change = text, "Raft membership changed");
            Ok(())
        }
    }
}

/// Adds a node to the group, or updates its address, if this node is the leader. Repeated requests have no further
/// effect. If the group still contains another node of the same member, the request is refused; see [`replace`].
pub(crate) async fn join(core: &NodeCore, request: JoinRequest) -> JoinResponse {
    let _one_at_a_time = core.changing.lock().await;
    let metrics = core.metrics();
    if metrics.current_leader != Some(core.context.me) {
        return JoinResponse {
            leader_address: core.leader_address().unwrap_or_default(),
            ..refuse(core, &JoinRefusal::NotRaftLeader)
        };
    }
    let peer = Peer { member: request.member.clone(), address: request.address.clone() };
    let membership = metrics.membership_config.membership();
    let known = membership.get_node(&request.node_id).cloned();
    let joined = match known {
        Some(known) if known == peer => Ok(()),
        Some(known) => {
            let refusal = address::why_not_moved(core, request.node_id, &known, &peer.address);
            if let Some(refusal) = refusal.await {
                return refuse(core, &refusal);
            }
            let nodes = BTreeMap::from([(request.node_id, peer)]);
            change(core, Change::SetNodes(nodes), true).await
        }
        None => {
            let former = membership
                .nodes()
                .find(|(_, node)| node.member == request.member)
                .map(|(id, node)| (*id, node.clone()));
            if let Some((id, node)) = former {
                return refuse(core, &replace(core, id, &node).await);
            }
            add_learner(core, request.node_id, peer).await
        }
    };
    match joined {
        Ok(()) => JoinResponse {
            accepted: true,
            cluster_id: core.context.cluster_id(),
            ..JoinResponse::default()
        },
        Err(why) => refuse(core, &JoinRefusal::ChangeFailed(Diagnostic(why))),
    }
}

async fn add_learner(core: &NodeCore, id: u64, peer: Peer) -> Result<(), String> {
    tracing::info!(
        member = peer.member,
        address = peer.address,
        node_id = id,
        "adding a node to the Raft group"
    );
    match tokio::time::timeout(CHANGE_TIMEOUT, core.raft.add_learner(id, peer, false)).await {
        Err(_) => Err("timed out while adding the node to the group".to_owned()),
        Ok(Err(error)) => Err(error.to_string()),
        Ok(Ok(_)) => Ok(()),
    }
}

/// Removes the previous node of a member that returns as a new node, unless the previous node is alive. Returns why the
/// new node must wait or cannot join.
async fn replace(core: &NodeCore, id: u64, node: &Peer) -> JoinRefusal {
    let previous = NodeId(id);
    let alive = core.context.hello(&node.address).await;
    if alive.is_some_and(|answer| answer.node_id == id) {
        return JoinRefusal::NameInUse {
            member: MemberName::from(node.member.as_str()),
            address: node.address.clone(),
            node: previous,
        };
    }
    // One lost response does not prove that the node is down: it must also have stopped responding to heartbeats.
    if core.has_recent_response(id) {
        return JoinRefusal::PreviousNodeResponded(previous);
    }
    let retire = Command::from(RetireNode { node_id: previous });
    match propose(core, &retire, CHANGE_TIMEOUT).await {
        Ok(_) => JoinRefusal::RemovesPreviousNode(previous),
        Err(error) => JoinRefusal::PreviousNodeNotRemoved {
            node: previous,
            cause: Diagnostic(error.to_string()),
        },
    }
}

/// The next change of the membership, and whether it keeps removed voters as learners.
fn next_step(core: &NodeCore, metrics: &RaftMetrics<Types>) -> Option<(Change, bool)> {
    let membership = metrics.membership_config.membership();
    let configs = membership.get_joint_config();
    if let [.., last] = configs.as_slice()
        && configs.len() > 1
    {
        // There are two sets of voters: the last change was not finished, because it timed out or the leader changed.
        return Some((Change::ReplaceAllVoters(last.clone()), true));
    }
    let options = &core.context.options;
    let me = Peer { member: options.member.0.clone(), address: options.self_addr.clone() };
    if membership.get_node(&core.context.me).is_some_and(|known| *known != me) {
        // This member was restarted with another address, and became the leader before the membership was updated.
        return Some((Change::SetNodes(BTreeMap::from([(core.context.me, me)])), true));
    }
    let voters: BTreeSet<u64> = membership.voter_ids().collect();
    let learners: BTreeSet<u64> = membership.learner_ids().collect();
    let removed = |id: &&u64| **id != core.context.me && core.is_removed(**id);
    if let Some(id) = voters.iter().find(removed) {
        return Some((Change::RemoveVoters(BTreeSet::from([*id])), false));
    }
    if let Some(id) = learners.iter().find(removed) {
        return Some((Change::RemoveNodes(BTreeSet::from([*id])), false));
    }
    if voters.len() >= options.max_voters {
        return None;
    }
    let replication = metrics.replication.as_ref()?;
    let wanted = metrics.last_log_index.unwrap_or(0).saturating_sub(MAX_LEARNER_LAG);
    let ready = learners.iter().find(|id| {
        replication.get(id).copied().flatten().is_some_and(|matched| matched.index >= wanted)
    })?;
    Some((Change::AddVoterIds(BTreeSet::from([*ready])), true))
}

/// Removes nodes that have lost acknowledged entries. They may also have lost a vote, and could vote twice.
async fn remove_regressed_nodes(core: &NodeCore) {
    let regressed = core.context.ack_history().regressed_nodes();
    for id in regressed.into_iter().filter(|id| !core.is_removed(*id)) {
        let retire = Command::from(RetireNode { node_id: NodeId(id) });
        if let Err(error) = propose(core, &retire, CHANGE_TIMEOUT).await {
            tracing::warn!(node = %NodeId(id), %error, "cannot remove a node that has lost acknowledged entries; trying again");
        }
    }
}

/// Completes the founding of the group, and then makes the next change of the membership. Returns whether nothing is
/// left to do until the state of the group changes.
pub(crate) async fn maintain(core: &NodeCore) -> bool {
    let status = core.current_status();
    if !status.is_leader || !status.quorum {
        return false;
    }
    if core.applied.borrow().state.cluster_id == ClusterId(0) {
        let found = Command::from(FoundGroup {
            cluster_id: ClusterId(core.context.cluster_id()),
            scope: core.context.options.scope.clone(),
            settings: core.context.options.settings.clone(),
        });
        if let Err(error) = propose(core, &found, CHANGE_TIMEOUT).await {
            tracing::warn!(%error, "cannot record the founding of the group; trying again");
        }
        return false;
    }
    remove_regressed_nodes(core).await;
    if core.is_removed(core.context.me) {
        // A leader does not remove itself: another node must take over first, and then removes this one.
        crate::maintenance::transfer_leadership(core).await;
        return false;
    }
    let Ok(_one_at_a_time) = core.changing.try_lock() else { return false };
    let metrics = core.metrics();
    let Some((step, retain)) = next_step(core, &metrics) else {
        // A learner that will become a voter catches up without changing the status, so it must be checked regularly.
        let full = status.voters.len() >= core.context.options.max_voters;
        return status.learners.is_empty() || full;
    };
    if let Err(why) = change(core, step, retain).await {
        tracing::warn!(why, "cannot change the Raft membership");
    }
    false
}
