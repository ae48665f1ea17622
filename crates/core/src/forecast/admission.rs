//! What the running activities say to a request, as an error or as the lines of a dry run.

use super::preconditions::check;
use super::{Check, Found, Precondition};
use crate::cluster::activity::{Activity, Answer, Request};
use crate::cluster::operation::Unhealthy;
use crate::cluster::standby_cluster::StandbyRefusal;
use crate::cluster::{ClusterState, OperationError};
use crate::level::V0_5_0;
use crate::text::Diagnostic;

impl ClusterState {
    /// # Errors
    /// The refusal of the first activity that does not permit the request.
    pub fn admit(&self, request: Request) -> Result<(), OperationError> {
        self.activities()
            .find(|activity| activity.refuses(request))
            .map_or(Ok(()), |activity| Err(error(&activity, request)))
    }

    /// One check for each activity that refuses the request, or that the request would cancel. The preconditions in `listed`
    /// appear even if they are met.
    pub fn admission_checks(&self, request: Request, listed: &[Precondition]) -> Vec<Check> {
        let of_activity = |activity: Activity| match activity.answer(request) {
            Answer::Refuse { .. } => {
                let unmet = Some(error(&activity, request));
                Some(check(precondition(&activity), Found::Conflict(activity.rejection()), unmet))
            }
            Answer::Cancel if self.feature_level >= V0_5_0 => {
                Some(check(Precondition::RunningWork, Found::Cancelled(activity), None))
            }
            Answer::Allow | Answer::Replace | Answer::Cancel => None,
        };
        let found: Vec<Check> = self.activities().filter_map(of_activity).collect();
        let met =
            listed.iter().filter(|listed| found.iter().all(|check| check.precondition != **listed));
        met.map(|precondition| check(*precondition, Found::Nothing, None))
            .chain(found.clone())
            .collect()
    }
}

fn precondition(activity: &Activity) -> Precondition {
    match activity {
        Activity::Maintenance => Precondition::NotInMaintenanceMode,
        Activity::Restore(_) | Activity::Backup(_) => Precondition::NoBackupTask,
        Activity::Switchover(_) => Precondition::NoSwitchoverPending,
        _ => Precondition::NothingConflicts,
    }
}

/// Programs compare the codes of errors, so some pairs keep another error than that of the log.
fn error(activity: &Activity, request: Request) -> OperationError {
    use {Activity as A, OperationError as E, Request as R};
    match (activity.clone(), request) {
        (A::StandbyCluster, _) => E::StandbyCluster(StandbyRefusal::NeedsPrimary),
        (A::Maintenance, R::Unattended) => E::InMaintenanceMode,
        (A::Maintenance, R::Drill | R::Upgrade) => E::NotHealthy(Unhealthy::MaintenanceMode),
        (A::Restore(_) | A::Backup(_), R::Drill | R::Upgrade) => {
            E::NotHealthy(Unhealthy::BackupTask)
        }
        (A::Restore(_), R::Reinit) => E::NoLeader,
        (A::Upgrade | A::Undo, R::Drill) => E::NotHealthy(Unhealthy::NotWritable),
        (A::Switchover(_), R::Drill) => E::NotHealthy(Unhealthy::LeaderChanges),
        (A::Switchover(it), R::Switchover) => E::SwitchoverPending { from: it.from, to: it.to },
        (A::KeepsOldData(_), R::Upgrade) => {
            E::CannotUpgrade(Diagnostic(activity.rejection().to_string()))
        }
        _ => E::Rejected(activity.rejection()),
    }
}
