//! The leader commits and ends its segment regularly. This limits what the loss of all members can cost, and a
//! recovery finds its target time only if a later commit exists.

use std::time::Duration;

use howdah_backup::Result;
use howdah_core::Lsn;
use howdah_core::backup::BackupCommand;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{TICK, Worker, propose, until};
use crate::services::control::ApiState;
use crate::status::ClusterView;

/// The part of `archive_timeout` that is left for storing the segment.
const PUSH_TIME: Duration = Duration::from_secs(5);
const QUERY_LIMIT: Duration = Duration::from_secs(10);
const FLUSH_LIMIT: Duration = Duration::from_secs(30);

/// Lets the leader archive all commits up to now. Returns whether it has done so.
pub(crate) async fn flush(api: &ApiState) -> bool {
    let flushed = async {
        propose(api, BackupCommand::AskFlush).await.ok()?;
        let asked = api.state().backups.archive.as_ref()?.flushes_asked;
        until(api, |view| {
            let is_done = view.state.backups.archive.as_ref()?.flushes_done >= asked;
            (is_done || view.leader().is_none()).then_some(is_done)
        })
        .await
        .then_some(())
    };
    timeout(FLUSH_LIMIT, flushed).await.is_ok_and(|it| it.is_some())
}

impl Worker {
    pub(super) async fn beat(&self) {
        let interval = self
            .config
            .archive_timeout
            .saturating_sub(PUSH_TIME.min(self.config.archive_timeout / 2));
        // The end of a segment must be sent to the standbys, which would delay the first commits after a failover.
        let mut due = Instant::now() + TICK;
        loop {
            let asked = |view: &ClusterView<'_>| {
                let archive = view.state.backups.archive.as_ref()?;
                (archive.flushes_asked > archive.flushes_done).then_some(archive.flushes_asked)
            };
            let asked = timeout_at(due, until(&self.api, asked)).await.ok();
            // While the store fails, further segments would only fill the volume.
            let is_open = |view: &ClusterView<'_>| {
                self.archive_of(view.state).is_some() && view.waiting_segments() == 0
            };
            if asked.is_none() && !self.api.with_view(is_open) {
                due = Instant::now() + TICK;
                continue;
            }
            due = Instant::now() + interval;
            if let Err(why) = self.end_segment(asked).await {
                tracing::debug!(%why, "cannot end the WAL segment");
                sleep(TICK).await;
                due = Instant::now();
            }
        }
    }

    async fn end_segment(&self, asked: Option<u64>) -> Result<()> {
        let session = self.context.postgres.session(QUERY_LIMIT).await?;
        session
            .execute("SET synchronous_commit = local; SELECT pg_catalog.pg_current_xact_id()")
            .await?;
        let end: Lsn =
            session.row("SELECT pg_catalog.pg_switch_wal()").await?.value(0, "a position")?;
        drop(session);
        self.context.postgres.probe_soon();
        let Some(asked) = asked else { return Ok(()) };
        until(&self.api, |view| {
            (view.state.backups.archive.as_ref()?.next.lsn >= end).then_some(())
        })
        .await;
        propose(&self.api, BackupCommand::Flushed { asked }).await
    }
}
