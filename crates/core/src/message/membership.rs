use std::fmt::{Display, Formatter, Result};

use crate::membership::JoinRefusal;

impl Display for JoinRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::OtherCluster { scope, requested } => write!(
                f,
                "this node belongs to cluster `{scope}`, not `{requested}`; correct `scope` or the partner \
                 addresses"
            ),
            Self::NotFounded => f.write_str("this node has not joined a group yet"),
            Self::NodeWasRemoved(node) => write!(
                f,
                "node {node} was removed from the group; the member must join as a new node"
            ),
            Self::NotRaftLeader => f.write_str("this node is not the Raft leader"),
            Self::NameInUse { member, address, node } => write!(
                f,
                "member `{member}` is already running at {address} as node {node}; choose another name for \
                 this member"
            ),
            Self::IsClone { member, address } => write!(
                f,
                "this machine has a copy of the files of member `{member}`, which is still running at {address}; stop \
                 that member to move it here, or delete raft.data_dir here and choose another name"
            ),
            Self::PreviousNodeResponded(node) => {
                write!(
                    f,
                    "the member's previous node {node} responded recently; Howdah tries again"
                )
            }
            Self::RemovesPreviousNode(node) => {
                write!(f, "the member's previous node {node} is being removed; Howdah tries again")
            }
            Self::PreviousNodeNotRemoved { node, cause } => {
                write!(f, "cannot remove the member's previous node {node}: {cause}")
            }
            Self::ChangeFailed(cause) => write!(f, "cannot change the Raft membership: {cause}"),
        }
    }
}
