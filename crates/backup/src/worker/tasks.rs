//! Carries out the task that the log assigns to this member. A new agent begins it again.

use std::time::Duration;

use howdah_core::WallTime;
use howdah_core::backup::catalog::Catalog;
use howdah_core::backup::wal::WalPath;
use howdah_core::backup::{BackupCommand, Done, Run, Target, Task};
use howdah_core::reason::Diagnostic;
use howdah_core::report::ClusterView;
use howdah_node::clock;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{TICK, Worker, flush, propose, store};
use crate::branches::Branch;
use crate::plan::{self, Request};
use crate::recovery::Site;
use crate::{BackupError, Engine, Result, drill, file_name};

/// A drill restores the state of this long ago.
const DRILL_AGE_MS: u64 = 600_000;
/// Time limit for the start of the leader's server.
const SERVER_LIMIT: Duration = Duration::from_secs(10);

/// The engine would notice this only after a minute.
fn why_futile(view: &ClusterView<'_>, run: &Run) -> Option<String> {
    let Some(record) = view.state.held().filter(|it| it.epoch == run.epoch) else {
        return Some("the leader has changed".to_owned());
    };
    let cause = view.backup_facts().remove(&record.holder)?.archive_error?;
    Some(format!("WAL cannot be archived: {cause}"))
}

impl Worker {
    pub(super) async fn run_tasks(&self) {
        let own_run = |view: &ClusterView<'_>| {
            let run = view
                .state
                .backups
                .running
                .clone()
                .filter(|run| run.runner == *view.me && view.voters().has_quorum);
            run.filter(|_| self.archive_of(view.state).is_some() && view.own.is_known())
        };
        loop {
            if let Err(why) = drill::clean(self.node.data_dir()).await {
                tracing::warn!(%why, "cannot remove the data of a restore drill");
            }
            let run = self.node.until(own_run).await;
            // Without a majority, the leader may have assigned the task to another member.
            let is_withdrawn = |view: &ClusterView<'_>| {
                own_run(view).is_none_or(|it| it.id != run.id).then_some(())
            };
            tokio::select! {
                biased;
                () = self.node.until(is_withdrawn) => {}
                () = Box::pin(self.complete(&run)) => {}
            }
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

    /// Sets `since` to the earliest time that can be restored, if the task has read the catalog.
    async fn carry_out(&self, run: &Run, since: &mut Option<WallTime>) -> Result<Done> {
        let engine = self.engine()?;
        match &run.task {
            Task::Backup { full } => {
                tokio::select! {
                    result = self.back_up(&engine, *full) => result?,
                    why = self.node.until(|view| why_futile(view, run)) => return Err(BackupError(why)),
                }
                let catalog = engine.contents().await?.catalog;
                let newest = catalog
                    .backups
                    .last()
                    .ok_or_else(|| BackupError("the store does not list the backup".to_owned()))?;
                let done = Done::BackedUp {
                    label: newest.label.clone(),
                    stored_bytes: newest.stored_bytes,
                };
                if let Err(why) = self.expire(&engine, catalog, since).await {
                    tracing::warn!(%why, "cannot remove expired backups");
                }
                Ok(done)
            }
            Task::Expire => self.expire(&engine, engine.contents().await?.catalog, since).await,
            Task::Verify => self.verify(&engine, since).await,
            Task::Drill => Box::pin(self.drill(&engine)).await,
            Task::Restore(plan) => Box::pin(self.restore(&engine, run, plan)).await,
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

    fn path(&self) -> Result<WalPath> {
        let archive = self.archive_of(&self.node.state());
        archive
            .map(|(_, path)| path)
            .ok_or_else(|| BackupError("the destination has changed".to_owned()))
    }

    async fn back_up(&self, engine: &impl Engine, full: bool) -> Result<()> {
        let state = self.node.state();
        let Some(leader) = state.held().map(|it| &it.holder).filter(|it| **it != self.node.me)
        else {
            return engine.backup(full, None).await;
        };
        let primary = store::remote(&state, &self.node.statuses, leader)?;
        let listens = async {
            while TcpStream::connect(primary.address.to_string()).await.is_err() {
                sleep(TICK / 10).await;
            }
        };
        let closed = |_| {
            BackupError(format!(
                "cannot connect to {} on {leader}; open backup.port between the members",
                primary.address
            ))
        };
        timeout(SERVER_LIMIT, listens).await.map_err(closed)?;
        engine.backup(full, Some(&primary)).await
    }

    async fn expire(
        &self,
        engine: &impl Engine,
        mut catalog: Catalog,
        since: &mut Option<WallTime>,
    ) -> Result<Done> {
        let (path, retention_ms) = (self.path()?, self.config.retention.as_secs() * 1000);
        let backups =
            catalog.expired(&path, WallTime(clock::wall().0.saturating_sub(retention_ms))).len();
        *since = catalog.recoverable_since(&path);
        if backups > 0 {
            catalog.backups.drain(..backups);
            engine.expire(catalog.backups.iter().filter(|it| it.is_full).count()).await?;
            *since = catalog.recoverable_since(&path);
        }
        Ok(Done::Expired { backups })
    }

    async fn verify(&self, engine: &impl Engine, since: &mut Option<WallTime>) -> Result<Done> {
        let (path, catalog) = (self.path()?, engine.contents().await?.catalog);
        *since = catalog.recoverable_since(&path);
        engine.verify().await?;
        let oldest = catalog
            .usable(&path)
            .last()
            .ok_or_else(|| BackupError("no backup has complete WAL".to_owned()))?;
        match catalog.reach(&path, oldest.start).gap {
            Some(gap) => Err(BackupError(format!(
                "the archive lacks the segment {}",
                file_name(gap, path.segment_size)
            ))),
            None => Ok(Done::Verified { backups: catalog.backups.len() }),
        }
    }

    async fn drill(&self, engine: &impl Engine) -> Result<Done> {
        flush(&self.node).await;
        let mut contents = engine.contents().await?;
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
            contents = engine.contents().await?;
        }
        let request =
            Request { target: Target::Time(at * 1000), undo: false, from: None, accept_gap: false };
        let (plan, site) = (plan::plan(engine, &contents, request).await?, self.site(engine));
        let expected = plan.last_commit(engine, site.install, site.data_dir).await?;
        let drilled = drill::run(
            &site,
            &plan,
            &self.node.config.postgresql.authentication.superuser.username,
        )
        .await?;
        // Earlier commits are in the files of the backup.
        let expected =
            expected.filter(|it| it.as_millisecond().unsigned_abs() > plan.backup.ended_at.0);
        if let Some(commit) = expected.filter(|_| drilled.last_commit < expected) {
            return Err(BackupError(format!("the restored data lacks the commit at {commit}")));
        }
        Ok(Done::Drilled {
            label: plan.backup.label.clone(),
            last_commit: drilled
                .last_commit
                .map_or_else(|| clock::rfc3339(plan.backup.ended_at), |it| it.to_string()),
            bytes: plan.bytes(),
            recovery_ms: u64::try_from(drilled.recovery.as_millis()).unwrap_or(u64::MAX),
        })
    }

    pub(super) fn site<'a, E>(&'a self, engine: &'a E) -> Site<'a, E> {
        Site { engine, install: &self.postgres.install, data_dir: self.node.data_dir() }
    }
}
