//! Lets PostgreSQL work again after a failing store has filled the volume of `pg_wal`.

use std::time::Duration;

use howdah_core::Position;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::status::MemberState;
use howdah_os::spawn_blocking;
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::wal::archived;
use tokio::time::sleep;

use super::{QUERY_LIMIT, Worker};
use crate::Result;
use crate::reserve::Reserve;

const INTERVAL: Duration = Duration::from_secs(2);
/// The first checkpoint can only mark segments for the archive, and a standby needs one of the leader first.
const CHECKPOINTS: u32 = 3;
const CHECKPOINT_LIMIT: Duration = Duration::from_secs(600);

impl Worker {
    pub(super) async fn keep_room(&self) {
        let mut checkpoints_due = 0;
        loop {
            sleep(INTERVAL).await;
            match self.tend_reserve().await {
                Ok(true) => checkpoints_due = CHECKPOINTS,
                Ok(false) => {}
                Err(why) => tracing::debug!(%why, "cannot make room in pg_wal"),
            }
            // PostgreSQL's own checkpoint would come only after the reserve is used up.
            if checkpoints_due > 0 && self.request_checkpoint().await.is_ok() {
                checkpoints_due -= 1;
            }
        }
    }

    async fn request_checkpoint(&self) -> Result<()> {
        let session = self.postgres.sessions.session(QUERY_LIMIT).await?;
        Ok(Box::pin(session.checkpoint_if_allowed(CHECKPOINT_LIMIT)).await?)
    }

    /// Returns whether the reserve was released. That happens only when all WAL is archived, because PostgreSQL would otherwise
    /// fill this space, too.
    async fn tend_reserve(&self) -> Result<bool> {
        let state = self.node.state();
        let data_dir = self.node.data_dir().to_owned();
        let (Some(archive), Some(next)) = (state.backups.foremost(), state.archived_anywhere())
        else {
            return Ok(false);
        };
        let size = archive.segment_size;
        // A rewind needs WAL from before the last checkpoint.
        let has_data = self.node.with_view(|view| {
            view.own.system_identifier() == state.system_identifier()
                && view.own.state != MemberState::Rewinding
        });
        let path = WalPath::current(&state.timelines, size);
        let Some(path) = path.filter(|_| has_data && state.upgrades.attempt.is_none()) else {
            return Ok(false);
        };
        let dir = data_dir.clone();
        let if_full = move || {
            let reserve = Reserve::of(&dir, size);
            reserve.fill().map(|()| Some(reserve).filter(Reserve::is_volume_full))
        };
        let Some(reserve) = spawn_blocking(if_full).await?? else { return Ok(false) };
        let control = ControlData::read(self.postgres.install(), &data_dir).await?;
        spawn_blocking(move || {
            let is_own = |segment: Position| path.segment(segment.lsn) == segment;
            let is_archived = |segment: Position| is_own(segment) && segment.lsn < next.lsn;
            let removed = archived::remove_unneeded(&data_dir, (control.redo, size), is_archived)?;
            if removed > 0 {
                tracing::warn!("the volume of pg_wal is full; removed {removed} archived segments");
            }
            let is_waiting = archived::waiting(&data_dir, size)?.into_iter().any(is_own);
            let is_released = !is_waiting && reserve.is_volume_full() && reserve.release()?;
            if is_released {
                tracing::warn!(
                    "the volume of pg_wal is full, and its WAL is archived; using the reserve"
                );
            }
            Ok(is_released)
        })
        .await?
    }
}
