//! What each member does, so that it can continue the archive: it keeps the WAL that is not archived, and stores a
//! segment that the leader lacks.

use std::time::Duration;

use howdah_core::cluster::backup::{ArchiveProgress, StoreTask};
use howdah_core::{Lsn, Position, Timeline};
use howdah_os::volume::free_bytes;
use howdah_pgdata::data::layout::tablespace_links;
use howdah_pgdata::data::swap;
use tokio::time::sleep;

use super::{TICK, Worker};
use crate::{Result, scripts, store};

const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// The published free space changes in these steps.
pub const SPACE_STEP: u64 = 64 << 20;
const END_OF_WAL: Position = Position { timeline: Timeline(u32::MAX), lsn: Lsn(u64::MAX >> 1) };

impl Worker {
    pub(super) async fn follow_archive(&self) {
        let mut applied = self.node.log.applied();
        loop {
            applied.mark_unchanged();
            if let Err(why) = self.update_files().await {
                tracing::debug!(%why, "cannot update the files for the archive");
            }
            self.report_results();
            let _ = tokio::time::timeout(TICK, applied.changed()).await;
        }
    }

    async fn update_files(&self) -> Result<()> {
        let state = self.node.state();
        let data_dir = self.node.data_dir().to_owned();
        let open = store::best_first(&self.node);
        let path = open.first().map(|(.., path)| path.clone());
        let order: Option<Vec<_>> = self
            .second
            .as_ref()
            .map(|_| open.into_iter().map(|(store, archive, _)| (store.name, archive)).collect());
        let update = move || -> Result<_> {
            // Until the cluster has an archive, a store that cannot be used must not fill the volume.
            let unused = (state.leader.is_some() || state.is_standby_cluster())
                .then_some((END_OF_WAL, 1 << 30));
            scripts::release_before(
                &data_dir,
                state
                    .backups
                    .foremost()
                    .map(|archive| (archive.next, archive.segment_size))
                    .or(unused),
            )?;
            order.iter().try_for_each(|order| scripts::write_stores(&data_dir, order))?;
            let history = scripts::current_history(&data_dir);
            if let Some(path) = path {
                scripts::write_history(&history, &path)?;
            } else if state.backups.archive.is_none() && !state.upgrades.is_unused() {
                // It describes the WAL of another major version.
                howdah_pgdata::files::remove_if_there(&history)?;
            }
            if state.backups.running.as_ref().is_some_and(|run| run.task == StoreTask::Discard) {
                swap::remove_kept_data(&data_dir)?;
            }
            let tablespaces = tablespace_links(&data_dir)?;
            let free = free_bytes(tablespaces.iter().map(|(_, dir)| &**dir).chain([&*data_dir]));
            Ok((swap::kept_data(&data_dir)?.is_some(), free - free % SPACE_STEP))
        };
        let found = howdah_os::spawn_blocking(update).await??;
        self.publish(|facts| {
            (facts.has_previous_data, facts.free_bytes) = found;
            facts.certificate_name = Some(self.certificate_name());
        });
        Ok(())
    }

    pub(super) async fn help_leader(&self) {
        let mut changes = self.node.changes();
        loop {
            if let Err(why) = self.offer_segment().await {
                tracing::warn!(%why, "cannot archive a segment that the leader lacks");
                sleep(RETRY_PAUSE).await;
            }
            changes.next().await;
        }
    }

    async fn offer_segment(&self) -> Result<()> {
        let state = self.node.state();
        let lacks = self.own_archive(&state).is_some_and(|archive| archive.leader_lacks_next);
        let Some((archive, path)) = lacks.then(|| self.archive_of(&state)).flatten() else {
            self.publish_store(|facts| facts.has_segment = None);
            return Ok(());
        };
        let segment = archive.next;
        let next = path.after(archive.next);
        let (is_complete, delegated) = self.node.with_view(|view| {
            // A standby that streams has no diverged WAL.
            let is_complete = view.own.streaming_epoch == Some(state.epoch())
                && view.own.position.lsn >= next.lsn;
            (
                is_complete,
                view.leader().and_then(|leader| {
                    view.store_facts(leader, &self.config.destination)?.delegated.clone()
                }),
            )
        });
        let file = self.file_of(segment, &path).await?.filter(|_| is_complete);
        self.publish_store(|facts| facts.has_segment = Some((segment, file.is_some())));
        if file.is_none() || delegated != Some((self.node.me.clone(), segment)) {
            return Ok(());
        }
        let Some(file) = self.outgoing(segment, &path).await? else { return Ok(()) };
        self.push_segment(&file, segment, &path).await?;
        self.advance(state.epoch(), segment, next, ArchiveProgress::LeaderLacks).await
    }
}
