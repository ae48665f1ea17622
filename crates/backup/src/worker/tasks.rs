//! Carries out the task that the log assigns to this member. A new agent begins it again.

use howdah_core::WallTime;
use howdah_core::cluster::backup::catalog::{Catalog, Flaw};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{BackupCommand, Done, Run, Target, Task};
use howdah_core::status::ClusterView;
use howdah_core::text::Diagnostic;
use howdah_node::clock;
use tokio::time::sleep;

use super::{TICK, Worker, flush, propose, store};
use crate::branches::Branch;
use crate::forecast::forecast;
use crate::plan::{self, Request};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Engine, Result, drill, file_name};

/// A drill restores the state of this long ago.
const DRILL_AGE_MS: u64 = 600_000;

impl Worker {
    pub(super) async fn run_tasks(&self) {
        let own_run = |view: &ClusterView<'_>| {
            let run = view.own_backup_task()?;
            Some((run.clone(), self.store_of(view.state, run)?))
        };
        loop {
            if let Err(why) = drill::clean(self.node.data_dir()).await {
                tracing::warn!(%why, "cannot remove the data of a restore drill");
            }
            let (run, store) = self.node.until(own_run).await;

            let is_withdrawn = |view: &ClusterView<'_>| {
                own_run(view).is_none_or(|(own, _)| own.id != run.id).then_some(())
            };
            tokio::select! {
                biased;
                () = self.node.until(is_withdrawn) => {}
                () = Box::pin(store.complete(&run)) => {}
                never = Box::pin(self.complete_other_archive(&run)) => match never {},
            }
            self.publish(|facts| facts.progress = None);
            if matches!(run.task, Task::Restore(_)) {
                self.remove_unused_restore().await;
            }
        }
    }

    async fn complete(&self, run: &Run) {
        tracing::info!("the {} begins", run.task);
        let mut since = None;
        let result = self.carry_out(run, &mut since).await.map_err(|why| Diagnostic(why.0));
        match &result {
            Ok(done) => tracing::info!("the {} has ended: {done}", run.task),
            Err(why) => tracing::warn!(why = why.0, "the {} has failed", run.task),
        }
        let end =
            BackupCommand::End { id: run.id, result, recoverable_since: since, at: clock::wall() };
        while propose(&self.node, end.clone()).await.is_err() {
            sleep(TICK).await;
        }
    }

    /// Sets `since` to the earliest time that can be restored, if the task has read the catalog; to 0 if there is none.
    async fn carry_out(&self, run: &Run, since: &mut Option<WallTime>) -> Result<Done> {
        let engine = &self.engine()?;
        let meter =
            Meter::new(|progress| self.publish(|facts| facts.progress = Some((run.id, progress))));
        let site = &self.site(engine, &meter);
        match &run.task {
            Task::Backup { full } => {
                let done = Box::pin(self.back_up(engine, (run, *full), &meter)).await?;
                if let Err(why) = self.expire(engine, since).await {
                    tracing::warn!(%why, "cannot remove expired backups");
                }
                Ok(done)
            }
            Task::Expire => self.expire(engine, since).await,
            Task::Verify => self.verify(engine, since).await,
            Task::Drill => Box::pin(self.drill(site)).await,
            Task::Restore(plan) => match Box::pin(self.restore(site, run, plan)).await {},
            Task::Discard => {
                self.node
                    .until(|view| {
                        view.backup_facts().values().all(|it| !it.has_previous_data).then_some(())
                    })
                    .await;
                Ok(Done::Discarded)
            }
        }
    }

    pub(super) fn path(&self) -> Result<WalPath> {
        let archive = self.archive_of(&self.node.state());
        archive
            .map(|(_, path)| path)
            .ok_or_else(|| BackupError("the destination has changed".to_owned()))
    }

    async fn catalog(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Catalog> {
        let catalog = store::contents(&self.node, &self.config, engine).await?.catalog;
        *since = Some(catalog.recoverable_since(&self.path()?).unwrap_or_default());
        Ok(catalog)
    }

    async fn expire(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Done> {
        let (mut catalog, path) = (self.catalog(engine, since).await?, self.path()?);
        let retention_ms = self.calendar(&self.node.state()).retention.as_secs() * 1000;
        let backups =
            catalog.expired(&path, WallTime(clock::wall().0.saturating_sub(retention_ms))).len();
        if backups == 0 {
            return Ok(Done::Expired { backups });
        }
        catalog.backups.drain(..backups);
        let good: Vec<_> = catalog.good(&path).filter(|it| it.is_full).collect();
        // Only reading it proves that the last one is good.
        if let [last] = good[..] {
            engine.verify(Some(&last.label)).await?;
        }
        // The engine does not count a backup whose files are gone.
        let kept = catalog.backups.iter().filter(|it| it.is_full && it.flaw != Some(Flaw::Missing));
        engine.expire(kept.count()).await?;
        *since = Some(catalog.recoverable_since(&path).unwrap_or_default());
        Ok(Done::Expired { backups })
    }

    async fn verify(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Done> {
        let verified = engine.verify(None).await;
        let (catalog, path) = (self.catalog(engine, since).await?, self.path()?);
        verified?;
        // The checksums of the store say nothing about pages that were damaged before.
        if let Some(it) =
            catalog.usable(&path).next().filter(|it| it.flaw == Some(Flaw::DamagedPages))
        {
            return Err(BackupError(format!(
                "{} contains damaged pages of {}",
                it.label, it.member
            )));
        }
        let backups = catalog.backups.iter().filter(|it| it.flaw.is_none()).count();
        let none = || BackupError("the present history has no backup".to_owned());
        let oldest = catalog.of_history(&path).last().ok_or_else(none)?;
        match catalog.reach(&path, oldest.start).gap {
            Some(gap) => Err(BackupError(format!(
                "the archive lacks the segment {}",
                file_name(gap, path.segment_size)
            ))),
            None => Ok(Done::Verified { backups }),
        }
    }

    async fn drill(&self, site: &Site<'_, impl Engine>) -> Result<Done> {
        let engine = site.engine;
        flush(&self.node).await;
        let mut contents = store::contents(&self.node, &self.config, engine).await?;
        let (branch, mut at) = (
            Branch::newest(engine, &contents).await?,
            clock::wall().0.saturating_sub(DRILL_AGE_MS),
        );
        let is_too_early =
            contents.catalog.backup_for(&branch.path, &Target::Time(at * 1000)).is_none();
        if is_too_early || branch.restored.is_some_and(|it| it.at.0 > at) {
            // The end of a backup is known to a second. The commits of the two flushes surround the target.
            sleep(TICK).await;
            flush(&self.node).await;
            at = clock::wall().0 + 1;
            flush(&self.node).await;
            contents = store::contents(&self.node, &self.config, engine).await?;
        }
        let plan = plan::plan(engine, &contents, Request::new(Target::Time(at * 1000)), "").await?;
        let forecast = forecast(site, &plan, &contents.catalog).await?;
        let superuser = &self.node.config.postgresql.authentication.superuser.username;
        let drilled = Box::pin(drill::run(site, (&plan, &forecast), superuser)).await?;
        // Earlier commits are in the files of the backup.
        let expected = forecast
            .last_commit
            .filter(|it| it.as_millisecond().unsigned_abs() > plan.backup.ended_at.0);
        if let Some(commit) = expected.filter(|_| drilled.last_commit < expected) {
            return Err(BackupError(format!("the restored data lacks the commit at {commit}")));
        }
        Ok(Done::Drilled {
            label: plan.backup.label.clone(),
            last_commit: drilled
                .last_commit
                .map_or_else(|| clock::rfc3339(plan.backup.ended_at), |it| it.to_string()),
            bytes: plan.backup.bytes + forecast.wal_bytes,
            recovery_ms: u64::try_from(drilled.recovery.as_millis()).unwrap_or(u64::MAX),
        })
    }
}
