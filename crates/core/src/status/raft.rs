//! The Raft group, as one node sees it. In this module, "leader" always means the Raft leader.

use crate::ids::{ClusterId, NodeId};

/// A node of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupNode {
    pub node_id: NodeId,
    /// Name of the member.
    pub member: String,
    /// `HOST:PORT` of its gRPC services.
    pub address: String,
}

/// A node's current view of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    /// Id of this node.
    pub node_id: NodeId,
    /// `None` until this node has founded or joined a group.
    pub cluster_id: Option<ClusterId>,
    /// `None` if there was no recent contact with a leader.
    pub leader: Option<NodeId>,
    pub leader_name: Option<String>,
    pub leader_address: Option<String>,
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// Voters in the last membership that is known to be committed.
    pub voters: Vec<GroupNode>,
    /// Nodes that receive the log but do not vote.
    pub learners: Vec<GroupNode>,
    pub term: u64,
    /// Index of the last log entry.
    pub last_log: u64,
    /// Index of the last applied entry.
    pub last_applied: u64,
    /// On the leader: number of voters that have responded recently, including the leader itself. On other nodes: 0.
    pub reached: usize,
    /// On the leader: whether a quorum has responded recently. On other nodes: whether there was recent contact with
    /// the leader.
    pub quorum: bool,
}

/// How many voters a member can reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// Those whose status is recent, including the member itself.
    pub reachable: usize,
    pub total: usize,
    /// Whether commands can be written to the log.
    pub has_quorum: bool,
}

impl Voters {
    /// Whether the member cannot write to the log, although a majority of the voters has sent it a recent status. This
    /// happens during a Raft election, and for up to `ttl` after voters are lost.
    pub fn lacks_only_a_raft_leader(self) -> bool {
        !self.has_quorum && self.reachable > self.total / 2
    }
}
