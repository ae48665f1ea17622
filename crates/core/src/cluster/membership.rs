//! Changes of the Raft group's membership.

use serde::{Deserialize, Serialize};

use crate::ids::{MemberName, NodeId};
use crate::reason::Diagnostic;

/// Why a node was not added to the Raft group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// The node that was asked belongs to another cluster.
    OtherCluster {
        scope: String,
        requested: String,
    },
    NotFounded,
    NodeWasRemoved(NodeId),
    NotRaftLeader,
    /// A running node has the same member name.
    NameInUse {
        member: MemberName,
        address: String,
        node: NodeId,
    },
    /// The node still runs at its recorded address, so the one that asks has a copy of its files.
    IsClone {
        member: MemberName,
        address: String,
    },
    PreviousNodeResponded(NodeId),
    RemovesPreviousNode(NodeId),
    PreviousNodeNotRemoved {
        node: NodeId,
        cause: Diagnostic,
    },
    ChangeFailed(Diagnostic),
}
