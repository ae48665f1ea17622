//! The answer of each activity to each request. docs/activities.md is generated from it.
//!
//! A request is refused only for a reason, and whatever ends an outage stays possible: no activity refuses a failover.

#![deny(
    clippy::wildcard_enum_match_arm,
    reason = "a new request needs an answer from each activity"
)]

use super::{Activity, ActivityRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ruling {
    Allow,
    /// The request takes the place of the activity.
    Replace,
    /// The remaining steps of the activity were planned for other data, so the log cancels them.
    Cancel,
    Refuse(Conflict),
}

/// Why a request and an activity exclude each other. `message` has the explanations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Conflict {
    NoPrimary,
    ServersStayStopped,
    DisturbsUpgrade,
    ChangesWhatWasChecked,
    OperatorIsInCharge,
    OneAtATime,
    SecondFault,
    WastesBackup,
    LosesWayBack,
    LosesSubscription,
}

impl Activity {
    #[allow(clippy::too_many_lines, reason = "a table")]
    pub fn answer(&self, request: ActivityRequest) -> Ruling {
        use ActivityRequest::*;
        use Conflict::*;
        use Ruling::*;
        match self {
            Self::StandbyCluster => match request {
                Restore | Upgrade | Undo | FinishUpgrade | Pause | Backup | Drill | Provision
                | Migrate => Refuse(NoPrimary),
                Resume | Restart | AgentRestart | Switchover | Failover | Apply | Settings
                | Removal | KeeperRemoval | Fence | Lease | Reinit | Unattended => Allow,
            },
            Self::Restore(_) => match request {
                Restore | Upgrade | Undo | Pause | Resume | Switchover | Backup | Apply
                | Removal | KeeperRemoval | Fence | Lease | Drill => Refuse(ServersStayStopped),
                Restart | Reinit | Migrate => Refuse(ServersStayStopped),
                FinishUpgrade | AgentRestart | Failover | Settings | Provision | Unattended => {
                    Allow
                }
            },
            Self::Upgrade => match request {
                Restore | Upgrade | Undo | FinishUpgrade | Pause | Resume | Restart
                | AgentRestart | Switchover | Backup | Reinit | Drill | Migrate => {
                    Refuse(DisturbsUpgrade)
                }
                Apply | Settings | Removal | KeeperRemoval => Refuse(ChangesWhatWasChecked),
                Failover => Replace,
                Fence | Lease | Provision | Unattended => Allow,
            },
            Self::Undo => match request {
                Restore | Upgrade | Undo | Pause | Resume | Restart | Switchover | Backup
                | Apply | Removal | KeeperRemoval | Fence | Lease | Reinit | Drill | Migrate => {
                    Refuse(ServersStayStopped)
                }
                AgentRestart | FinishUpgrade => Refuse(DisturbsUpgrade),
                Failover | Settings | Provision | Unattended => Allow,
            },
            Self::Maintenance => match request {
                Restore | Upgrade | Undo | Drill | Unattended => Refuse(OperatorIsInCharge),
                FinishUpgrade | Pause | Resume | Restart | AgentRestart | Switchover | Failover
                | Backup | Apply | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit
                | Provision | Migrate => Allow,
            },
            Self::Sequence(_) => match request {
                Restart | AgentRestart => Refuse(OneAtATime),
                Upgrade | Undo => Refuse(DisturbsUpgrade),
                Drill => Refuse(SecondFault),
                Restore => Cancel,
                FinishUpgrade | Pause | Resume | Switchover | Failover | Backup | Apply
                | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit | Provision
                | Unattended | Migrate => Allow,
            },
            Self::Switchover(_) => match request {
                Switchover | Drill => Refuse(OneAtATime),
                Upgrade => Refuse(DisturbsUpgrade),
                Restore | Undo | Failover => Replace,
                FinishUpgrade | Pause | Resume | Restart | AgentRestart | Backup | Apply
                | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit | Provision
                | Unattended | Migrate => Allow,
            },
            Self::Backup(_) => match request {
                Backup => Refuse(OneAtATime),
                Upgrade | Drill => Refuse(WastesBackup),
                Restore | Undo => Replace,
                FinishUpgrade | Pause | Resume | Restart | AgentRestart | Switchover | Failover
                | Apply | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit
                | Provision | Unattended | Migrate => Allow,
            },
            Self::KeepsOldData(_) => match request {
                Upgrade => Refuse(LosesWayBack),
                KeeperRemoval => Refuse(LosesWayBack),
                Undo | FinishUpgrade => Replace,
                Restore | Pause | Resume | Restart | AgentRestart | Switchover | Failover
                | Backup | Apply | Settings | Removal | Fence | Lease | Reinit | Drill
                | Provision | Unattended | Migrate => Allow,
            },
            Self::Apply => match request {
                Upgrade => Refuse(ChangesWhatWasChecked),
                Apply => Replace,
                Restore | Undo => Cancel,
                FinishUpgrade | Pause | Resume | Restart | AgentRestart | Switchover | Failover
                | Backup | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit | Drill
                | Provision | Unattended | Migrate => Allow,
            },
            Self::Removal(_) => match request {
                Upgrade => Refuse(ChangesWhatWasChecked),
                Restore | Undo | FinishUpgrade | Pause | Resume | Restart | AgentRestart
                | Switchover | Failover | Backup | Apply | Settings | Removal | KeeperRemoval
                | Fence | Lease | Reinit | Drill | Provision | Unattended | Migrate => Allow,
            },
            Self::Migration(_) => match request {
                Restore | Upgrade | Undo => Refuse(LosesSubscription),
                FinishUpgrade | Pause | Resume | Restart | AgentRestart | Switchover | Failover
                | Backup | Apply | Settings | Removal | KeeperRemoval | Fence | Lease | Reinit
                | Drill | Provision | Unattended | Migrate => Allow,
            },
        }
    }
}
