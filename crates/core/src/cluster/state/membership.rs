//! Who belongs to the cluster. `plans::voters` determines the changes of the Raft group that follow from this.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterState, MemberRecord};
use crate::ids::{MemberName, NodeId};
use crate::text::Diagnostic;

/// What the replicated state knows of its members, apart from the records of those with PostgreSQL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Membership {
    /// The members without PostgreSQL.
    pub witnesses: BTreeMap<MemberName, MemberRecord>,
    /// These members are removed as soon as the cluster no longer needs them.
    pub leaving: BTreeSet<MemberName>,
    /// The certificate of a removed member remains valid, so its name is refused until an operator adds it again.
    pub removed: BTreeSet<MemberName>,
    /// The voters of the Raft group when its last change had ended.
    pub voters: BTreeSet<MemberName>,
}

impl Membership {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl ClusterState {
    /// The members with PostgreSQL, and then the witnesses.
    pub fn all_members(&self) -> impl Iterator<Item = (&MemberName, &MemberRecord)> + Clone {
        self.members.iter().chain(&self.membership.witnesses)
    }

    /// The record of a member with PostgreSQL, or of a witness.
    pub fn any_member(&self, name: &MemberName) -> Option<&MemberRecord> {
        self.members.get(name).or_else(|| self.membership.witnesses.get(name))
    }

    pub fn is_witness(&self, name: &MemberName) -> bool {
        self.membership.witnesses.contains_key(name)
    }

    pub fn is_leaving(&self, name: &MemberName) -> bool {
        self.membership.leaving.contains(name)
    }

    /// Whether no other member with PostgreSQL stays in the cluster.
    pub fn is_last_server(&self, name: &MemberName) -> bool {
        let mut others = self.members.keys().filter(|other| *other != name);
        self.members.contains_key(name) && others.all(|other| self.is_leaving(other))
    }
}

/// Why a member cannot be removed, or a cluster cannot be recovered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipRefusal {
    LastServer(MemberName),
    HostsBackups(MemberName),
    /// In strict mode, commits wait for this number of standbys.
    TooFewStandbys {
        needed: usize,
    },
    /// Without the member, too few of the voters would be reachable.
    NoMajorityAfter {
        reachable: usize,
        voters: usize,
    },
    LeaderInMaintenanceMode(MemberName),
    HasMajority,
    /// The operator has declared this member lost, but it answers.
    NotLost(MemberName),
    /// These members do not answer, but the operator has not declared them lost.
    Silent(Vec<MemberName>),
    NoSurvivorWithData,
    /// In maintenance mode, the PostgreSQL of this leader has no deadline.
    LeaderMayWrite(MemberName),
    /// Tags or fences exclude all survivors, and the cluster has a member whose version cannot overrule them.
    NoSurvivorMayLead,
    /// These members answer, but the TLS handshake fails.
    OtherCertificate(Vec<MemberName>),
    /// This survivor has not reported its data yet.
    NotInspected(MemberName),
    /// The member that has received the command has no replicated log.
    NoLog(MemberName),
    /// The cluster has two sides, and the operator has named neither of these members.
    TwoSides([MemberName; 2]),
    /// The operator has chosen a side, but this member knows of no other one.
    OneSide(MemberName),
    /// The cluster has removed or replaced the machine of this member.
    Dismissed(MemberName),
}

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
    /// See [`Membership::removed`].
    MemberWasRemoved(MemberName),
    /// Another machine has become this member since the one that asks was.
    MachineWasReplaced(MemberName),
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
