//! What is running in the cluster, and what may begin meanwhile. The log, dry runs, schedules and `apply_file` all ask here.
//!
//! The activities follow from the other fields of the state. `table.rs` has the answer of each activity to each request.

mod request;
mod table;

use std::collections::BTreeSet;

use super::apply::Entry;
use super::command::{EndStep, end_backup_task};
use crate::cluster::activity::applying::{Changes, Stage};
use crate::cluster::activity::sequence::{Sequence, SequenceKind};
use crate::cluster::backup::{BackupConflict, Run};
use crate::cluster::earlier::Earlier;
use crate::cluster::upgrade::{UpgradeConflict, UpgradeEvent, UpgradeFailure};
use crate::cluster::{ClusterState, Command, EventDetail, OperationError, Rejection, Switchover};
use crate::ids::{MemberName, WallTime};
use crate::text::Diagnostic;
pub use request::ActivityRequest;
pub use table::{Conflict, Ruling};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Activity {
    StandbyCluster,
    Restore(Run),
    Upgrade,
    Undo,
    Maintenance,
    Sequence(SequenceKind),
    Switchover(Switchover),
    /// Any task of the backups other than a restore.
    Backup(Run),
    /// This keeper has the data from before the last upgrade.
    KeepsOldData(MemberName),
    Apply,
    Removal(MemberName),
    /// This database is being moved into the cluster.
    Migration(String),
}

impl Activity {
    pub fn refuses(&self, request: ActivityRequest) -> bool {
        matches!(self.answer(request), Ruling::Refuse(_))
    }

    /// The refusals that the log has not always made.
    fn has_admitted(&self, request: ActivityRequest) -> bool {
        use ActivityRequest::{
            Apply, KeeperRemoval, Migrate, Reinit, Removal, Restart, Settings, Upgrade,
        };
        matches!(
            (self, request),
            (Self::StandbyCluster, _)
                | (Self::Restore(_), Restart | Reinit | Migrate)
                | (Self::Upgrade, Apply | Settings | Removal | KeeperRemoval)
                | (Self::KeepsOldData(_), KeeperRemoval)
                | (Self::Apply | Self::Removal(_), Upgrade)
        )
    }

    /// How the log words the refusal of any request.
    pub fn rejection(&self) -> Rejection {
        match self.clone() {
            Self::StandbyCluster => Rejection::NeedsPrimary,
            Self::Restore(run) | Self::Backup(run) => {
                Rejection::Backup(BackupConflict::Busy(Box::new(run.task)))
            }
            Self::Upgrade | Self::Undo => Rejection::Upgrade(UpgradeConflict::Running),
            Self::Maintenance => Rejection::Paused,
            Self::Sequence(kind) => Rejection::SequenceRunning(kind),
            Self::Switchover(Switchover { from, to, .. }) => {
                Rejection::SwitchoverPending { from, to }
            }
            Self::KeepsOldData(_) => Rejection::Upgrade(UpgradeConflict::WayBackOpen),
            Self::Apply => Rejection::Applying,
            Self::Removal(member) => Rejection::Leaving(member),
            Self::Migration(database) => Rejection::Migrating(database),
        }
    }

    /// Whether the activity ends when the cluster is recovered without the `lost` members.
    pub fn ends_without(&self, lost: &BTreeSet<MemberName>) -> bool {
        match self {
            Self::Restore(run) | Self::Backup(run) => lost.contains(&run.runner),
            // The lost members may have got further than the survivors know.
            Self::Upgrade | Self::Undo | Self::Sequence(_) | Self::Switchover(_) | Self::Apply => {
                true
            }
            // A lost keeper can return with its data.
            Self::StandbyCluster
            | Self::Maintenance
            | Self::KeepsOldData(_)
            | Self::Removal(_)
            | Self::Migration(_) => false,
        }
    }
}

impl ClusterState {
    /// If several activities refuse a request, the first of them gives the reason.
    pub fn activities(&self) -> impl Iterator<Item = Activity> {
        let upgrades = &self.upgrades;
        let backups = &self.backups;
        let backup = if backups.restoring.is_none() { backups.running.clone() } else { None };
        let single = [
            self.is_standby_cluster().then_some(Activity::StandbyCluster),
            backups.restore().cloned().map(Activity::Restore),
            upgrades.attempt.as_ref().map(|_| Activity::Upgrade),
            upgrades.undoing.as_ref().map(|_| Activity::Undo),
            (self.pause_wanted || self.paused()).then_some(Activity::Maintenance),
            self.running_sequence().map(|sequence| Activity::Sequence(sequence.kind)),
            self.switchover.clone().map(Activity::Switchover),
            backup.map(Activity::Backup),
            upgrades.way_back().map(|(_, keeper)| Activity::KeepsOldData(keeper.clone())),
            self.running_apply().map(|_| Activity::Apply),
        ];
        single
            .into_iter()
            .flatten()
            .chain(self.membership.leaving.iter().cloned().map(Activity::Removal))
            .chain(
                self.running_migrations()
                    .map(|(database, _)| Activity::Migration(database.clone())),
            )
    }

    /// Whether no activity refuses the request.
    pub fn permits(&self, request: ActivityRequest) -> bool {
        !self.activities().any(|activity| activity.refuses(request))
    }

    /// Decides whether the log accepts a request, and returns the activities that the request cancels.
    pub(crate) fn admit_to_log(
        &self,
        request: ActivityRequest,
    ) -> Result<Vec<Activity>, Rejection> {
        let mut cancelled = Vec::new();
        for activity in self.activities() {
            match activity.answer(request) {
                Ruling::Refuse(_)
                    if activity.has_admitted(request) && self.replays(Earlier::AdmitsConflicts) => {
                }
                Ruling::Refuse(_) => return Err(activity.rejection()),
                Ruling::Cancel if self.replays(Earlier::CancelsNoActivity) => {}
                Ruling::Cancel => cancelled.push(activity),
                Ruling::Allow | Ruling::Replace => {}
            }
        }
        Ok(cancelled)
    }

    /// Ends an activity for a request that cancels it, or in a recovery.
    pub(crate) fn cancel(&mut self, activity: &Activity, entry: Entry, at: WallTime) {
        match activity {
            Activity::Restore(run) | Activity::Backup(run) => {
                // No request has the ruling `Cancel` for such a task, so this is a recovery that has lost the runner.
                let cause = Diagnostic(format!("{} was declared lost", run.runner));
                end_backup_task(self, entry, Err(cause), at);
            }
            Activity::Upgrade | Activity::Undo => {
                self.cancel_upgrade(entry.index, at, UpgradeFailure::LeaseEnded);
            }
            Activity::Sequence(_) => {
                if let Some(&Sequence { id, .. }) = self.running_sequence() {
                    let end =
                        EndStep { id, seen: None, result: Err(OperationError::Cancelled), at };
                    // The end of a running sequence is never rejected.
                    let _ = Command::from(end).apply(self, entry);
                }
            }
            Activity::Apply => {
                if let Some(applying) = &mut self.applying {
                    applying.stage = Stage::Ended(Err(OperationError::Superseded));
                    applying.changes = Changes::default();
                }
            }
            Activity::Switchover(_) => self.switchover = None,
            Activity::StandbyCluster
            | Activity::Maintenance
            | Activity::KeepsOldData(_)
            | Activity::Removal(_)
            | Activity::Migration(_) => {}
        }
    }

    /// Ends an attempt whose leader has lost the lease, or must give it up. Called after each command.
    pub(crate) fn end_void_upgrade(&mut self, index: u64) {
        let Some(attempt) = &self.upgrades.attempt else { return };
        let is_valid = self.held().is_some_and(|record| {
            record.epoch == attempt.epoch
                && !record.evicted
                && !self.fenced.contains(&record.holder)
        });
        if !is_valid {
            let at = self.events.back().map(|event| event.at).unwrap_or_default();
            self.cancel_upgrade(index, at, UpgradeFailure::LeaseEnded);
        }
    }

    /// Ends the attempt to upgrade or to undo, if there is one.
    pub(crate) fn cancel_upgrade(&mut self, index: u64, at: WallTime, cause: UpgradeFailure) {
        let id = self.upgrades.begun;
        let event = if self.upgrades.attempt.take().is_some() {
            UpgradeEvent::Cancelled { id, cause }
        } else if let Some(fenced_before) = self.upgrades.undoing.take() {
            self.fenced = fenced_before;
            UpgradeEvent::UndoCancelled { id, cause }
        } else {
            return;
        };
        self.record_event(index, at, &MemberName::default(), EventDetail::Upgrade(event));
    }
}
