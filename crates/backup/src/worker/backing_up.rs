//! Takes a backup, and ends it when it can no longer succeed. The engine would wait for a day.

use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::backup::catalog::Flaw;
use howdah_core::cluster::backup::progress::Phase;
use howdah_core::cluster::backup::{Done, Run};
use howdah_core::status::ClusterView;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::{QUERY_LIMIT, TICK, Worker};
use crate::progress::Meter;
use crate::{BackupError, BackupOrder, Engine, Remote, Result, store};

/// Time limit for the start of the leader's server.
const SERVER_LIMIT: Duration = Duration::from_secs(10);
/// A standby must replay the start of the backup. It may replay nothing for this long.
const REPLAY_LIMIT: Duration = Duration::from_secs(60);
const RESTARTPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// `gap` is the one that the archive had when the backup began.
fn why_futile(view: &ClusterView<'_>, run: &Run, gap: Option<Lsn>) -> Option<String> {
    let Some(record) = view.state.held().filter(|record| record.epoch == run.epoch) else {
        return Some("the leader has changed".to_owned());
    };
    let archive = view.state.backups.archive_in(run.store.as_deref())?;
    if archive.gap != gap {
        return Some("the archive has got a gap meanwhile".to_owned());
    }
    let cause = view.store_facts(&record.holder, &archive.destination)?.archive_error.as_ref()?;
    Some(format!("WAL cannot be archived: {cause}"))
}

impl Worker {
    pub(super) async fn back_up(
        &self,
        engine: &impl Engine,
        (run, full): (&Run, bool),
        meter: &Meter<'_>,
    ) -> Result<Done> {
        let gap = self.own_archive(&self.node.state()).and_then(|archive| archive.gap);
        let damaged = tokio::select! {
            result = self.copy_intact_files(engine, full, meter) => result?,
            why = self.node.until(|view| why_futile(view, run, gap)) => return Err(BackupError(why)),
            why = self.until_replay_stalls(meter) => return Err(why),
            never = self.request_restartpoints(meter) => match never {},
        };
        let unlisted = || BackupError("the store does not list the backup".to_owned());
        let newest = engine.backups().await?.pop().ok_or_else(unlisted)?;
        if newest.flaw == Some(Flaw::DamagedPages) {
            return Err(BackupError(format!(
                "{} contains damaged pages: {} has invalid checksums in {}",
                newest.label,
                self.node.me,
                damaged.first().map_or("its data", String::as_str)
            )));
        }
        Ok(Done::BackedUp { label: newest.label, stored_bytes: newest.stored_bytes })
    }

    /// A resumed backup keeps the files of an interrupted one, which may be the damaged ones of another member. The backup is
    /// then taken again.
    async fn copy_intact_files(
        &self,
        engine: &impl Engine,
        full: bool,
        meter: &Meter<'_>,
    ) -> Result<Vec<String>> {
        let damaged = self.copy_files(engine, full, meter).await?;
        let newest = engine.backups().await?.pop();
        let Some(newest) =
            newest.filter(|backup| damaged.is_empty() && backup.flaw == Some(Flaw::DamagedPages))
        else {
            return Ok(damaged);
        };
        tracing::warn!(
            backup = newest.label,
            "the backup has kept damaged pages of an interrupted one; taking another one"
        );
        self.copy_files(engine, true, meter).await
    }

    async fn copy_files(
        &self,
        engine: &impl Engine,
        full: bool,
        meter: &Meter<'_>,
    ) -> Result<Vec<String>> {
        let previous = engine.backups().await?.pop();
        let state = self.node.state();
        let timeline = self.path()?.timeline;
        let order = BackupOrder {
            // An incremental backup would inherit the flaw, or depend on the backup of a copy of the cluster.
            full: full
                || previous.as_ref().is_some_and(|backup| {
                    backup.flaw.is_some()
                        || backup.stop.timeline > timeline
                        || state.is_foreign_in_archive(backup.stop.timeline)
                }),
            primary: self.remote_primary().await?,
            database: self.database().await?,
            previous: previous.as_ref().map(|backup| backup.label.as_str()),
        };
        engine.backup(order, &|percent| meter.set(Phase::StoringFiles, percent)).await
    }

    /// `None` on the leader.
    async fn remote_primary(&self) -> Result<Option<Remote>> {
        let state = self.node.state();
        let Some(leader) =
            state.held().map(|record| &record.holder).filter(|name| **name != self.node.me)
        else {
            return Ok(None);
        };
        let primary = store::remote(&state, &self.node.statuses, leader, &self.config)?;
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
        Ok(Some(primary))
    }

    /// On a standby, pgBackRest waits for a restartpoint at the checkpoint of the backup, but requests only one. If the standby has
    /// not replayed that checkpoint by then, the next restartpoint takes up to twice `checkpoint_timeout`.
    async fn request_restartpoints(&self, meter: &Meter<'_>) -> ! {
        loop {
            sleep(RESTARTPOINT_INTERVAL).await;
            if meter.has_begun() || !self.node.statuses.own().in_recovery {
                std::future::pending::<!>().await;
            }
            // Without a new checkpoint, the request does nothing. A long restartpoint continues after the time limit.
            let request = async {
                self.postgres.sessions.session(QUERY_LIMIT).await?.checkpoint(QUERY_LIMIT).await
            };
            if let Err(why) = Box::pin(request).await {
                tracing::debug!(%why, "the restartpoint for the backup is not complete");
            }
        }
    }

    async fn until_replay_stalls(&self, meter: &Meter<'_>) -> BackupError {
        let behind = |view: &ClusterView<'_>| {
            view.own.replay_lsn.filter(|lsn| view.own.in_recovery && Some(*lsn) < view.leader_lsn())
        };
        loop {
            let before = self.node.with_view(behind);
            sleep(REPLAY_LIMIT).await;
            if before.is_some() && self.node.with_view(behind) == before && !meter.has_begun() {
                return BackupError(format!("{} does not replay the leader's WAL", self.node.me));
            }
        }
    }
}
