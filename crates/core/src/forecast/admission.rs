//! What the running activities say to a request, as an error or as the lines of a dry run.

use super::preconditions::check;
use super::{Check, CheckDetail, Precondition};
use crate::cluster::operation::Unhealthy;
use crate::cluster::rules::activity::{Activity, ActivityRequest, Ruling};
use crate::cluster::standby_cluster::StandbyRefusal;
use crate::cluster::{ClusterState, OperationError};
use crate::text::Diagnostic;

impl ClusterState {
    /// # Errors
    /// The refusal of the first activity that does not permit the request.
    pub fn admit(&self, request: ActivityRequest) -> Result<(), OperationError> {
        self.activities()
            .find(|activity| activity.refuses(request))
            .map_or(Ok(()), |activity| Err(error(&activity, request)))
    }

    /// One check for each activity that refuses the request, or that the request would cancel. The preconditions in `listed`
    /// appear even if they are met.
    pub fn admission_checks(
        &self,
        request: ActivityRequest,
        listed: &[Precondition],
    ) -> Vec<Check> {
        let of_activity = |activity: Activity| match activity.answer(request) {
            Ruling::Refuse(_) => {
                let unmet = Some(error(&activity, request));
                Some(check(
                    precondition(&activity),
                    CheckDetail::Conflict(activity.rejection()),
                    unmet,
                ))
            }
            Ruling::Cancel => {
                Some(check(Precondition::RunningWork, CheckDetail::Cancelled(activity), None))
            }
            Ruling::Allow | Ruling::Replace => None,
        };
        let found: Vec<Check> = self.activities().filter_map(of_activity).collect();
        let met =
            listed.iter().filter(|listed| found.iter().all(|check| check.precondition != **listed));
        met.map(|precondition| check(*precondition, CheckDetail::Nothing, None))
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
fn error(activity: &Activity, request: ActivityRequest) -> OperationError {
    use Activity as A;
    use ActivityRequest as R;
    use OperationError as E;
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
