//! Reports the problems of the stores. Only the leader reports those that follow from the log, so that each appears once.

use std::collections::BTreeMap;

use howdah_config::sections::backup::BackupConfig;
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::{BACKUP, BackupProblem, Done, Ended, StoreTask};
use howdah_core::cluster::plans::backup_schedule::ATTEMPTS;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, MemberName, Problem};
use howdah_node::clock;
use parking_lot::Mutex;

use super::{Worker, own_epoch};

const HOUR_MS: u64 = 3_600_000;
/// Shorter recoveries vary too much for a comparison.
const COMPARABLE_MS: u64 = 30_000;

/// What was found in each of two stores. How serious a problem is depends on the other store.
pub(super) type OfStores = Mutex<BTreeMap<(StoreName, Detector), BackupProblem>>;

fn in_store(store: StoreName, detector: Detector) -> Detector {
    if store == StoreName::Second { Detector::SecondStore(Box::new(detector)) } else { detector }
}

/// `is_covered` means that the other store has no problem that prevents it from standing in.
fn of_one_store(
    state: &ClusterState,
    store: &BackupConfig,
    problem: BackupProblem,
    is_covered: bool,
) -> Problem {
    let is_covered = is_covered
        && !matches!(
            problem,
            BackupProblem::DamagedPages { .. } | BackupProblem::ForeignTimeline(_)
        );
    let problem = match (problem, state.backups.archive_in(Some(&store.destination))) {
        (BackupProblem::NotArchiving { waiting, cause }, Some(archive)) if is_covered => {
            let seconds = clock::wall().since(archive.archived_at.max(archive.opened_at)).as_secs();
            BackupProblem::StoreBehind { waiting, seconds, cause }
        }
        (BackupProblem::NotArchiving { cause, .. }, None) if is_covered => {
            BackupProblem::StoreUnusable(cause)
        }
        (problem, _) => problem,
    };
    Problem::InStore {
        name: store.name,
        destination: store.destination.clone(),
        problem,
        is_covered,
    }
}

impl Worker {
    /// Sets or removes a problem of this store. With two stores, `report_results` publishes it.
    pub(super) fn report(&self, detector: Detector, problem: Option<BackupProblem>) {
        if self.other_store().is_none() {
            return self.node.problems.set(detector, problem.map(Problem::Backup));
        }
        let mut found = self.problems.lock();
        let name = self.config.name;
        if let Some(problem) = problem {
            found.insert((name, detector), problem);
        } else if found.remove(&(name, detector.clone())).is_some() {
            self.node.problems.set(in_store(name, detector), None);
        }
    }

    pub(super) fn report_results(&self) {
        self.node.with_view(|view| {
            self.stores().for_each(|store| store.report_tasks(view));
            self.stores().for_each(|store| store.publish_problems(view.state));
            let set = |detector, problem: Option<_>| {
                self.node.problems.set(detector, problem.map(Problem::Backup))
            };
            let backups = &view.state.backups;
            let is_generated = backups.key.is_some()
                && self.config.stores().any(|store| store.is_encrypted && store.key.is_none());
            let is_unsaved = is_generated && !backups.key_exported && own_epoch(view).is_some();
            set(Detector::BackupKey, is_unsaved.then_some(BackupProblem::KeyNotExported));
            set(
                Detector::Restoring,
                backups.restore().map(|run| BackupProblem::Restoring(run.runner.clone())),
            );
            let of_leader =
                view.leader().and_then(|leader| view.recent_status(leader)?.backups.as_ref());
            let versions = view
                .own
                .backups
                .as_ref()
                .zip(of_leader)
                .and_then(|(own, other)| own.other_version(other));
            let other_version = |(own, of_leader): (&String, &String)| {
                BackupProblem::OtherVersion { own: own.clone(), of_leader: of_leader.clone() }
            };
            set(Detector::BackupVersion, versions.map(other_version));
            // The standbys report a leader without the section.
            let mut compared = view
                .state
                .members
                .keys()
                .filter(|name| view.state.are_at_same_site(name, view.me))
                .filter(|name| {
                    view.leader().is_some_and(|leader| leader == view.me || leader == *name)
                });
            let other =
                compared.find(|name| self.stores().any(|store| store.is_missing_on(view, name)));
            set(Detector::BackupDestination, other.cloned().map(BackupProblem::OtherDestination));
        });
    }

    fn publish_problems(&self, state: &ClusterState) {
        let found = self.problems.lock();
        let name = self.config.name;
        for ((_, detector), problem) in found.iter().filter(|((store, _), _)| *store == name) {
            // To keep WAL from accumulating, the other store only has to accept it.
            let concerns_wal = matches!(problem, BackupProblem::NotArchiving { .. });
            let other_fails = found.iter().any(|((store, _), other)| {
                *store != name
                    && match other {
                        BackupProblem::NotArchiving { .. } => true,
                        BackupProblem::SlowDrill { .. }
                        | BackupProblem::Failed { task: StoreTask::Expire, .. } => false,
                        _ => !concerns_wal,
                    }
            });
            let has_other = state
                .backups
                .archives()
                .any(|archive| archive.destination != self.config.destination);
            let problem =
                of_one_store(state, &self.config, problem.clone(), has_other && !other_fails);
            self.node.problems.set(in_store(name, detector.clone()), Some(problem));
        }
    }

    fn report_tasks(&self, view: &ClusterView<'_>) {
        let state = view.state;
        let destination = &self.config.destination;
        let results = |task: &StoreTask| state.backups.results_in(destination, task);
        let of_leader = |detector, find: &dyn Fn() -> Option<BackupProblem>| {
            self.report(detector, own_epoch(view).and_then(|_| find()))
        };
        of_leader(Detector::Backup, &|| {
            let gap = self.own_archive(state)?.gap.map(BackupProblem::Gap);
            failed(results(&BACKUP)).or(gap).or_else(|| self.overdue(state))
        });
        of_leader(Detector::Verification, &|| failed(results(&StoreTask::Verify)));
        of_leader(Detector::Expiry, &|| self.failed_expiry(state));
        of_leader(Detector::Drill, &|| {
            failed(results(&StoreTask::Drill)).or_else(|| slow_drill(results(&StoreTask::Drill)))
        });
        of_leader(Detector::StoreLag, &|| {
            let archive =
                self.own_archive(state).filter(|archive| state.backups.catches_up(archive))?;
            let is_reported =
                self.problems.lock().contains_key(&(self.config.name, Detector::NotArchiving));
            let waiting = view.segments_waiting_for(archive);
            let cause = Diagnostic("it is catching up".to_owned());
            (!is_reported).then_some(BackupProblem::NotArchiving { waiting, cause })
        });
    }

    /// Each backup is followed by an expiry, which is recorded only if it fails.
    pub(super) fn failed_expiry(&self, state: &ClusterState) -> Option<BackupProblem> {
        let results = |task: &StoreTask| state.backups.results_in(&self.config.destination, task);
        let backup = results(&BACKUP).find(|ended| ended.result.is_ok()).map(|ended| ended.run.id);
        failed(results(&StoreTask::Expire).take_while(|ended| Some(ended.run.id) > backup))
    }

    /// Whether a member is known to lack this store in its configuration.
    pub(super) fn is_missing_on(&self, view: &ClusterView<'_>, member: &MemberName) -> bool {
        view.recent_status(member).is_some_and(|status| status.is_known())
            && view.store_facts(member, &self.config.destination).is_none()
    }

    /// A backup may take until the next scheduled time.
    fn overdue(&self, state: &ClusterState) -> Option<BackupProblem> {
        let backups = &state.backups;
        let calendar = self.calendar(state);
        let success = backups
            .results_in(&self.config.destination, &BACKUP)
            .find(|ended| ended.result.is_ok());
        let last = success.map_or(self.own_archive(state)?.opened_at, |ended| ended.at);
        let mut due = calendar.next_backup(last)?;
        if backups.running.is_some() {
            due = calendar.next_backup(due)?;
        }
        let now = clock::wall().0;
        (now > due.0 + HOUR_MS).then(|| BackupProblem::Overdue { hours: (now - last.0) / HOUR_MS })
    }
}

/// A scheduled backup that is tried again is not a problem yet.
fn failed<'a>(results: impl Iterator<Item = &'a Ended>) -> Option<BackupProblem> {
    let mut failures = results.take_while(|ended| ended.result.is_err());
    let is_repeated = |ended: &Ended| {
        matches!(ended.run.task, StoreTask::Backup { .. })
            && (1..ATTEMPTS).contains(&ended.run.attempt)
    };
    let last = failures.find(|ended| !is_repeated(ended))?;
    Some(BackupProblem::Failed { task: last.run.task.clone(), cause: last.result.clone().err()? })
}

fn slow_drill<'a>(drills: impl Iterator<Item = &'a Ended>) -> Option<BackupProblem> {
    let mut times = drills.filter_map(|ended| match ended.result {
        Ok(Done::Drilled { recovery_ms, .. }) => Some(recovery_ms),
        _ => None,
    });
    let last = times.next()?;
    let before = times.next()?;
    (last > COMPARABLE_MS.max(before.saturating_mul(2)))
        .then_some(BackupProblem::SlowDrill { seconds: last / 1000, before: before / 1000 })
}
