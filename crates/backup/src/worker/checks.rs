//! Regular checks of the store. Each member reads the list of backups, and the leader that of the segments.

use std::time::Duration;

use howdah_core::Epoch;
use howdah_core::cluster::backup::catalog::{Backup, Flaw};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{BackupCommand, BackupProblem};
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use tokio::time::{Instant, timeout};

use super::{Worker, own_epoch, propose};
use crate::judgement::{Judgement, judge};
use crate::{Contents, Engine, Result, Scope, store};

const INTERVAL: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);
/// A listing is repeated after this many times its duration. An object store charges for each request.
const LISTING_PAUSE: u32 = 200;

impl Worker {
    /// Waits for this long, or until `count` has changed.
    async fn pause(&self, length: Duration, (count, before): (fn(&ClusterView<'_>) -> u64, u64)) {
        let _ =
            timeout(length, self.node.until(|view| (count(view) != before).then_some(()))).await;
    }

    pub(super) async fn probe_store(&self) {
        let mut has_failed = false;
        loop {
            let is_open =
                |view: &ClusterView<'_>| self.archive_of(view.state).map(|_| occasions(view));
            let seen = self.node.until(is_open).await;
            let backups = self.read_backups().await;
            self.publish_store(|facts| facts.can_use_store = backups.is_ok());
            if let Ok(backups) = &backups {
                self.report(Detector::DamagedPages, self.damaged_pages(backups));
                self.mark_backups_of_lacking_data(backups).await;
            }
            // Report only the second failure in a row, and not on the leader, whose archiver reports it.
            let must_report = has_failed && self.node.with_view(own_epoch).is_none();
            has_failed = backups.is_err();
            let problem = match backups {
                Err(why) if must_report => Some(BackupProblem::StoreUnusable(Diagnostic(why.0))),
                _ => None,
            };
            self.report(Detector::BackupStore, problem);
            self.pause(if has_failed { RETRY } else { INTERVAL }, (occasions, seen)).await;
        }
    }

    /// The leader also looks for a timeline that a copy of the cluster has added.
    async fn read_backups(&self) -> Result<Vec<Backup>> {
        let Some(epoch) = self.node.with_view(own_epoch) else {
            return self.engine()?.backups().await;
        };
        let outline =
            store::contents(&self.node, &self.config, &self.engine()?, Scope::Outline).await?;
        if let Err(why) = self.resend_histories(&outline).await {
            tracing::debug!(%why, "cannot store a history file again");
        }
        let state = self.node.state();
        let is_foreign = |timeline: &_| {
            Some(*timeline) > state.timelines.newest() && !state.timelines.is_known(*timeline)
        };
        let leads = self.node.with_view(own_epoch) == Some(epoch);
        let foreign =
            outline.history_files.last().copied().filter(|timeline| leads && is_foreign(timeline));
        if let Some(timeline) = foreign.filter(|timeline| !state.is_foreign_in_archive(*timeline)) {
            propose(&self.node, BackupCommand::AvoidTimeline { epoch, timeline }).await?;
        }
        self.report(Detector::ForeignTimeline, foreign.map(BackupProblem::ForeignTimeline));
        Ok(outline.catalog.backups)
    }

    /// A good backup of another member does not repair this one.
    fn damaged_pages(&self, backups: &[Backup]) -> Option<BackupProblem> {
        let member = self.node.me.clone();
        let own = backups.iter().rfind(|backup| backup.member == member.0)?;
        let label = own.label.clone();
        (own.flaw == Some(Flaw::DamagedPages))
            .then_some(BackupProblem::DamagedPages { member, label })
    }

    pub(super) async fn check_recoverability(&self, epoch: Epoch) {
        loop {
            // Until the next full backup, other problems say why there is none.
            let is_due = |view: &ClusterView<'_>| {
                let archive = self.own_archive(view.state)?;
                if archive.needs_backup {
                    self.report(Detector::Recoverability, None);
                }
                let is_idle = !archive.needs_backup && view.state.backups.running.is_none();
                is_idle.then_some(view.state.backups.begun)
            };
            let begun = self.node.until(is_due).await;
            let began = Instant::now();
            let judged = async { self.judge_store(&self.engine()?).await }.await;
            // A task changes the store.
            if self.node.state().backups.begun != begun {
                continue;
            }
            let pause = match &judged {
                Ok((_, _, Judgement { problem: None, .. })) => {
                    INTERVAL.max(began.elapsed() * LISTING_PAUSE)
                }
                _ => RETRY.max(began.elapsed() * LISTING_PAUSE / 10),
            };
            let acted = async { self.act_on(epoch, &judged?).await };
            match Box::pin(acted).await {
                Ok(true) => continue,
                Ok(false) => {}
                // If the store cannot be read or written, archiving fails, too, and reports it.
                Err(why) => tracing::debug!(%why, "cannot check or repair the store"),
            }
            self.pause(pause, (ended_tasks, begun)).await;
        }
    }

    /// Lists the whole store, and compares it with the log, whose history is returned, too.
    pub(super) async fn judge_store(
        &self,
        engine: &impl Engine,
    ) -> Result<(Contents, WalPath, Judgement)> {
        let path = self.path()?;
        let contents = store::contents(&self.node, &self.config, engine, Scope::All).await?;
        let judgement = judge(engine, &contents, (&self.node.state(), &path)).await?;
        Ok((contents, path, judgement))
    }

    /// Publishes the result of a check, and repairs the store. Returns whether that has changed the store.
    async fn act_on(
        &self,
        epoch: Epoch,
        (contents, path, judgement): &(Contents, WalPath, Judgement),
    ) -> Result<bool> {
        self.report(Detector::Recoverability, judgement.problem.clone());
        let state = self.node.state();
        let recoverable_since = judgement.recoverable_since.unwrap_or_default();
        let recorded = self.own_archive(&state).and_then(|archive| archive.recoverable_since);
        if recorded != Some(recoverable_since) {
            let destination = self.config.destination.clone();
            propose(&self.node, BackupCommand::Checked { epoch, destination, recoverable_since })
                .await?;
        }
        // The next timeline must be the highest one in the store.
        if let Some(BackupProblem::HistoryDiffers(_)) = judgement.problem
            && let Some(timeline) = contents.history_files.last().copied()
            && state.backups.foreign_timeline < Some(timeline)
        {
            propose(&self.node, BackupCommand::AvoidTimeline { epoch, timeline }).await?;
        }
        Ok(self.resend_histories(contents).await? || self.resend_segments(contents, path).await?)
    }
}

/// Before a restore, the leader is asked to end its segment. A lost history file should then be sent again at once.
fn occasions(view: &ClusterView<'_>) -> u64 {
    let archive = view.state.backups.archive.as_ref().filter(|_| own_epoch(view).is_some());
    ended_tasks(view).wrapping_add(archive.map_or(0, |archive| archive.flushes_asked))
}

/// Each task can change the store.
fn ended_tasks(view: &ClusterView<'_>) -> u64 {
    let backups = &view.state.backups;
    backups.begun.saturating_sub(backups.running.is_some().into())
}
