//! Keeps copies of the logical slots on the standbys.
//!
//! From version 17 on, PostgreSQL synchronizes the copies. Before, Howdah does what Patroni does: it copies the slot's file
//! from the primary, restarts the standby, and then advances the copy.

use std::path::PathBuf;
use std::time::Duration;

use howdah_core::Lsn;
use howdah_core::cluster::settings::PermanentSlot;
use howdah_pgdata::create::rewind;
use howdah_pgdata::files::{self, IoContext as _};
use howdah_pgdata::session::{self, Probe, Session, SessionError, Slot};
use howdah_pgdata::slots::{self, SlotChange};
use howdah_pgdata::versions;
use tokio::time::{Instant, sleep};

use super::Slots;
use super::permanent::difference;
use crate::data_directory::oldest_wal::oldest_wal;
use crate::error::RequestError;

pub(super) const LIMIT: Duration = Duration::from_secs(4);
/// Advancing a slot reads all WAL in between, and keeps no progress if it is cancelled.
const ADVANCE_LIMIT: Duration = Duration::from_secs(3600);
/// How long a standby waits for the WAL of a slot that it is copying, before it begins again.
const REPLAY_LIMIT: Duration = Duration::from_secs(10);
/// The SQLSTATE if the WAL of a slot was removed.
const NO_SUCH_FILE: &str = "58P01";

/// A logical slot that the standbys copy.
#[derive(PartialEq, Eq)]
pub(super) struct Definition {
    pub name: String,
    pub database: String,
    pub plugin: String,
}

pub(super) fn find<'a>(probe: &'a Probe, name: &str) -> Option<&'a Slot> {
    probe.slots.iter().find(|slot| slot.name == name)
}

impl Slots {
    pub(super) fn definitions(&self) -> Vec<Definition> {
        let logical = |(name, slot): (&String, &PermanentSlot)| match slot.clone() {
            PermanentSlot::Logical { database, plugin } => {
                Some(Definition { name: name.clone(), database, plugin })
            }
            PermanentSlot::Physical => None,
        };
        self.context.state().kept_slots().filter_map(logical).collect()
    }

    fn slot_dir(&self, name: &str) -> PathBuf {
        self.context.data_dir().join("pg_replslot").join(name)
    }

    /// The copies on disk that the running server does not know.
    pub(crate) fn unloaded_slots(&self, probe: &Probe) -> Vec<String> {
        let names = self.definitions().into_iter().map(|slot| slot.name);
        let is_copied = |name: &str| {
            !versions::has_slot_sync(self.context.install().major) && self.slot_dir(name).exists()
        };
        names.filter(|name| find(probe, name).is_none() && is_copied(name)).collect()
    }

    /// A later start would load an outdated slot.
    pub(super) fn remove_if_unloaded(&self, name: &str, probe: &Probe) -> Result<(), RequestError> {
        if find(probe, name).is_none() && !versions::has_slot_sync(self.context.install().major) {
            files::remove_tree(&self.slot_dir(name))?;
        }
        Ok(())
    }

    pub(crate) fn lacks_logical_slot(&self, probe: &Probe) -> bool {
        let copied = self.copied_slots(probe);
        self.definitions().iter().any(|definition| !copied.contains(&definition.name))
    }

    /// On a standby, creates, advances and drops the copies. This can take minutes.
    pub(super) async fn follow_logical_slots(&self) -> Result<(), RequestError> {
        let mut result = Ok(());
        for slot in self.definitions() {
            result = result.and(self.follow_logical_slot(&slot).await);
        }
        result
    }

    /// On a standby, drops the slots that keep PostgreSQL from synchronizing those of the leader: they have the same name,
    /// but are from this server's time as the primary, or from Patroni.
    pub(super) async fn make_way_for_copies(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let state = self.context.state();
        let Some(leader) = state.followable() else { return Ok(()) };
        let of_leader = self.context.cluster.copied_slots(&leader.holder).unwrap_or_default();
        let is_in_the_way = |slot: &&Slot| {
            let is_same = slot.failover || state.kept_slot(&slot.name).is_some();
            !slot.physical && !slot.synced && is_same && of_leader.contains(&slot.name)
        };
        let drops = probe
            .slots
            .iter()
            .filter(is_in_the_way)
            .map(|slot| SlotChange::Drop(slot.name.clone()));
        slots::change(session, &drops.collect::<Vec<_>>()).await
    }

    /// A server that has belonged to the source can still have its logical slots, which would retain WAL forever. Slots that a
    /// user may have created on this standby stay.
    pub(super) async fn drop_slots_of_source(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let can_be_own = |slot: &Slot| {
            versions::decodes_on_standby(self.context.install().major) && !slot.failover
        };
        let inherited = probe
            .slots
            .iter()
            .filter(|slot| !slot.physical && !slot.active && !slot.synced && !can_be_own(slot));
        slots::change(
            session,
            &inherited.map(|slot| SlotChange::Drop(slot.name.clone())).collect::<Vec<_>>(),
        )
        .await
    }

    async fn follow_logical_slot(&self, slot: &Definition) -> Result<(), RequestError> {
        let session = &self.sessions.session(LIMIT).await?;
        let probe = &session.probe().await?;
        if !probe.in_recovery {
            return Ok(());
        }
        let Some(target) =
            self.leaders_slots(probe).and_then(|mut positions| positions.remove(&slot.name))
        else {
            return Ok(());
        };
        let copies = slots::has_copies(&self.context.state(), &self.context.config.name);
        let is_useful = match find(probe, &slot.name) {
            None if copies => return self.copy_slot(session, probe, &slot.name).await,
            Some(own) if self.is_outdated_copy(own) => false,
            Some(own) if copies => !own.is_lost() && self.advance(slot, own, target).await?,
            own => own.is_none(),
        };
        if !is_useful {
            slots::change(session, &[SlotChange::Drop(slot.name.clone())]).await?;
        }
        Ok(())
    }

    /// Whether the leader's slot was replaced by one in another database, or with another plugin.
    fn is_outdated_copy(&self, own: &Slot) -> bool {
        let state = self.context.state();
        let of_leader =
            state.held().and_then(|record| self.context.cluster.copied_slots(&record.holder));
        of_leader.is_some_and(|as_defined| as_defined.contains(&own.name))
            && state.kept_slot(&own.name).is_some_and(|slot| difference(own, slot).is_some())
    }

    /// Returns `false` if the copy can never be advanced.
    async fn advance(&self, slot: &Definition, own: &Slot, to: Lsn) -> Result<bool, SessionError> {
        if own.confirmed >= Some(to) {
            return Ok(true);
        }
        let session = self.sessions.session_in(&slot.database, ADVANCE_LIMIT).await?;
        match slots::change(&session, &[SlotChange::Advance(slot.name.clone(), to)]).await {
            Err(SessionError::Statement { code, .. }) if code == NO_SUCH_FILE => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Copies the slot's file, as soon as this standby has the WAL that the slot needs.
    async fn copy_slot(
        &self,
        session: &Session,
        probe: &Probe,
        name: &str,
    ) -> Result<(), RequestError> {
        // Otherwise, PostgreSQL would not start with the copy, or would invalidate it.
        let unloaded = self.unloaded_slots(probe).len();
        let can_load = format!(
            "SELECT current_setting('wal_level') = 'logical' AND current_setting('hot_standby_feedback')::bool \
             AND count(*) + {unloaded} < current_setting('max_replication_slots')::int FROM pg_replication_slots"
        );
        let is_pending = self.configuration.pending_restart().contains_key("wal_level");
        if self.slot_dir(name).exists()
            || is_pending
            || !session.row(&can_load).await?.flag(0, "free slots")?
        {
            return Ok(());
        }
        let Some(oldest) = oldest_wal(&self.data, self.context.data_dir()).await else {
            return Ok(());
        };
        let state = self.context.state();
        let Some(leader) = state.held() else { return Ok(()) };
        let source = self.roles.source(
            &leader.holder,
            &self.context.config.postgresql.authentication.rewind.username,
        )?;
        let leader = rewind::connect(&source, &self.roles.passwords()?.1, LIMIT).await?;
        let sql = "SELECT pg_read_binary_file('pg_replslot/' || slot_name || '/state'), confirmed_flush_lsn::text
            FROM pg_replication_slots WHERE slot_name = $1 AND restart_lsn >= $2::text::pg_lsn AND confirmed_flush_lsn IS NOT NULL";
        let rows = leader.query(sql, &[&name, &oldest.to_string()]).await?;
        let Some(row) = rows.first() else { return Ok(()) };
        // Under steady writes, a fast consumer is always ahead of where the replay was before this query.
        if !replays_soon(session, session::get(row, 1, "its position")?).await? {
            return Ok(());
        }
        // PostgreSQL removes a directory with this suffix when it starts.
        let unfinished = self.slot_dir(&format!("{name}.tmp"));
        std::fs::create_dir_all(&unfinished).context("create", &unfinished)?;
        files::write_atomic(&unfinished.join("state"), session::get(row, 0, "a slot")?, 0o600)?;
        std::fs::rename(&unfinished, self.slot_dir(name)).context("rename", &unfinished)?;
        tracing::info!(slot = name, "copied a logical slot from the leader");
        Ok(files::sync_parent(&unfinished)?)
    }
}

/// Whether this standby replays the WAL up to this position within [`REPLAY_LIMIT`].
async fn replays_soon(session: &Session, position: &str) -> Result<bool, SessionError> {
    let sql = "SELECT WHERE pg_is_in_recovery() AND pg_last_wal_replay_lsn() >= $1::text::pg_lsn";
    let began = Instant::now();
    while began.elapsed() < REPLAY_LIMIT {
        if !session.query(sql, &[&position]).await?.is_empty() {
            return Ok(true);
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(false)
}
