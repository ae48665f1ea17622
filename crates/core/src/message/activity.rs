//! The texts about activities, including those of docs/activities.md.

use std::fmt::{Display, Formatter, Result};

use crate::cluster::rules::activity::{Activity, Conflict};

impl Display for Activity {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::StandbyCluster => f.write_str("the replication from the source"),
            Self::Restore(run) | Self::Backup(run) => write!(f, "the {}", run.task),
            Self::Upgrade => f.write_str("the major upgrade"),
            Self::Undo => f.write_str("the undo of the upgrade"),
            Self::Maintenance => f.write_str("maintenance mode"),
            Self::Sequence(kind) => write!(f, "the {kind}"),
            Self::Switchover(pending) => write!(f, "the switchover to {}", pending.to),
            Self::KeepsOldData(keeper) => write!(f, "the old data on {keeper}"),
            Self::Apply => f.write_str("`howdah apply`"),
            Self::Removal(member) => write!(f, "the removal of {member}"),
            Self::Migration(database) => write!(f, "the migration of {database}"),
        }
    }
}

impl Activity {
    /// Its heading in the manual, and what becomes of it when its member is lost or removed.
    pub fn in_manual(&self) -> (&'static str, &'static str) {
        match self {
            Self::StandbyCluster => (
                "Standby cluster",
                "If the standby leader is lost or removed, another member takes over.",
            ),
            Self::Restore(_) => (
                "Restore",
                "If its member is lost, it waits for that member, or for `howdah restore --cancel`.",
            ),
            Self::Upgrade => (
                "Major upgrade",
                "If the leader, the keeper or too many standbys are lost, it is cancelled.",
            ),
            Self::Undo => ("Undo of a major upgrade", "If the keeper is lost, it is cancelled."),
            Self::Maintenance => (
                "Maintenance mode",
                "If the leader is lost, no member takes over without an operator.",
            ),
            Self::Sequence(_) => {
                ("Restart of servers or agents", "If a member is lost or removed, its step fails.")
            }
            Self::Switchover(_) => (
                "Switchover",
                "If the candidate is lost, the leader stays. If the leader is lost, an election follows.",
            ),
            Self::Backup(_) => (
                "Backup, verification or restore drill",
                "If its member is lost or removed, it fails.",
            ),
            Self::KeepsOldData(_) => (
                "A keeper has the old version's data",
                "While the keeper is lost, no undo is possible.",
            ),
            Self::Apply => (
                "Apply",
                "If the member that carries it out is lost or removed, another one continues.",
            ),
            Self::Migration(_) => {
                ("Migration", "After an election, the tables are compared again.")
            }
            Self::Removal(_) => {
                ("Removal of a member", "It also completes if that member is lost.")
            }
        }
    }
}

impl Display for Conflict {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        f.write_str(match self {
            Self::LosesSubscription => "the subscription could not continue with other data",
            Self::NoPrimary => "there is no primary",
            Self::ServersStayStopped => "all servers must stay stopped until the data is replaced",
            Self::DisturbsUpgrade => "a change of version relies on its servers and agents",
            Self::ChangesWhatWasChecked => {
                "an upgrade relies on the members and settings it checked"
            }
            Self::OperatorIsInCharge => "Howdah must leave the servers to the operator",
            Self::OneAtATime => "only one can run at a time",
            Self::SecondFault => "two members could be down at the same time",
            Self::WastesBackup => "the task would fail",
            Self::LosesWayBack => "no undo would be possible; run `howdah upgrade --finish` first",
        })
    }
}
