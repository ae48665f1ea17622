//! Adds nodes to the group and removes them. Only the Raft leader does this, with one change at a time.
//!
//! A new node is first a learner. [`howdah_core::cluster::plans::voters`] determines which nodes vote. The id of a removed node is never
//! accepted again: it is one of the tombstones in the replicated state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::cluster::command::{FoundGroup, RetireNode};

use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::cluster::plans::voters::{self, Contact, Node, VoterStep};
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterId, Command, MemberName, NodeId};
use howdah_rpc::raft::{JoinRequest, JoinResponse};
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, RaftMetrics};
use tokio::time::{Instant, timeout};

use crate::address;
use crate::node::NodeCore;
use crate::propose::propose;
use crate::types::{Peer, Types};

/// Time limit for a change. After it, the next step is determined again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);
/// A learner can become a voter if it lacks at most this many entries.
const MAX_LEARNER_LAG: u64 = 50;

type Change = ChangeMembers<u64, Peer>;

pub(crate) fn refuse(refusal: &JoinRefusal) -> JoinResponse {
    JoinResponse {
        refusal: serde_json::to_vec(refusal).unwrap_or_default(),
        ..JoinResponse::default()
    }
}

/// openraft refuses a change until the last one is committed. That one may have timed out, or be a former leader's.
fn awaits_commit(metrics: &RaftMetrics<Types>) -> bool {
    metrics.membership_config.log_id() != metrics.committed_membership_config.log_id()
}

/// Changes the membership. A node that loses its vote remains as a learner. The caller must hold the lock `changing`.
async fn change(core: &NodeCore, change: Change) -> Result<(), String> {
    let text = change.to_string();
    match tokio::time::timeout(CHANGE_TIMEOUT, core.raft.change_membership(change, true)).await {
        Err(_) => Err(format!("{text}: not finished within {} s", CHANGE_TIMEOUT.as_secs())),
        Ok(Err(error)) => Err(format!("{text}: {error}")),
        Ok(Ok(_)) => {
            tracing::debug!(change = text, "Raft membership changed");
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
            ..refuse(&JoinRefusal::NotRaftLeader)
        };
    }
    let peer = Peer { member: request.member.clone(), address: request.address.clone() };
    let membership = metrics.membership_config.membership();
    let known = membership.get_node(&request.node_id).cloned();
    let joined = match known {
        Some(known) if known == peer => Ok(()),
        _ if awaits_commit(&metrics) => Err("an earlier change is not finished".to_owned()),
        Some(known) => {
            let refusal = address::why_not_moved(core, request.node_id, &known, &peer.address);
            if let Some(refusal) = refusal.await {
                return refuse(&refusal);
            }
            let nodes = BTreeMap::from([(request.node_id, peer)]);
            change(core, Change::SetNodes(nodes)).await
        }
        None => {
            let former = membership
                .nodes()
                .find(|(_, node)| node.member == request.member)
                .map(|(id, node)| (*id, node.clone()));
            if let Some((id, node)) = former {
                return refuse(&replace(core, id, &node).await);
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
        Err(why) => refuse(&JoinRefusal::ChangeFailed(Diagnostic(why))),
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

/// Since when each node has responded to this Raft leader, or has been silent.
#[derive(Default)]
pub(crate) struct Contacts(BTreeMap<u64, (bool, Instant)>);

impl Contacts {
    fn observe(&mut self, core: &NodeCore, metrics: &RaftMetrics<Types>) -> Vec<Node> {
        let membership = metrics.membership_config.membership();
        let me = core.context.me;
        let wanted = metrics.last_log_index.unwrap_or(0).saturating_sub(MAX_LEARNER_LAG);
        self.0.retain(|id, _| membership.get_node(id).is_some());
        let node = |(id, peer): (&u64, &Peer)| {
            let responds = *id == me || core.has_recent_response(*id);
            let known = self.0.get(id).filter(|(responded, _)| *responded == responds);
            let since = known.map_or_else(Instant::now, |(_, since)| *since);
            self.0.insert(*id, (responds, since));
            let matched = metrics.replication.as_ref().and_then(|all| all.get(id).copied()?);
            Node {
                id: NodeId(*id),
                member: peer.member.as_str().into(),
                votes: membership.voter_ids().any(|voter| voter == *id),
                contact: if responds { Contact::Responds } else { Contact::Silent }(
                    since.elapsed(),
                ),
                has_log: *id == me || matched.is_some_and(|matched| matched.index >= wanted),
            }
        };
        membership.nodes().map(node).collect()
    }
}

/// A change that must come before all others.
fn repair(core: &NodeCore, metrics: &RaftMetrics<Types>) -> Option<Change> {
    let membership = metrics.membership_config.membership();
    if let [_, .., last] = membership.get_joint_config().as_slice() {
        // There are two sets of voters: the last change was not finished, because it timed out or the leader changed.
        return Some(Change::ReplaceAllVoters(last.clone()));
    }
    let options = &core.context.options;
    let me = Peer { member: options.member.0.clone(), address: options.self_addr.clone() };
    // This member was restarted with another address, and became the leader before the membership was updated.
    let has_moved = membership.get_node(&core.context.me).is_some_and(|known| *known != me);
    has_moved.then(|| Change::SetNodes(BTreeMap::from([(core.context.me, me)])))
}

async fn carry_out(core: &NodeCore, step: VoterStep) -> Result<(), String> {
    match step {
        VoterStep::SetVoters(voters) => {
            change(core, Change::ReplaceAllVoters(voters.iter().map(|id| id.0).collect())).await
        }
        VoterStep::DropNode(node) => {
            change(core, Change::RemoveNodes(BTreeSet::from([node.0]))).await
        }
        VoterStep::HandOver(node) => {
            crate::membership::transfer_leadership_to(core, node.0).await;
            Ok(())
        }
        VoterStep::Propose(command) => {
            let proposed =
                propose(core, &command.stamped(crate::wall_time()), CHANGE_TIMEOUT).await;
            proposed.map(drop).map_err(|error| error.to_string())
        }
    }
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
pub(crate) async fn maintain(core: &NodeCore, contacts: &mut Contacts) -> bool {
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
    let Ok(_one_at_a_time) = core.changing.try_lock() else { return false };
    let metrics = core.metrics();
    let state = core.context.state();
    let nodes = contacts.observe(core, &metrics);
    if awaits_commit(&metrics) {
        return false;
    }
    let step = voters::next_step(&state, &nodes, NodeId(core.context.me));
    let result = match (repair(core, &metrics), step) {
        (Some(repair), _) => change(core, repair).await,
        (None, Some(step)) => carry_out(core, step).await,
        // Neither a learner that catches up nor a member that leaves changes the status, so they are checked regularly.
        (None, None) => {
            let is_complete = voters::is_complete(&state, &nodes, NodeId(core.context.me));
            return is_complete && state.membership.leaving.is_empty();
        }
    };
    if let Err(why) = result {
        tracing::warn!(why, "cannot change the Raft membership");
    }
    false
}

pub(crate) async fn transfer_leadership_to(core: &NodeCore, target: u64) {
    let me = core.context.me;
    if core.raft.trigger().transfer_leader(target).await.is_err() {
        return;
    }
    let mut watched = core.raft.metrics();
    let transferred = async {
        // This node ceases to lead before it has sent its vote, which the target may need.
        while watched.borrow_watched().current_leader.is_none_or(|leader| leader == me) {
            if watched.changed().await.is_err() {
                return;
            }
        }
    };
    if timeout(TRANSFER_TIMEOUT, transferred).await.is_err() {
        // The others may be stopping, too. Otherwise, they elect a Raft leader as usual.
        tracing::info!(target, "no other node has taken over the Raft leadership in time");
    }
}

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
