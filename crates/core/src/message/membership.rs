use std::fmt::{Display, Formatter, Result};

use super::list;
use crate::membership::{JoinRefusal, MembershipRefusal};
use crate::recovery::Loss;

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
            Self::MemberWasRemoved(member) => write!(
                f,
                "member `{member}` was removed from the cluster; to add it again, run `howdah member add {member}`, and \
                 restart Howdah here"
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
                 that member to move it here, or begin here with empty directories and the files from `howdah member add`"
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

impl Display for MembershipRefusal {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::LastServer(member) => write!(f, "{member} is the last member with PostgreSQL"),
            Self::HostsBackups(member) => write!(
                f,
                "{member} has the directory of the backups; move it, and change backup.host on all members first"
            ),
            Self::TooFewStandbys { needed } => write!(
                f,
                "with synchronous_mode_strict, commits would wait, because fewer than {needed} other standbys could be \
                 synchronous; add a member first, or run `howdah edit-config -s synchronous_mode_strict=false`"
            ),
            Self::NoMajorityAfter { reachable, voters } => write!(
                f,
                "only {reachable} of the {voters} remaining voters would be reachable; first start or remove the \
                 members that are unreachable"
            ),
            Self::LeaderInMaintenanceMode(member) => write!(
                f,
                "{member} is the leader, and maintenance mode is on; run `howdah resume` or `howdah switchover` first"
            ),
            Self::HasMajority => f.write_str(
                "a majority of the voters answers, so no recovery is needed; see `howdah doctor`, and \
                 `howdah member remove` for members that will not return",
            ),
            Self::NotLost(member) => write!(f, "{member} answers; omit it from --lost"),
            Self::Silent(members) => write!(
                f,
                "no answer from {}; start Howdah there, or add the names to --lost",
                list(members)
            ),
            Self::NoSurvivorWithData => f.write_str(
                "no member that answers has the cluster's data; create a cluster from a backup with \
                 `howdah init --from-backup`",
            ),
            Self::LeaderMayWrite(member) => write!(
                f,
                "in maintenance mode, PostgreSQL on {member} continues to accept writes; make sure that it is \
                 stopped, and add --holder-is-stopped"
            ),
        }
    }
}

impl Display for Loss {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Nothing => f.write_str("no commit that was acknowledged until the last contact"),
            Self::NotReceivedBy(candidates) if candidates.is_empty() => f.write_str(
                "commits that the next leader has not received; no survivor may lead now, so see `howdah explain` \
                 after the recovery",
            ),
            Self::NotReceivedBy(candidates) => {
                write!(f, "acknowledged commits that have not reached {}", list(candidates).replace(", ", " or "))
            }
        }
    }
}
