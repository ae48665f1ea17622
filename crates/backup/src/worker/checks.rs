//! Regular checks of the store. Each member reads the list of backups, and the leader that of the segments.

use std::time::Duration;

use howdah_core::cluster::backup::catalog::{Backup, Catalog, Flaw};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{BackupCommand, BackupProblem};
use howdah_core::level::V0_5_0;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use tokio::time::{Instant, timeout};

use super::{Worker, own_epoch, propose, store};
use crate::{Engine, Result, file_name};

const INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);
/// A listing is repeated after this many times its duration. An object store charges for each request.
const LISTING_PAUSE: u32 = 200;

/// What would prevent a restore of the present state.
fn unrecoverable(catalog: &Catalog, path: &WalPath) -> Option<BackupProblem> {
    if let Some(missing) = catalog.backups.iter().rfind(|it| it.flaw == Some(Flaw::Missing)) {
        return Some(BackupProblem::BackupMissing(missing.label.clone()));
    }
    let Some(newest) = catalog.good(path).next() else { return Some(BackupProblem::NoGoodBackup) };
    let gap = catalog.reach(path, newest.start).gap?;
    Some(BackupProblem::SegmentMissing(file_name(gap, path.segment_size)))
}

impl Worker {
    /// Waits for this long, or until a task has ended, which can change the store.
    async fn pause(&self, length: Duration, ended_before: u64) {
        let has_ended = |view: &ClusterView<'_>| (ended_tasks(view) != ended_before).then_some(());
        let _ = timeout(length, self.node.until(has_ended)).await;
    }

    pub(super) async fn probe_store(&self) {
        let mut has_failed = false;
        loop {
            let is_open =
                |view: &ClusterView<'_>| self.archive_of(view.state).map(|_| ended_tasks(view));
            let ended = self.node.until(is_open).await;
            let backups = self.read_backups().await;
            self.publish_store(|facts| facts.can_use_store = backups.is_ok());
            if let Ok(backups) = &backups {
                self.report(Detector::DamagedPages, self.damaged_pages(backups));
            }
            // The leader reports that it cannot archive.
            let is_reported = has_failed && self.node.with_view(own_epoch).is_none();
            has_failed = backups.is_err();
            let failure = backups.err().filter(|_| is_reported);
            let problem = failure.map(|why| BackupProblem::StoreUnusable(Diagnostic(why.0)));
            self.report(Detector::BackupStore, problem);
            self.pause(if has_failed { RETRY } else { INTERVAL }, ended).await;
        }
    }

    /// The leader also looks for a timeline that a copy of the cluster has added.
    async fn read_backups(&self) -> Result<Vec<Backup>> {
        let Some(epoch) = self.node.with_view(own_epoch) else {
            return self.engine()?.backups().await;
        };
        let (outline, state) = (self.engine()?.outline().await?, self.node.state());
        let is_foreign = |timeline: &_| {
            Some(*timeline) > state.timelines.newest() && !state.timelines.is_known(*timeline)
        };
        let leads = self.node.with_view(own_epoch) == Some(epoch);
        let foreign =
            outline.history_files.last().copied().filter(|timeline| leads && is_foreign(timeline));
        if let Some(timeline) =
            foreign.filter(|it| !state.is_foreign_in_archive(*it) && state.feature_level >= V0_5_0)
        {
            propose(&self.node, BackupCommand::AvoidTimeline { epoch, timeline }).await?;
        }
        self.report(Detector::ForeignTimeline, foreign.map(BackupProblem::ForeignTimeline));
        Ok(outline.catalog.backups)
    }

    /// A good backup of another member does not repair this one.
    fn damaged_pages(&self, backups: &[Backup]) -> Option<BackupProblem> {
        let member = self.node.me.clone();
        let own = backups.iter().rfind(|it| it.member == member.0)?;
        let label = own.label.clone();
        (own.flaw == Some(Flaw::DamagedPages))
            .then_some(BackupProblem::DamagedPages { member, label })
    }

    pub(super) async fn check_recoverability(&self) {
        loop {
            // Until the next full backup, other problems say why there is none.
            let is_due = |view: &ClusterView<'_>| {
                let (archive, path) = self.archive_of(view.state)?;
                if archive.needs_backup {
                    self.report(Detector::Recoverability, None);
                }
                let is_idle = !archive.needs_backup && view.state.backups.running.is_none();
                is_idle.then_some((path, view.state.backups.begun))
            };
            let ((path, begun), began) = (self.node.until(is_due).await, Instant::now());
            let contents =
                async { store::contents(&self.node, &self.config, &self.engine()?).await }.await;
            // A task changes the store. If that cannot be read, archiving fails, too, and reports it.
            let problem = match contents {
                _ if self.node.state().backups.begun != begun => continue,
                contents => contents.map(|it| unrecoverable(&it.catalog, &path)),
            };
            let pause = match &problem {
                Ok(None) => INTERVAL.max(began.elapsed() * LISTING_PAUSE),
                _ => RETRY.max(began.elapsed() * LISTING_PAUSE / 10),
            };
            if let Ok(problem) = problem {
                self.report(Detector::Recoverability, problem);
            }
            self.pause(pause, begun).await;
        }
    }
}

fn ended_tasks(view: &ClusterView<'_>) -> u64 {
    let backups = &view.state.backups;
    backups.begun.saturating_sub(backups.running.is_some().into())
}
