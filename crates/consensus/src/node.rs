//! One running node, and its view of the Raft group.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::status::{GroupNode, RaftStatus};
use howdah_core::{ClusterId, MemberName, NodeId};
use howdah_rpc::raft::JoinRequest;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, Raft, RaftMetrics};
use tokio::sync::watch;
use tokio::time::Instant;

use crate::context::NodeContext;
use crate::store::{Applied, LogReader, StateMachine};
use crate::types::Types;

pub(crate) struct NodeCore {
    pub context: Arc<NodeContext>,
    pub raft: Raft<Types, StateMachine>,
    pub applied: watch::Receiver<Applied>,
    pub log: LogReader,
    pub status: watch::Sender<RaftStatus>,
    /// Held during a membership change, because Raft permits only one at a time.
    pub changing: tokio::sync::Mutex<()>,
    /// The cluster's feature level in the snapshot with which this node started.
    pub snapshot_level: u32,
    /// The last node that has asked whether this one would vote for it.
    pub candidate: watch::Sender<u64>,
    /// The last node that sent log entries, a heartbeat or a snapshot as the leader, and when.
    leader_contact: watch::Sender<Option<(u64, Instant)>>,
}

impl NodeCore {
    pub fn new(
        context: Arc<NodeContext>,
        raft: Raft<Types, StateMachine>,
        applied: watch::Receiver<Applied>,
        log: LogReader,
        snapshot_level: u32,
    ) -> Self {
        let status = RaftStatus { node_id: NodeId(context.me), ..RaftStatus::default() };
        let (status, _) = watch::channel(status);
        let changing = tokio::sync::Mutex::new(());
        let (leader_contact, _) = watch::channel(None);
        Self {
            context,
            raft,
            applied,
            log,
            status,
            changing,
            snapshot_level,
            candidate: watch::Sender::default(),
            leader_contact,
        }
    }

    pub fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Whether the group has permanently removed the node, according to the state that this node has applied.
    pub fn is_removed(&self, node: u64) -> bool {
        self.applied.borrow().state.tombstones.contains(&NodeId(node))
    }

    /// Whether the request comes from a machine that another one has replaced. The member's own node may ask again, with the
    /// same predecessor, when its address has changed.
    pub fn is_replaced_machine(&self, member: &MemberName, request: &JoinRequest) -> bool {
        self.member_of(request.node_id).is_none()
            && self.context.state().has_replaced(member, NodeId(request.previous_node_id))
    }

    /// The member to which a node belongs; `None` if the node is not in the last membership in this node's log.
    pub fn member_of(&self, node: u64) -> Option<MemberName> {
        let metrics = self.raft.metrics();
        let known =
            metrics.borrow_watched().membership_config.membership().get_node(&node).cloned();
        known.map(|peer| MemberName(peer.member))
    }

    pub fn record_leader_contact(&self, sender: u64) {
        self.leader_contact.send_replace(Some((sender, Instant::now())));
    }

    pub fn last_leader_contact(&self) -> watch::Receiver<Option<(u64, Instant)>> {
        self.leader_contact.subscribe()
    }

    /// Time since this node has last heard from a leader, or was a leader with a quorum.
    pub fn contact_age(&self) -> Option<Duration> {
        let as_leader = self.metrics().last_quorum_acked.map(|at| at.elapsed());
        let as_follower = self.leader_contact.borrow().map(|(_, at)| at.elapsed());
        as_leader.into_iter().chain(as_follower).min()
    }

    /// Id and address of the leader.
    pub fn leader(&self) -> Option<(u64, String)> {
        let metrics = self.metrics();
        let leader = metrics.current_leader.filter(|_| !self.context.is_stopped())?;
        let node = metrics.membership_config.get_node(&leader)?;
        Some((leader, self.context.current_address(leader, node.address.clone())))
    }

    pub fn leader_address(&self) -> Option<String> {
        self.leader().map(|(_, address)| address)
    }

    /// A contact is recent if it is not older than this.
    fn recent(&self) -> Duration {
        self.context.options.timings.election_max * 2
    }

    /// Whether this node is the leader and has recently received a response from `node`.
    pub fn has_recent_response(&self, node: u64) -> bool {
        has_responded(&self.metrics(), node, self.recent())
    }

    pub fn current_status(&self) -> RaftStatus {
        let metrics = self.metrics();
        let recent = self.recent();
        let membership = metrics.committed_membership_config.membership();
        let node = |id: u64| {
            let known = membership
                .get_node(&id)
                .or_else(|| metrics.membership_config.get_node(&id))
                .cloned()
                .unwrap_or_default();
            GroupNode { node_id: NodeId(id), member: known.member, address: known.address }
        };
        // During a membership change, only nodes that vote both before and after it are listed as voters, and all
        // others as learners.
        let configs = membership.get_joint_config();
        let votes = |id: &u64| !configs.is_empty() && configs.iter().all(|c| c.contains(id));
        let (voters, learners): (Vec<u64>, Vec<u64>) =
            membership.nodes().map(|(id, _)| *id).partition(votes);
        let is_leader =
            metrics.current_leader == Some(self.context.me) && !self.context.is_stopped();
        let (reached, quorum) = if is_leader {
            reached_voters(&metrics, self.context.me, recent)
        } else {
            let in_contact = self.leader_contact.borrow().is_some_and(|(sender, at)| {
                Some(sender) == metrics.current_leader && at.elapsed() < recent
            });
            (0, in_contact)
        };
        let leader = metrics.current_leader.filter(|_| quorum || is_leader).map(node);
        let identity = self.context.identity();
        RaftStatus {
            node_id: NodeId(self.context.me),
            cluster_id: (identity.cluster_id != 0 && !identity.founding)
                .then_some(ClusterId(identity.cluster_id)),
            leader: leader.as_ref().map(|node| node.node_id),
            leader_name: leader.as_ref().map(|node| node.member.clone()),
            leader_address: leader.map(|node| node.address),
            is_leader,
            voters: voters.into_iter().map(node).collect(),
            learners: learners.into_iter().map(node).collect(),
            term: metrics.current_term,
            last_log: metrics.last_log_index.unwrap_or(0),
            last_applied: metrics.last_applied.map_or(0, |id| id.index),
            reached,
            quorum,
        }
    }
}

/// Whether the leader has received a response from `node` within the time `recent`.
fn has_responded(metrics: &RaftMetrics<Types>, node: u64, recent: Duration) -> bool {
    let beat = metrics.heartbeat.as_ref().and_then(|beats| beats.get(&node));
    beat.is_some_and(|at| at.as_ref().is_some_and(|at| at.elapsed() < recent))
}

/// The number of voters that have responded to the leader within the time `recent`, and whether they are a quorum.
fn reached_voters(metrics: &RaftMetrics<Types>, me: u64, recent: Duration) -> (usize, bool) {
    let voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
    let responded = |id: &&u64| **id == me || has_responded(metrics, **id, recent);
    let reached = voters.iter().filter(responded).count();
    let acked = metrics.last_quorum_acked.as_ref().is_some_and(|at| at.elapsed() < recent);
    (reached, acked || voters == [me])
}
