//! Skips the WAL positions that a consumer of a logical slot may have got from a failed leader.

use std::time::Duration;

use howdah_core::cluster::plans::skipped_wal;
use howdah_core::status::WalClock;
use howdah_os::volume::Space;
use howdah_pgdata::slots::{self, SlotChange};
use howdah_pgdata::versions;

use super::Slots;
use crate::error::RequestError;

/// A switch writes a whole segment.
const LIMIT: Duration = Duration::from_secs(60);
/// The slots retain what is skipped, and clients wait for it.
const MOST_BYTES: u64 = 4 << 30;

impl Slots {
    /// Called before a primary admits clients. If the distance is too long, the slots are dropped instead, so that their
    /// consumers fail rather than miss commits.
    pub(crate) async fn skip_lost_wal(&self, clock: &WalClock) -> Result<(), RequestError> {
        let state = self.context.state();
        let holds_consumers =
            versions::has_slot_sync(self.context.install().major) && state.settings.has_slots();
        let target = skipped_wal::target(&state, holds_consumers, |end, period| {
            clock.bytes_before(end, period)
        });
        let Some(target) = target else { return Ok(()) };
        if !state.kept_slots().any(|(_, slot)| slot.is_logical()) {
            return Ok(());
        }
        let session = self.sessions.session(LIMIT).await?;
        let probe = session.probe().await?;
        let logical: Vec<_> =
            probe.slots.iter().filter(|slot| !slot.physical && slot.is_usable()).collect();
        let Some(mut reached) = probe.flush_lsn.filter(|end| *end < target && !logical.is_empty())
        else {
            return Ok(());
        };
        let free = Space::of(&self.context.data_dir().join("pg_wal"))
            .map_or(u64::MAX, |space| space.free_bytes);
        let known_end =
            state.changes.back().map(|change| change.former_wal_lsn).unwrap_or_default();
        let most = MOST_BYTES.min(free / 2);
        if known_end.bytes_since(reached) > most {
            tracing::warn!(
                "dropping the logical slots, because their consumers can be up to {known_end}, and would skip commits"
            );
            let drops: Vec<_> =
                logical.iter().map(|slot| SlotChange::Drop(slot.name.clone())).collect();
            return Ok(slots::change(&session, &drops).await?);
        }
        let target = target.min(howdah_core::Lsn(reached.0 + most));
        tracing::info!(
            "skipping the WAL up to {target}, which consumers of logical slots may have got from the previous leader"
        );
        while reached < target {
            // A switch has no effect on an empty segment.
            session.execute("SELECT pg_current_xact_id()").await?;
            session.execute("SELECT pg_switch_wal()").await?;
            reached =
                session.row("SELECT pg_current_wal_insert_lsn()").await?.value(0, "a position")?;
        }
        Ok(())
    }
}
