//! Carries out the task that the log assigns to this member. A new agent begins it again.

use howdah_core::WallTime;
use howdah_core::cluster::backup::catalog::{Backup, Catalog, Flaw};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{BackupCommand, Done, Run, StoreTask, Target};
use howdah_core::ids::millis;
use howdah_core::status::ClusterView;
use howdah_core::text::Diagnostic;
use howdah_node::clock;
use tokio::time::sleep;

use super::{TICK, Worker, flush, propose};
use crate::branches::Branch;
use crate::forecast::forecast;
use crate::pgbackrest::STALL;
use crate::plan::{Planning, Reader, Request};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Engine, Result, Scope, drill, file_name, private, remove_dir, store};

/// A drill restores the state of this long ago.
const DRILL_AGE_MS: u64 = 600_000;

/// What a task finds out in addition to its result.
#[derive(Default)]
struct Findings {
    /// The earliest time that can be restored, if the task has listed the store; 0 if there is none.
    recoverable_since: Option<WallTime>,
    expiry_failure: Option<BackupError>,
}

impl Worker {
    pub(super) async fn run_tasks(&self) {
        let own_run = |view: &ClusterView<'_>| {
            let run = view.own_backup_task()?;
            Some((run.clone(), self.store_of(view.state, run)?))
        };
        if let Err(why) = remove_dir(&private::objects_dir(self.node.data_dir())).await {
            tracing::warn!(%why, "cannot remove the data of an interrupted restore of tables");
        }
        loop {
            if let Err(why) = drill::clean(self.node.data_dir()).await {
                tracing::warn!(%why, "cannot remove the data of a restore drill");
            }
            let (run, store) = self.node.until(own_run).await;

            let is_withdrawn = |view: &ClusterView<'_>| {
                own_run(view).is_none_or(|(own, _)| own.id != run.id).then_some(())
            };
            let mut findings = Findings::default();
            tokio::select! {
                biased;
                () = self.node.until(is_withdrawn) => {}
                () = Box::pin(store.complete(&run, self.store_not_used_by(&run), &mut findings)) => {}
                never = Box::pin(self.complete_other_archive(&run)) => match never {},
            }
            self.publish(|facts| facts.progress = None);
            if let Some(cause) = findings.expiry_failure
                && let Err(why) = self.record_failed_expiry(&run, cause).await
            {
                tracing::debug!(%why, "cannot record the failure of an expiry");
            }
            if matches!(run.task, StoreTask::Restore(_)) {
                self.remove_unused_restore().await;
            }
        }
    }

    async fn complete(&self, run: &Run, other: Option<&Self>, findings: &mut Findings) {
        tracing::info!("the {} begins", run.task);
        let result = self.carry_out(run, other, findings).await.map_err(|why| Diagnostic(why.0));
        match &result {
            Ok(done) => tracing::info!("the {} has ended: {done}", run.task),
            Err(why) => tracing::warn!(why = why.0, "the {} has failed", run.task),
        }
        let recoverable_since = findings.recoverable_since;
        let at = clock::wall();
        let end = BackupCommand::End { id: run.id, result, recoverable_since, at };
        while propose(&self.node, end.clone()).await.is_err() {
            sleep(TICK).await;
        }
    }

    /// The backup itself has succeeded, so the failure of its expiry is recorded as a task of its own.
    async fn record_failed_expiry(&self, backup: &Run, cause: BackupError) -> Result<()> {
        let state = self.node.state();
        let at = clock::wall();
        let id = state.backups.begun.saturating_add(1);
        let epoch = state.epoch();
        let run = Run {
            id,
            task: StoreTask::Expire,
            epoch,
            at,
            slot: None,
            attempt: 0,
            ..backup.clone()
        };
        propose(&self.node, BackupCommand::Begin(run)).await?;
        let result = Err(Diagnostic(cause.0));
        propose(&self.node, BackupCommand::End { id, result, recoverable_since: None, at }).await
    }

    async fn carry_out(
        &self,
        run: &Run,
        other: Option<&Self>,
        findings: &mut Findings,
    ) -> Result<Done> {
        let since = &mut findings.recoverable_since;
        let engine = self.engine()?;
        // A drill that hangs would block the backups of both stores.
        let engine =
            &if run.task == StoreTask::Drill { engine.with_stall_limit(STALL) } else { engine };
        let meter =
            Meter::new(|progress| self.publish(|facts| facts.progress = Some((run.id, progress))));
        let site = &self.site(engine, &meter);
        match &run.task {
            StoreTask::Backup { full } => {
                let done = Box::pin(self.back_up(engine, (run, *full), &meter)).await?;
                if let Err(why) = self.expire(engine, since).await {
                    tracing::warn!(%why, "cannot remove expired backups");
                    findings.expiry_failure = Some(why);
                }
                Ok(done)
            }
            StoreTask::Expire => self.expire(engine, since).await,
            StoreTask::Verify => self.verify(engine, since).await,
            StoreTask::Drill => Box::pin(self.drill(site)).await,
            StoreTask::Restore(plan) => {
                match Box::pin(self.restore(site, (run, plan), other)).await {}
            }
            StoreTask::Discard => {
                self.node
                    .until(|view| {
                        view.backup_facts()
                            .values()
                            .all(|facts| !facts.has_previous_data)
                            .then_some(())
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
        let (contents, _, judgement) = self.judge_store(engine).await?;
        *since = Some(judgement.recoverable_since.unwrap_or_default());
        Ok(contents.catalog)
    }

    async fn expire(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Done> {
        let mut catalog = self.catalog(engine, since).await?;
        let path = self.path()?;
        let state = self.node.state();
        let configured = self.config.retention(&state.settings);
        let retention = self
            .own_archive(&state)
            .map_or(configured, |archive| archive.retention_for(configured));
        let retention_ms = retention.period_s * 1000;
        let backups =
            catalog.expired(&path, WallTime(clock::wall().0.saturating_sub(retention_ms))).len();
        // An expiry that has failed can have left files of backups that are no longer listed.
        let has_leftovers =
            self.failed_expiry(&state).is_some() && catalog.good(&path).next().is_some();
        if backups == 0 && !has_leftovers {
            return Ok(Done::Expired { backups });
        }
        catalog.backups.drain(..backups);
        let good: Vec<_> = catalog.good(&path).filter(|backup| backup.is_full).collect();
        // Only reading it proves that the last one is good.
        if let [last] = good[..] {
            engine.verify(Some(&last.label)).await?;
        }
        // The engine does not count a backup whose files are gone.
        let kept = catalog
            .backups
            .iter()
            .filter(|backup| backup.is_full && backup.flaw != Some(Flaw::Missing));
        engine.expire(kept.count()).await?;
        if let Some(since) = since.as_mut().filter(|since| since.0 > 0) {
            *since = catalog.recoverable_since(&path).map_or(WallTime(0), |kept| kept.max(*since));
        }
        Ok(Done::Expired { backups })
    }

    /// Fails for new damage, and while the present state cannot be restored. The store remembers older damage, which only limits
    /// the times that can be restored, so a full backup and another verification end the error.
    async fn verify(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Done> {
        let verified = engine.verify(None).await;
        let (contents, path, judgement) = self.judge_store(engine).await?;
        *since = Some(judgement.recoverable_since.unwrap_or_default());
        let catalog = contents.catalog;
        let gaps =
            catalog.of_history(&path).filter_map(|backup| catalog.reach(&path, backup.start).gap);
        let gaps = gaps.filter(|gap| !catalog.damaged.contains(gap));
        let new_gap = engine
            .remember_gaps(&gaps.map(|gap| file_name(gap, path.segment_size)).collect())
            .await;
        verified?;
        // The checksums of the store say nothing about pages that were damaged before.
        if let Some(it) =
            catalog.usable(&path).next().filter(|backup| backup.flaw == Some(Flaw::DamagedPages))
        {
            return Err(BackupError(format!(
                "{} contains damaged pages of {}",
                it.label, it.member
            )));
        }
        if let Some(name) = new_gap? {
            return Err(BackupError(format!("the archive lacks the segment {name}")));
        }
        let Some(since) = judgement.recoverable_since else {
            return Err(BackupError(
                "no good backup with complete WAL leads to the present".to_owned(),
            ));
        };
        let is_intact = |backup: &&Backup| match path.contains(backup.stop) {
            true => backup.flaw.is_none() && catalog.reach(&path, backup.start).gap.is_none(),
            false => backup.flaw.is_none() && backup.ended_at >= since,
        };
        Ok(Done::Verified { backups: catalog.backups.iter().filter(is_intact).count() })
    }

    async fn drill(&self, site: &Site<'_, impl Engine>) -> Result<Done> {
        let engine = site.engine;
        flush(&self.node).await;
        let mut contents = store::contents(&self.node, &self.config, engine, Scope::All).await?;
        let branch = Branch::newest(engine, &contents).await?;
        let mut at = clock::wall().0.saturating_sub(DRILL_AGE_MS);
        let is_too_early =
            contents.catalog.backup_for(&branch.path, &Target::Time(at * 1000)).is_none();
        if is_too_early || branch.restored.is_some_and(|restored| restored.at.0 > at) {
            // The end of a backup is known to a second. The commits of the two flushes surround the target.
            sleep(TICK).await;
            flush(&self.node).await;
            at = clock::wall().0 + 1;
            flush(&self.node).await;
            contents = store::contents(&self.node, &self.config, engine, Scope::All).await?;
        }
        let reader = Reader::new(site, &contents).await?;
        let request = &Request::new(Target::Time(at * 1000));
        let accept_gap = "`howdah restore --accept-gap`";
        let plan =
            Planning { reader: &reader, contents: &contents, request, accept_gap }.plan().await?;
        let forecast = forecast(&reader, (&plan, request), &contents.catalog).await?;
        drop(reader);
        let superuser = &self.node.config.postgresql.authentication.superuser.username;
        let drilled = Box::pin(drill::run(site, (&plan, &forecast), superuser)).await?;
        Ok(Done::Drilled {
            label: plan.backup.label.clone(),
            last_commit: drilled
                .last_commit
                .map_or_else(|| clock::rfc3339(plan.backup.ended_at), |time| time.to_string()),
            bytes: plan.backup.bytes + forecast.wal_bytes,
            recovery_ms: millis(drilled.recovery),
        })
    }
}
