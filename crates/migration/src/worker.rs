//! Carries out the stage that the log names, for each migration, while this member leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::AdvanceMigration;
use howdah_core::cluster::migration::{Migration, MigrationChange, MigrationStage};
use howdah_core::status::{ClusterView, Detector, MigrationProgress};
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, Problem, WallTime};
use howdah_node::{NodeHandle, Proposer};
use howdah_pgdata::failpoint;
use howdah_postgres::local::LocalPostgres;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::compare::Comparison;
use crate::exclusions::Exclusions;
use crate::facts::Fact;
use crate::job::{self, Job};
use crate::side::{MigrationError, Result, error};
use crate::steps::{attend, prepare, reopen, resume, tidy_source};

const TICK: Duration = Duration::from_secs(1);
/// A shorter failure, such as that of a source that restarts, is no problem.
const FAILURE_PATIENCE: Duration = Duration::from_secs(10);
const LONGEST_RETRY: Duration = Duration::from_secs(60);
/// After this time, the operator gets the statements that clean up the source.
const CLEANUP_PATIENCE: Duration = Duration::from_secs(30);

type Parts = (Arc<NodeHandle>, Arc<LocalPostgres>);

fn leads(view: &ClusterView<'_>) -> bool {
    view.leader() == Some(view.me) && view.why_not_serving().is_none()
}

/// Runs until the agent ends.
pub async fn run(parts: Parts) {
    let (node, mut applied) = (&parts.0, parts.0.log.applied());
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::new());
    loop {
        while tasks.try_join_next().is_some() {}
        running.retain(|_, task: &mut tokio::task::AbortHandle| !task.is_finished());
        node.observations.migrations.lock().retain(|database, _| running.contains_key(database));
        report_problems(node);
        if running.is_empty()
            && applied
                .wait_for(|applied| applied.state.running_migrations().next().is_some())
                .await
                .is_err()
        {
            return;
        }
        let state = node.state();
        for (database, migration) in state.running_migrations().filter(|_| node.with_view(leads)) {
            let worker = Worker {
                parts: parts.clone(),
                database: database.clone(),
                id: migration.id,
                epoch: state.epoch(),
                comparison: Comparison::default(),
                failing: None,
                is_converted: false,
            };
            running.entry(database.clone()).or_insert_with(|| tasks.spawn(worker.run()));
        }
        sleep(TICK / 4).await;
    }
}

fn report_problems(node: &NodeHandle) {
    let all = node.observations.migrations.lock().clone();
    let stopped = all.iter().filter_map(|(database, progress)| {
        Some(Problem::MigrationStopped {
            database: database.clone(),
            cause: progress.failure.clone()?,
        })
    });
    let behind = all.iter().filter_map(|(database, progress)| {
        Some(Problem::MigrationBehind {
            database: database.clone(),
            bytes: progress.retained_bytes?,
        })
    });
    node.problems.set(Detector::MigrationStopped, stopped);
    node.problems.set(Detector::MigrationBehind, behind);
}

fn diagnostic(why: impl ToString) -> Diagnostic {
    let mut text = why.to_string();
    howdah_core::text::clip(&mut text);
    Diagnostic(text)
}

/// Works on one migration in one epoch.
struct Worker {
    parts: Parts,
    database: String,
    id: u32,
    epoch: Epoch,
    comparison: Comparison,
    /// The step that fails, and since when.
    failing: Option<(u32, Instant)>,
    /// See [`Job::convert_earlier`].
    is_converted: bool,
}

/// The record, as long as the worker is in charge of it.
fn record_in(
    view: &ClusterView<'_>,
    (database, id, epoch): &(String, u32, Epoch),
) -> Option<Migration> {
    let is_held = view.state.held().is_some_and(|record| record.epoch == *epoch);
    let migration = view.state.migrations.get(database)?;
    (is_held && migration.id == *id && migration.is_running()).then(|| migration.clone())
}

impl Worker {
    fn key(&self) -> (String, u32, Epoch) {
        (self.database.clone(), self.id, self.epoch)
    }

    fn record(&self) -> Option<Migration> {
        self.parts.0.with_view(|view| record_in(view, &self.key()))
    }

    fn until_moved(&self, step: u32) -> impl Future<Output = ()> + use<> {
        let (node, key) = (self.parts.0.clone(), self.key());
        async move {
            node.until(|view| {
                record_in(view, &key).is_none_or(|now| now.step != step).then_some(())
            })
            .await
        }
    }

    fn update(&self, change: impl FnOnce(&mut MigrationProgress)) {
        change(
            self.parts.0.observations.migrations.lock().entry(self.database.clone()).or_default(),
        );
    }

    async fn run(mut self) {
        while let Some(migration) = self.record() {
            let step = migration.step;
            if self.failing.is_none_or(|(failing, _)| failing != step) {
                self.failing = None;
                self.update(|progress| {
                    *progress = MigrationProgress { step, ..MigrationProgress::default() }
                });
                tracing::info!("migration of {}: {}", self.database, migration.stage_text());
            }
            let Err(why) = Box::pin(self.take_step(&migration)).await else { continue };
            // The first attempt can come before the address of the source is stored.
            if self.failing.is_some() || migration.stage != MigrationStage::Preparing {
                tracing::warn!("migration of {}: {why}", self.database);
            }
            let failed_for = self.failing.get_or_insert((step, Instant::now())).1.elapsed();
            if failed_for >= FAILURE_PATIENCE || why.is_lasting {
                self.update(|progress| progress.failure = Some(diagnostic(&why)));
            }
            // While the source is closed, or no database is open, each second counts.
            let is_urgent =
                matches!(migration.stage, MigrationStage::Reopening | MigrationStage::Decided);
            let pause = if is_urgent { TICK } else { (failed_for / 2).clamp(TICK, LONGEST_RETRY) };
            let _ = timeout(pause, self.until_moved(step)).await;
        }
    }

    async fn advance(&self, seen: u32, change: MigrationChange) -> Result<()> {
        let (database, epoch) = (self.database.clone(), self.epoch);
        let command = AdvanceMigration { database, epoch, seen, change, at: WallTime::default() };
        self.parts.0.apply(command, Proposer::Operator).await.map_err(error)
    }

    async fn take_step(&mut self, migration: &Migration) -> Result<()> {
        let step = migration.step;
        // Only the pause itself knows how far it has got, so a worker that finds it begun gives it up.
        let interrupted = match migration.stage {
            MigrationStage::Pausing => Some("the pause was interrupted"),
            MigrationStage::Finishing if migration.attended_in != self.epoch => {
                Some("the leader has changed")
            }
            _ => None,
        };
        if let Some(why) = interrupted {
            return self.advance(step, MigrationChange::GiveUp(diagnostic(why))).await;
        }
        let names = (self.database.clone(), self.id);
        let job = match Job::new(self.parts.clone(), names, None, Exclusions::of(migration)).await {
            // The address is dropped last, and nothing was begun if it has never arrived here.
            Err(_) if self.is_ending_without_address(migration).await? => {
                return self.advance(step, MigrationChange::End(None)).await;
            }
            job => job?,
        };
        if !self.is_converted {
            let converted = Box::pin(job.convert_earlier()).await;
            self.is_converted = converted.is_ok();
            // These stages end even if the source is gone.
            use MigrationStage::{Cancelling, Decided, Opened};
            if !matches!(migration.stage, Decided | Opened | Cancelling) {
                converted?;
            }
        }
        if migration.stage == MigrationStage::Finishing {
            return self.finish(&job, migration).await;
        }
        let moved = self.until_moved(step);
        let change = tokio::select! {
            biased;
            () = moved => return Ok(()),
            change = Box::pin(self.work(&job, migration)) => change?,
        };
        failpoint::point("Migration", &format!("{:?}", migration.stage));
        self.advance(step, change).await
    }

    async fn is_ending_without_address(&self, migration: &Migration) -> Result<bool> {
        let is_ending =
            matches!(migration.stage, MigrationStage::Cancelling | MigrationStage::Opened);
        let admin = job::admin(&self.parts.0, &self.parts.1).await?;
        Ok(is_ending && job::stored_conninfo(&admin, self.id).await?.is_none())
    }

    async fn work(&mut self, job: &Job, migration: &Migration) -> Result<MigrationChange> {
        use MigrationStage as S;
        let step = migration.step;
        match migration.stage {
            S::Preparing => {
                self.comparison = Comparison::default();
                prepare(job, step).await.map(|()| MigrationChange::Prepared)
            }
            S::Resuming | S::Replicating if migration.attended_in != self.epoch => {
                attend(job).await
            }
            S::Resuming => {
                let has_changed = resume(job, migration).await?;
                if has_changed {
                    self.comparison = Comparison::default();
                }
                Ok(MigrationChange::Resumed { has_changed })
            }
            S::Replicating => tokio::select! {
                change = Box::pin(self.replicate(job, migration)) => change,
                never = Box::pin(tidy_source(job, step)) => match never {},
            },
            S::Reopening => reopen(job, step).await.map(|()| MigrationChange::Reopened),
            S::Decided | S::Opened => match job.open(migration).await? {
                Some(why) => Ok(MigrationChange::GiveUp(diagnostic(why))),
                None if migration.stage == S::Decided => Ok(MigrationChange::Open),
                None => {
                    job.analyze_rest().await?;
                    let cleaned = async { job.unpublish(&job.source().await?, step).await }.await;
                    self.end(job, migration, cleaned).await
                }
            },
            S::Cancelling => self.end(job, migration, job.restore_source(step).await).await,
            S::Finishing | S::Pausing | S::Done | S::Cancelled => std::future::pending().await,
        }
    }

    /// `cleaned` is the result of the work at the source.
    async fn end(
        &self,
        job: &Job,
        migration: &Migration,
        cleaned: Result<()>,
    ) -> Result<MigrationChange> {
        let has_waited = self.failing.is_some_and(|(_, since)| since.elapsed() >= CLEANUP_PATIENCE);
        let failure = match cleaned {
            Err(why) if !has_waited => return Err(why),
            cleaned => cleaned.err().map(diagnostic),
        };
        job.clean_target(migration.stage == MigrationStage::Opened).await?;
        job.admin()
            .await?
            .run(&format!("DROP SUBSCRIPTION IF EXISTS {}_source", job.name()))
            .await?;
        Ok(MigrationChange::End(failure))
    }

    async fn replicate(&mut self, job: &Job, migration: &Migration) -> Result<MigrationChange> {
        let target = job.target().await?;
        if migration.is_compared && Fact::PauseMs.get(&target).await?.is_none() {
            return Ok(MigrationChange::Differs);
        }
        let rehearse = async || {
            Box::pin(job.rehearse(migration, Duration::MAX))
                .await
                .map(|()| MigrationChange::Compared)
        };
        if job.subscription_oid(&target).await?.is_none() {
            if !migration.is_compared {
                return rehearse().await;
            }
            job.show("all tables are copied in the pause".to_owned());
            return std::future::pending().await;
        }
        let source = job.source().await?;
        if job.has_left_timeline(&source, &target).await? {
            if migration.is_compared {
                return Ok(MigrationChange::Differs);
            }
            tracing::warn!(
                "comparing {} again, because the source may have failed over",
                job.database
            );
            self.comparison = Comparison::default();
            Box::pin(job.follow_timeline(&source, &target)).await?;
        }
        drop((source, target));
        let (comparison, failing) = (&mut self.comparison, &mut self.failing);
        let work = Box::pin(async {
            if migration.is_compared {
                comparison.forget(&job.follow_source().await?);
                return Ok(MigrationChange::Differs);
            }
            job.copy_and_compare(comparison, migration.step).await?;
            job.build_indexes().await?;
            rehearse().await
        });
        // This step has no end of its own, so a failure is over when it has not recurred for a while.
        let forget_failure = async {
            sleep(crate::watch::WORKER_PATIENCE * 2).await;
            *failing = None;
            job.node
                .observations
                .migrations
                .lock()
                .entry(job.database.clone())
                .or_default()
                .failure = None;
            std::future::pending().await
        };
        let damaged: Vec<String> = tokio::select! {
            change = work => return change,
            damaged = job.until_workers_fail(migration.step) => damaged?,
            never = forget_failure => never,
        };
        // The comparison has found these tables equal, so something else has changed one of them here.
        if migration.is_compared {
            return Ok(MigrationChange::Differs);
        }
        tracing::warn!(
            "copying {} tables of {} again, because the subscription cannot apply a change",
            damaged.len(),
            job.database
        );
        self.comparison.forget(&damaged);
        job.copy_again(&job.source().await?, &job.target().await?, &damaged).await?;
        Ok(MigrationChange::Differs)
    }

    /// The pause is not ended by a change of the log, because it must reopen the source even without a majority.
    async fn finish(&self, job: &Job, migration: &Migration) -> Result<()> {
        let give_up = |why: &MigrationError| MigrationChange::GiveUp(diagnostic(why));
        let prepared = tokio::select! {
            () = self.until_moved(migration.step) => return Ok(()),
            prepared = Box::pin(job.prepare_pause(migration)) => prepared,
            failed = job.until_subscription_fails(migration.step) => Err(failed),
        };
        let prepared = match prepared {
            Ok(prepared) => prepared,
            Err(why) => return self.advance(migration.step, give_up(&why)).await,
        };
        failpoint::point("Migration", "Finishing");
        self.advance(migration.step, MigrationChange::Pause).await?;
        let Some(pausing) = self.record().filter(|now| now.stage == MigrationStage::Pausing) else {
            return Ok(());
        };
        self.update(|progress| progress.step = pausing.step);
        let limit = Duration::from_millis(pausing.max_pause_ms);
        let Err(why) = timeout(limit, Box::pin(job.pause(&prepared, &pausing)))
            .await
            .unwrap_or_else(|_| Err(job.too_long(limit)))
        else {
            failpoint::point("Migration", "copied");
            // From here on, only the log can tell whether the source may be reopened.
            return self.advance(pausing.step, MigrationChange::Decide).await;
        };
        drop(prepared);
        let reopened = async {
            let source = job.source().await?;
            job.end_earlier_sessions(&source).await?;
            job.reopen_source(&source, pausing.step).await
        };
        let (_, recorded) = tokio::join!(reopened, self.advance(pausing.step, give_up(&why)));
        recorded
    }
}

impl Job {
    fn too_long(&self, limit: Duration) -> MigrationError {
        let limit = howdah_core::message::duration(limit);
        error(format!(
            "the pause has reached its limit of {limit} while {}; --max-pause permits more",
            self.shown()
        ))
    }

    async fn until_subscription_fails(&self, step: u32) -> MigrationError {
        let failed = async {
            if self.subscription_oid(&self.admin().await?).await?.is_none() {
                return std::future::pending().await;
            }
            self.until_workers_fail(step).await
        };
        failed.await.err().unwrap_or_else(|| error("the subscription cannot apply a change"))
    }
}
