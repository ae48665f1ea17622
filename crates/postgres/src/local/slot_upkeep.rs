//! Keeps the replication slots as [`slots`] and docs/slots.md describe them.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::reason::Diagnostic;
use howdah_core::settings::PermanentSlot;
use howdah_core::{Lsn, Problem};

use super::{LocalPostgres, RequestError};
use crate::problems::ProblemKind;
use crate::session::{self, Account, Probe, Session, SessionError};
use crate::slots::{self, SlotChange};
use crate::versions;

/// How many logical slots a status names.
const NAMED_SLOTS: usize = 10;
/// The creation of a logical slot waits for the transactions that are running.
const CREATION_LIMIT: Duration = Duration::from_secs(4);

impl LocalPostgres {
    /// On a primary, creates missing and lost physical slots, and drops those of former members.
    pub(crate) async fn maintain_slots(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let state = self.state();
        // A state that does not contain this member may be incomplete. Slots that are still needed
        // would then be dropped.
        if probe.in_recovery || !state.members.contains_key(&self.config.name) {
            return Ok(());
        }
        let wanted = slots::wanted(&state, &self.config.name);
        if let Some(slot) = probe.slots.iter().find(|it| wanted.contains(&it.name) && it.is_lost())
        {
            self.problems.set(ProblemKind::SlotLost, Some(Problem::SlotLost(slot.name.clone())));
        }
        slots::change(session, &slots::on_primary(&wanted, &probe.slots)).await
    }

    pub(super) fn slot_positions(&self, probe: &Probe) -> BTreeMap<String, Lsn> {
        let state = self.state();
        let is_kept = |slot: &&session::Slot| {
            slots::is_of_member(slot) || state.settings.slots.contains_key(&slot.name)
        };
        let kept = probe.slots.iter().filter(is_kept).filter(|_| !probe.in_recovery);
        kept.filter_map(|slot| Some((slot.name.clone(), slot.restart?))).collect()
    }

    pub(super) fn slots_left_behind(&self, probe: &Probe) -> Vec<String> {
        let is_synchronized = |name| {
            versions::has_slot_sync(self.install.major)
                && self.state().settings.slots.contains_key(name)
        };
        let logical =
            probe.slots.iter().filter(|slot| !slot.physical && !is_synchronized(&slot.name));
        logical.map(|slot| slot.name.clone()).take(NAMED_SLOTS).collect()
    }

    /// On a standby, follows the leader's physical slots, and drops its own former copy of a permanent logical slot.
    pub(crate) async fn copy_slots(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let state = self.state();
        let leader = state.held().filter(|_| probe.in_recovery);
        let Some(mut positions) = leader.and_then(|it| self.cluster.slot_positions(&it.holder))
        else {
            return Ok(());
        };
        for slot in probe.slots.iter().filter(|it| !it.physical && positions.contains_key(&it.name))
        {
            // Only newer versions have the column `synced`.
            let sql = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots s \
                       WHERE slot_name = $1 AND NOT active AND to_jsonb(s) ->> 'synced' IS DISTINCT FROM 'true'";
            session.query(sql, &[&slot.name]).await?;
        }
        let wanted = slots::wanted(&state, &self.config.name);
        positions.retain(|name, _| wanted.contains(name));
        slots::change(session, &slots::on_standby(&positions, &probe.slots)).await
    }

    /// On a primary, creates the permanent logical slots. One that was lost in a change of leader is only reported: with a
    /// new slot, its consumer would not notice that it misses changes.
    pub(crate) async fn create_logical_slots(&self, probe: &Probe) -> Option<Problem> {
        let (state, mut problem) = (self.state(), None);
        let is_missing =
            |name: &str| !probe.in_recovery && probe.slots.iter().all(|it| it.name != name);
        for (name, slot) in state.settings.slots.iter().filter(|(name, _)| is_missing(name)) {
            let PermanentSlot::Logical { database, plugin } = slot else { continue };
            let cause = if state.settings_history.slot_is_new(name, state.epoch()) {
                let Err(why) = self.create_logical_slot(name, database, plugin).await else {
                    continue;
                };
                Some(Diagnostic(why.to_string()))
            } else {
                None
            };
            problem = problem.or(Some(Problem::PermanentSlotMissing { slot: name.clone(), cause }));
        }
        problem
    }

    async fn create_logical_slot(
        &self,
        name: &str,
        database: &str,
        plugin: &str,
    ) -> Result<(), SessionError> {
        let (config, major) = (&self.config, self.install.major);
        let account = Account {
            user: &config.superuser,
            database: session::DATABASES[0],
            is_superuser: true,
            major,
        };
        let session = session::connect_to_database(
            &config.socket_dir,
            config.port,
            (account, database),
            CREATION_LIMIT,
        )
        .await?;
        let failover = if versions::has_slot_sync(major) { ", failover => true" } else { "" };
        let sql = format!(
            "SELECT pg_create_logical_replication_slot($1::text::name, $2::text::name{failover})::text"
        );
        session.query(&sql, &[&name, &plugin]).await.map(drop)
    }

    /// Drops a slot that is no longer permanent, unless it is in use.
    pub async fn drop_slot(&self, name: &str) -> Result<(), RequestError> {
        let session = self.session(CREATION_LIMIT).await?;
        Ok(slots::change(&session, &[SlotChange::Drop(name.to_owned())]).await?)
    }
}
