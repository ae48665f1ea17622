//! The jobs that a member runs on its PostgreSQL. The audit log stores the job that has made a command fail.

use serde::{Deserialize, Serialize};

/// What the agent does with the local PostgreSQL. Only one job runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Job {
    /// Start it as a standby.
    Start,
    /// Start it as the primary, under a valid lease.
    StartInPlace,
    Stop,
    /// Stop it, to start it again.
    Restart,
    Kill,
    /// Create the cluster's first data.
    Initdb,
    /// Stop accepting WAL of older epochs.
    Promise,
    Promote,
    /// Connect it to another leader.
    Follow,
    Rewind,
    Clone,
    /// Admit clients.
    AdmitClients,
    /// Create roles and replication slots.
    Prepare,
    SwitchOver,
    /// Change the synchronous standbys.
    Sync,
    /// The jobs of a major upgrade; see [`UpgradeAction`](crate::member::UpgradeAction).
    Convert,
    Link,
    AddFiles,
    Swap,
    FindOld,
    /// Stop it, and add WAL that was fetched from another member.
    AddWal,
}

impl Job {
    pub fn is_of_upgrade(self) -> bool {
        matches!(self, Self::Convert | Self::Link | Self::AddFiles | Self::Swap | Self::FindOld)
    }

    /// Whether the job ends within moments. An operator's command waits for such a job; any other job makes the command fail
    /// with the job's name.
    pub fn is_short(self) -> bool {
        match self {
            Self::Promise | Self::Follow | Self::AdmitClients | Self::Prepare | Self::Sync => true,
            Self::Start
            | Self::StartInPlace
            | Self::Stop
            | Self::Restart
            | Self::Kill
            | Self::Initdb
            | Self::Promote
            | Self::Rewind
            | Self::Clone
            | Self::SwitchOver
            | Self::Convert
            | Self::Link
            | Self::AddFiles
            | Self::Swap
            | Self::AddWal
            | Self::FindOld => false,
        }
    }
}

impl std::fmt::Display for Job {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Job::Start => "starting PostgreSQL as a standby",
            Job::StartInPlace => "starting PostgreSQL as the primary",
            Job::Stop => "stopping PostgreSQL",
            Job::Restart => "restarting PostgreSQL",
            Job::Kill => "killing PostgreSQL",
            Job::Initdb => "initializing the cluster",
            Job::Promise => "disconnecting from the former leader",
            Job::Promote => "promoting PostgreSQL",
            Job::Follow => "connecting to the leader",
            Job::Rewind => "rewinding the data",
            Job::Clone => "copying the leader's data",
            Job::AdmitClients => "admitting clients",
            Job::Prepare => "creating roles and replication slots",
            Job::SwitchOver => "switching over",
            Job::Sync => "changing the synchronous standbys",
            Job::Convert => "stopping PostgreSQL, and running pg_upgrade",
            Job::Link => "building the data of the new version",
            Job::AddFiles => "copying its own files for the new version",
            Job::Swap => "changing to the data of the cluster's version",
            Job::AddWal => "adding fetched WAL",
            Job::FindOld => "checking the data of the old version",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_wait_for_a_change_of_the_synchronous_standbys() {
        // Standbys that connect or disconnect start this job at any time, so it must not make commands fail.
        assert!(Job::Sync.is_short());
        assert!(Job::AdmitClients.is_short() && !Job::Clone.is_short());
    }
}
