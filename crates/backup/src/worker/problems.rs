//! The problems that follow from the results in the log. Only the leader reports them, so that each appears once.

use howdah_core::cluster::backup::schedule::ATTEMPTS;
use howdah_core::cluster::backup::{BACKUP, BackupProblem, Backups, Done, Task};
use howdah_core::status::{ClusterView, Detector};
use howdah_core::{ClusterState, MemberName};
use howdah_node::clock;

use super::{Worker, own_epoch};

const HOUR_MS: u64 = 3_600_000;
/// Shorter recoveries vary too much for a comparison.
const COMPARABLE_MS: u64 = 30_000;

impl Worker {
    pub(super) fn report_results(&self) {
        self.node.with_view(|view| {
            let backups = &view.state.backups;
            let of_leader = |detector, find: &dyn Fn() -> Option<BackupProblem>| {
                self.report(detector, own_epoch(view).and_then(|_| find()))
            };
            of_leader(Detector::Backup, &|| {
                let gap = backups.archive.as_ref()?.gap.map(BackupProblem::Gap);
                failed(backups, &BACKUP).or(gap).or_else(|| self.overdue(view.state))
            });
            of_leader(Detector::Verification, &|| failed(backups, &Task::Verify));
            of_leader(Detector::Drill, &|| {
                failed(backups, &Task::Drill).or_else(|| slow_drill(backups))
            });
            let is_generated =
                self.config.is_encrypted && self.config.key.is_none() && backups.key.is_some();
            of_leader(Detector::BackupKey, &|| {
                (is_generated && !backups.key_exported).then_some(BackupProblem::KeyNotExported)
            });
            let restore = backups.restore();
            self.report(
                Detector::Restoring,
                restore.map(|run| BackupProblem::Restoring(run.runner.clone())),
            );
            // The standbys report a leader without the section.
            let mut compared = view
                .state
                .members
                .keys()
                .filter(|name| view.state.are_at_same_site(name, view.me))
                .filter(|name| view.leader().is_some_and(|it| it == view.me || it == *name));
            let other = compared.find(|name| self.differs(view, name)).cloned();
            self.report(Detector::BackupDestination, other.map(BackupProblem::OtherDestination));
        });
    }

    /// Whether a member is known to have another destination, or none.
    pub(super) fn differs(&self, view: &ClusterView<'_>, member: &MemberName) -> bool {
        let status = view.recent_status(member).filter(|status| status.is_known());
        status.is_some_and(|status| {
            status.backups.as_ref().is_none_or(|it| it.destination != self.config.destination)
        })
    }

    /// A backup may take until the next scheduled time.
    fn overdue(&self, state: &ClusterState) -> Option<BackupProblem> {
        let (backups, calendar) = (&state.backups, self.calendar(state));
        let last =
            backups.last_success(&BACKUP).map_or(backups.archive.as_ref()?.opened_at, |it| it.at);
        let mut due = calendar.next_backup(last)?;
        if backups.running.is_some() {
            due = calendar.next_backup(due)?;
        }
        let now = clock::wall().0;
        (now > due.0 + HOUR_MS).then(|| BackupProblem::Overdue { hours: (now - last.0) / HOUR_MS })
    }
}

/// A scheduled backup that is tried again is not a problem yet.
fn failed(backups: &Backups, task: &Task) -> Option<BackupProblem> {
    let mut failures = backups.results_of(task).take_while(|it| it.result.is_err());
    let is_final = |attempt: u32| *task != BACKUP || !(1..ATTEMPTS).contains(&attempt);
    let last = failures.find(|it| is_final(it.run.attempt))?;
    Some(BackupProblem::Failed { task: last.run.task.clone(), cause: last.result.clone().err()? })
}

fn slow_drill(backups: &Backups) -> Option<BackupProblem> {
    let mut times = backups.results_of(&Task::Drill).filter_map(|it| match it.result {
        Ok(Done::Drilled { recovery_ms, .. }) => Some(recovery_ms),
        _ => None,
    });
    let (last, before) = (times.next()?, times.next()?);
    (last > COMPARABLE_MS.max(before.saturating_mul(2)))
        .then_some(BackupProblem::SlowDrill { seconds: last / 1000, before: before / 1000 })
}
