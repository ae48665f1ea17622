//! The leader commits and ends its segment regularly. This limits what the loss of all members can cost, and a
//! recovery finds its target time only if a later commit exists.

use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::backup::BackupCommand;
use howdah_core::status::ClusterView;
use howdah_node::{NodeHandle, Seen};
use tokio::time::{Instant, sleep, timeout_at};

use super::{QUERY_LIMIT, TICK, Worker, propose};
use crate::Result;

/// The part of `archive_timeout` that is left for storing the segment.
const PUSH_TIME: Duration = Duration::from_secs(5);
/// A flush fails if no segment is archived for this time.
const FLUSH_LIMIT: Duration = Duration::from_secs(30);

/// Lets the leader archive all commits up to now in at least one store. Returns whether it has done so.
async fn flush_one(node: &NodeHandle) -> bool {
    let flushed = async {
        propose(node, BackupCommand::AskFlush).await.ok()?;
        let asked = node.state().backups.archive.as_ref()?.flushes_asked;
        let end = node.with_view(|view| view.leader_lsn());
        let mut next = None;
        let look = |view: &ClusterView<'_>| match view.state.backups.foremost() {
            Some(archive) if archive.flushes_done >= asked => Seen::Result(true),
            _ if view.leader().is_none() => Seen::Result(false),
            Some(archive)
                if Some(archive.next.lsn) <= end
                    && next.replace(archive.next) != Some(archive.next) =>
            {
                Seen::Progress
            }
            _ => Seen::Nothing,
        };
        node.follow(FLUSH_LIMIT, look).await
    };
    flushed.await == Some(true)
}

/// Lets the leader archive all commits up to now in each store that works. Returns whether a store has them, and the end of
/// the archived WAL.
pub async fn flush(node: &NodeHandle) -> (bool, Lsn) {
    let is_flushed = flush_one(node).await;
    let end = node.state().archived_anywhere().unwrap_or_default();
    let mut last = None;
    let look = |view: &ClusterView<'_>| {
        let working =
            view.state.backups.archives().filter(|archive| is_flushed && view.store_works(archive));
        match working.map(|archive| archive.next).find(|next| *next < end) {
            None => Seen::Result(()),
            Some(next) if last.replace(next) != Some(next) => Seen::Progress,
            Some(_) => Seen::Nothing,
        }
    };
    node.follow(FLUSH_LIMIT, look).await;
    (is_flushed, end.lsn)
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
            let asked = timeout_at(due, self.node.until(asked)).await.ok();
            // While the store fails, further segments would only fill the volume.
            let is_open = |view: &ClusterView<'_>| {
                self.stores().any(|store| store.own_archive(view.state).is_some())
                    && view.waiting_segments() == 0
            };
            if asked.is_none() && !self.node.with_view(is_open) {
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
        let session = self.postgres.sessions.session(QUERY_LIMIT).await?;
        session
            .execute("SET synchronous_commit = local; SELECT pg_catalog.pg_current_xact_id()")
            .await?;
        let end: Lsn =
            session.row("SELECT pg_catalog.pg_switch_wal()").await?.value(0, "a position")?;
        drop(session);
        self.postgres.context.probe_soon();
        let Some(asked) = asked else { return Ok(()) };
        self.node.until(|view| (view.state.archived_anywhere()?.lsn >= end).then_some(())).await;
        propose(&self.node, BackupCommand::Flushed { asked }).await
    }
}
