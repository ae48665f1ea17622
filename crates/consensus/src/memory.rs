//! What a machine remembers of its cluster, in a file outside the Raft directory.
//!
//! The configuration names the members of the first day. If the Raft directory is lost, only this file tells which
//! members may still form the cluster, and whether another machine has replaced this one.

use std::io;
use std::path::Path;

use howdah_core::cluster::plans::succession::Addresses;
use howdah_core::{ClusterState, MemberName, NodeId};
use serde::{Deserialize, Serialize};

use crate::Options;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    scope: String,
    member: MemberName,
    /// The last node of this machine that the cluster has recorded.
    pub node: NodeId,
    /// Including this member.
    pub members: Addresses,
}

impl Memory {
    /// `None` if the file is missing or damaged, or belongs to another member or to the original of a copy.
    pub fn load(options: &Options) -> Option<Self> {
        let memory = Self::read(options.memory.as_ref()?)?;
        let is_copy =
            crate::namespace::is_in_other_namespace(memory.members.get(&options.member)?, options);
        (memory.scope == options.scope && memory.member == options.member && !is_copy)
            .then_some(memory)
    }

    pub fn read(file: &Path) -> Option<Self> {
        let read = std::fs::read(file).and_then(|json| Ok(serde_json::from_slice(&json)?));
        if let Some(why) =
            read.as_ref().err().filter(|error| error.kind() != io::ErrorKind::NotFound)
        {
            tracing::warn!(%why, "cannot read {}, so the configuration names the members", file.display());
        }
        read.ok()
    }

    /// `None` until the cluster has data, because it may not have all its members before.
    pub(crate) fn of(state: &ClusterState, member: &MemberName, node: NodeId) -> Option<Self> {
        if state.system_identifier().is_none()
            && state.recovery.is_none()
            && state.standby_leader().is_none()
        {
            return None;
        }
        state.any_member(member).filter(|member| member.node_id == node)?;
        let scope = state.scope.clone();
        let member = member.clone();
        Some(Self { scope, member, node, members: state.addresses() })
    }
}
