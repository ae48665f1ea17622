//! The actions of a restore of the whole cluster. [`Restore`] decides when each is performed.

use howdah_core::cluster::backup::{ArchiveProgress, RestorePlan, Run, StoreTask, Target};
use howdah_core::member::host::HostEvent;
use howdah_core::procedure::{Restore, RestoreAction, RestoreAnswer};
use howdah_core::text::Diagnostic;
use howdah_core::{Lsn, Timeline};
use howdah_pgdata::create::clone::Destination;
use howdah_pgdata::data::swap;
use howdah_pgdata::wal::history;
use howdah_postgres::actions::rebuild::link_wal_dir;

use super::Worker;
use crate::branches::{Branch, Restored};
use crate::plan::first_damaged;
use crate::recovery::{Route, Site};
use crate::{BackupError, Engine, Result, Scope};

impl Worker {
    /// The caller drops the future when the restore has ended in the log. `other` is the worker of the other store.
    pub(super) async fn restore(
        &self,
        site: &Site<'_, impl Engine>,
        (run, plan): (&Run, &RestorePlan),
        other: Option<&Self>,
    ) -> ! {
        let perform = |action| async move {
            let answer = match action {
                RestoreAction::Recover(timeline) => {
                    self.recover(site, (run, plan), other, timeline).await
                }
                RestoreAction::Replace { keep_old } => {
                    (self.notify)(HostEvent::RestoreReady { keep_old });
                    Ok(RestoreAnswer::Recovered { keep_old })
                }
                RestoreAction::ReadFork(timeline) => self.read_fork(timeline),
            };
            let answer = answer.map_err(|why| Diagnostic(why.0));
            answer.inspect_err(|why| tracing::warn!(why = why.0, "the {} has failed", run.task))
        };
        self.node.run_procedure(Restore(run.id), perform).await
    }

    async fn recover(
        &self,
        site: &Site<'_, impl Engine>,
        (run, plan): (&Run, &RestorePlan),
        other: Option<&Self>,
        timeline: Timeline,
    ) -> Result<RestoreAnswer> {
        // Data that is kept already may be the only one with some transactions. The present data is in the archive.
        let keep_old = swap::kept_data(self.node.data_dir())?.is_none();
        let previous = self.path()?.timeline;
        match self.complete_archive(run).await {
            // A store that is full or read-only can still be restored from.
            Err(why) if keep_old => {
                tracing::warn!(%why, "the last commits remain only in the data that is kept");
            }
            Err(why) => other.ok_or(why)?.complete_archive(run).await?,
            Ok(()) => {}
        }
        if plan.needs_all_wal && self.node.state().is_store_behind(&self.config.destination) {
            return Err(BackupError(
                "the other store has received later commits meanwhile; run `howdah restore` again"
                    .to_owned(),
            ));
        }
        let contents = site.engine.contents(Scope::Outline).await?;
        // The present timeline may have got its first segment only now.
        let followed = if plan.needs_all_wal && contents.has_history(previous) {
            previous
        } else {
            plan.timeline
        };
        let path = &Branch::of(site.engine, &contents, followed).await?.path;
        let backup = contents.catalog.backups.iter().find(|backup| backup.label == plan.backup);
        let gone = || BackupError(format!("the store no longer has the backup {}", plan.backup));
        let backup = backup.ok_or_else(gone)?;
        let state = self.node.state();
        let received = self.own_archive(&state).map(|archive| state.archived_in(archive).lsn);
        let planned = Some(plan.must_reach)
            .filter(|lsn| lsn.0 > 0 && plan.target == Target::Latest)
            .map(|last| Lsn(last.0 + path.segment_size));
        // For another target, the position only serves for the progress, and to explain a failure.
        let archived_until =
            if plan.needs_all_wal { planned.max(received) } else { planned.or(received) };
        let damaged = first_damaged(&contents.catalog, path, backup);
        let route =
            Route { backup, path, archived_until: archived_until.unwrap_or_default(), damaged };
        link_wal_dir(&self.postgres)?;
        // The other store can receive the last WAL during the recovery.
        let archived = || self.node.state().archived_anywhere().map(|next| next.lsn);
        let mark = || Restored { at: run.at, previous, archived: archived() };
        site.restore(plan, route, (timeline, mark)).await?;
        Ok(RestoreAnswer::Recovered { keep_old })
    }

    fn read_fork(&self, timeline: Timeline) -> Result<RestoreAnswer> {
        let parent = history::read_history(self.node.data_dir(), timeline)?.pop();
        let no_parent = || BackupError(format!("timeline {timeline} has no parent"));
        parent.map(RestoreAnswer::Fork).ok_or_else(no_parent)
    }

    /// Archives the last WAL, so that the restore can be undone.
    async fn complete_archive(&self, run: &Run) -> Result<()> {
        let end = self.node.statuses.own().position;
        let mut histories = None;
        loop {
            let state = self.node.state();
            let changed = || BackupError("the destination has changed".to_owned());
            let (archive, path) = self.archive_of(&state).ok_or_else(changed)?;
            self.push_histories((&archive, &path), path.timeline, &mut histories).await?;
            let segment = path.resume(&state.timelines, archive.next);
            let is_complete = path.contains(end) && path.after(segment).lsn <= end.lsn;
            let is_due = is_complete || state.is_store_behind(&self.config.destination);
            let file = if is_due { self.outgoing(segment, &path).await? } else { None };
            let Some(file) = file else {
                return Ok(());
            };
            self.push_segment(&file, segment, &path).await?;
            self.advance(run.epoch, archive.next, path.after(segment), ArchiveProgress::ByLeader)
                .await?;
        }
    }

    pub(super) fn store_not_used_by(&self, run: &Run) -> Option<&Self> {
        self.stores().find(|store| !run.uses(&store.config.destination))
    }

    /// During a restore, gives the last WAL to the store that is not being read. The restore does not wait for this.
    pub(super) async fn complete_other_archive(&self, run: &Run) -> ! {
        if let Some(other) =
            self.store_not_used_by(run).filter(|_| matches!(run.task, StoreTask::Restore(_)))
        {
            // The recovery reports progress when the servers have stopped, and its own store is complete.
            self.node
                .until(|view| view.own.backups.as_ref()?.progress.filter(|(id, _)| *id == run.id))
                .await;
            if let Err(why) = other.complete_archive(run).await {
                tracing::warn!(%why, store = other.config.destination, "cannot archive the last WAL");
            }
        }
        std::future::pending().await
    }

    /// Removes what a cancelled restore has written.
    pub(super) async fn remove_unused_restore(&self) {
        let is_cancelled = self.node.with_view(|view| {
            let backups = &view.state.backups;
            backups.restoring.is_none()
                && backups.results.back().is_some_and(|ended| ended.result.is_err())
                && view.own.system_identifier().is_some()
                && view.own.progress.is_none()
        });
        let stage =
            Destination::new(self.node.data_dir(), self.postgres.install().major, Vec::new());
        if is_cancelled
            && let Ok(stage) = stage
            && let Err(why) = stage.clear().await
        {
            tracing::warn!(%why, "cannot remove the data of the cancelled restore");
        }
    }
}
