//! The runner's part of a restore of the whole cluster. If it fails, the members continue with their present data.

use howdah_core::Position;
use howdah_core::backup::{BackupCommand, Done, Progress, RestorePlan, Run};
use howdah_core::member::host::Event;
use howdah_core::report::{ClusterView, MemberState};
use howdah_node::clock;
use howdah_postgres::actions::rebuild::link_wal_dir;
use howdah_postgres::clone::Destination;
use howdah_postgres::{history, swap};

use super::{TICK, Worker, propose};
use crate::branches::{Branch, Restored};
use crate::recovery::{Route, Site};
use crate::{BackupError, Engine, Result};

impl Worker {
    pub(super) async fn restore(
        &self,
        site: &Site<'_, impl Engine>,
        run: &Run,
        plan: &RestorePlan,
    ) -> Result<Done> {
        let is_stopped = |view: &ClusterView<'_>| {
            let is_idle = view.state.held().is_none()
                && view.own.state == MemberState::Stopped
                && view.own.data.is_some();
            view.state.backups.restoring.as_ref().filter(|_| is_idle).map(|it| it.timeline)
        };
        let timeline = self.node.until(is_stopped).await;
        let is_restored = |view: &ClusterView<'_>| {
            (view.own.position.timeline == timeline)
                .then_some((view.own.incarnation, view.own.position.lsn))
        };
        // Data that is kept already may be the only one with some transactions. The present data is in the archive.
        let keep_old = swap::kept_data(self.node.data_dir())?.is_none();
        // A previous agent may have got this far.
        if self.node.with_view(is_restored).is_none() {
            let previous = self.path()?.timeline;
            match self.complete_archive(run).await {
                // A store that is full or read-only can still be restored from.
                Err(why) if keep_old => {
                    tracing::warn!(%why, "the last commits remain only in the data that is kept");
                }
                result => result?,
            }
            let contents = site.engine.outline().await?;
            let path = &Branch::of(site.engine, &contents, plan.timeline).await?.path;
            let backup = contents.catalog.backups.iter().find(|it| it.label == plan.backup);
            let gone =
                || BackupError(format!("the store no longer has the backup {}", plan.backup));
            let archived = self.node.state().backups.archive.as_ref().map(|it| it.next.lsn);
            let archived_until = Some(plan.must_reach).filter(|it| it.0 > 0).or(archived);
            let route = Route {
                backup: backup.ok_or_else(gone)?,
                path,
                archived_until: archived_until.unwrap_or_default(),
            };
            link_wal_dir(&self.postgres)?;
            site.restore(plan, route, (timeline, Some(Restored { at: run.at, previous }))).await?;
        }
        self.insist(BackupCommand::DecideRestore { id: run.id }).await;
        let (incarnation, end) = loop {
            if let Some(found) = self.node.with_view(is_restored) {
                break found;
            }
            (self.notify)(Event::RestoreReady { keep_old });
            self.node.wait_until(TICK * 5, is_restored).await;
        };
        let parent = history::read_history(self.node.data_dir(), timeline)?.pop();
        let parent =
            parent.ok_or_else(|| BackupError(format!("timeline {timeline} has no parent")))?;
        let (id, at) = (run.id, clock::wall());
        self.insist(BackupCommand::FinishRestore { id, incarnation, parent, end, at }).await;
        Ok(Done::Restored { position: Position { timeline, lsn: parent.end } })
    }

    /// Repeats a proposal until it is applied. The end of the task ends the repetition, too.
    async fn insist(&self, command: BackupCommand) {
        while let Err(why) = propose(&self.node, command.clone()).await {
            tracing::warn!(%why, "cannot complete the restore yet");
            tokio::time::sleep(TICK).await;
        }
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
            let Some(file) = self.file_of(segment, &path).await?.filter(|_| is_complete) else {
                return Ok(());
            };
            self.engine()?.push(&file).await?;
            self.advance(run.epoch, archive.next, path.after(segment), Progress::ByLeader).await?;
        }
    }

    /// Removes what a cancelled restore has written.
    pub(super) async fn remove_unused_restore(&self) {
        let is_cancelled = self.node.with_view(|view| {
            let backups = &view.state.backups;
            backups.restoring.is_none()
                && backups.results.back().is_some_and(|it| it.result.is_err())
                && view.own.system_identifier().is_some()
                && view.own.progress.is_none()
        });
        let stage = Destination::new(self.node.data_dir(), self.postgres.install.major, Vec::new());
        if is_cancelled
            && let Ok(stage) = stage
            && let Err(why) = stage.clear().await
        {
            tracing::warn!(%why, "cannot remove the data of the cancelled restore");
        }
    }
}
