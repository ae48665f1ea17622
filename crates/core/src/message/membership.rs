use std::fmt::{Display, Formatter, Result};

use super::list;
use super::units::joined;
use crate::cluster::membership::{JoinRefusal, MembershipRefusal};
use crate::cluster::plans::recovery::Loss;
use crate::forecast::{Prospect, Takeover};
use crate::status::problem::Side;
use crate::text::shell_option;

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
            Self::MachineWasReplaced(member) => write!(
                f,
                "another machine has replaced this one as member `{member}`; disable Howdah here, or see \
                 docs/members.md to use this machine again"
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
                 `howdah member remove` for members that will not return, or `howdah switchover --site` to change the site",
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
            Self::NoSurvivorMayLead => f.write_str(
                "no survivor with data may lead; start another member",
            ),
            Self::OtherCertificate(members) => write!(
                f,
                "Howdah is running at the address of {}, but the certificates do not match, so the cluster may still \
                 accept writes there; see `howdah doctor`, or stop Howdah there if it belongs to another cluster",
                list(members)
            ),
            Self::NotInspected(member) => {
                write!(f, "{member} has not reported its data yet; try again in a few seconds")
            }
            Self::NoLog(member) => write!(
                f,
                "{member} has no replicated log; run the command on another member, or name one with --endpoint"
            ),
            Self::TwoSides([one, other]) => write!(
                f,
                "the cluster has two sides, which have both accepted writes; see `howdah doctor`, and choose one with \
                 `howdah recover --keep {one}` or `howdah recover --keep {other}`"
            ),
            Self::Dismissed(member) => write!(
                f,
                "the cluster has removed or replaced this machine of {member}, and continues without it; see \
                 docs/recovery.md to use its data apart from the cluster"
            ),
            Self::OneSide(member) => {
                write!(f, "{member} is in contact with no other side of the cluster; omit --keep")
            }
            Self::LeaderMayWrite(member) => write!(
                f,
                "in maintenance mode, PostgreSQL on {member} continues to accept writes; make sure that it is \
                 stopped, and add --leader-is-stopped"
            ),
        }
    }
}

impl Display for Loss {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::Nothing => f.write_str("no commit that was acknowledged until the last contact"),
            Self::NotReceivedBy(candidates) => {
                write!(
                    f,
                    "acknowledged commits that have not reached {}",
                    list(candidates).replace(", ", " or ")
                )
            }
        }
    }
}

impl Display for Side {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        let since = self.recovered_at.as_ref().map(|at| format!("recovered at {at}"));
        let until = self.last_renewal.as_ref().map(|at| format!("writable until {at}"));
        let times: Vec<_> = since.into_iter().chain(until).collect();
        write!(f, "the side of {}", self.member)?;
        if times.is_empty() { Ok(()) } else { write!(f, " ({})", times.join(", ")) }
    }
}

impl Display for Prospect {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        self.write_takeover(f)?;
        write!(f, "\n{}", self.of_voters())
    }
}

impl Prospect {
    /// The voters, and the failures that they survive.
    pub fn of_voters(&self) -> String {
        let names = crate::text::list(&self.voters);
        let voters = match self.voters.len().saturating_sub(1) / 2 {
            0 => format!("Voters: {names}. The cluster stops if a voter fails."),
            1 => format!("Voters: {names}. They keep a majority if one of them fails."),
            count => format!("Voters: {names}. They keep a majority if {count} of them fail."),
        };
        self.sites.iter().fold(voters, |voters, sites| format!("{voters}\n{sites}"))
    }

    fn write_takeover(&self, f: &mut Formatter<'_>) -> Result {
        let leader = self.leader.as_ref().map_or("the leader", |name| name.as_str());
        write!(f, "If {leader} fails now, ")?;
        match &self.takeover {
            Takeover::NoStandby => write!(
                f,
                "no member can take over. Add a server with `howdah member add NAME=HOST{}`.",
                self.sites
                    .as_ref()
                    .map(|sites| shell_option(" --site", &sites.active))
                    .unwrap_or_default()
            ),
            Takeover::NoMajority { site } => write!(
                f,
                "the standby takes over only after `howdah recover`. Add a third member, at least \
                 a witness: `howdah member add NAME=HOST --witness{}`.",
                site.as_ref().map(|site| shell_option(" --site", site)).unwrap_or_default()
            ),
            Takeover::By { standbys, is_synchronous } => {
                let who = self.leader.as_ref().map(|_| joined(standbys, "or"));
                let loss = match is_synchronous {
                    true => "no acknowledged write is lost",
                    false => {
                        "the most recent writes may be lost. To lose none, and to fail over \
                              faster, run `howdah edit-config -s synchronous_mode=quorum`"
                    }
                };
                write!(f, "{} takes over; {loss}.", who.as_deref().unwrap_or("a standby"))
            }
        }
    }
}
