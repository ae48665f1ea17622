//! Keeps the physical replication slots as [`slots`] and docs/slots.md describe them.

pub mod logical;
pub mod permanent;
mod skip;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use howdah_core::member::cascade;
use howdah_core::status::Detector;
use howdah_core::{Lsn, Problem};
use howdah_pgdata::session::{Probe, Session, SessionError, Slot};
use howdah_pgdata::slots::{self, SlotChange};

use crate::configuration::Configuration;
use crate::context::Context;
use crate::data_directory::DataDirectory;
use crate::error::RequestError;
use crate::roles::Roles;
use crate::sessions::Sessions;
use permanent::difference;

/// How many logical slots a status names.
const NAMED_SLOTS: usize = 10;
const DROP_LIMIT: Duration = Duration::from_secs(4);

/// The replication slots. Their state is in PostgreSQL and in the replicated log.
pub struct Slots {
    pub(super) context: Arc<Context>,
    pub(super) data: Arc<DataDirectory>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) configuration: Arc<Configuration>,
    pub(super) roles: Arc<Roles>,
}

impl Slots {
    /// On a primary or a standby leader, creates missing and lost physical slots, and drops those of former members.
    pub(crate) async fn maintain_slots(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let state = self.context.state();
        // A state that does not contain this member may be incomplete. Slots that are still needed
        // would then be dropped.
        if !self.context.is_first_upstream(probe.in_recovery)
            || !state.members.contains_key(&self.context.config.name)
        {
            return Ok(());
        }
        let wanted = slots::wanted(&state, &self.context.config.name);
        for slot in probe.slots.iter().filter(|slot| wanted.contains(&slot.name) && slot.is_lost())
        {
            self.context.problems.add(Detector::SlotLost, Problem::SlotLost(slot.name.clone()));
        }
        slots::change(session, &slots::on_primary(&wanted, &probe.slots)).await
    }

    /// On a primary, the positions that the standbys' copies follow. They include one for this member, which needs
    /// WAL from the next leader.
    pub(super) fn slot_positions(&self, probe: &Probe) -> BTreeMap<String, Lsn> {
        let end = probe
            .flush_lsn
            .or(probe.replay_lsn)
            .filter(|_| self.context.is_first_upstream(probe.in_recovery));
        let (state, Some(end)) = (self.context.state(), end) else {
            return BTreeMap::new();
        };
        let is_kept =
            |slot: &&Slot| slots::is_of_member(slot) || state.kept_slot(&slot.name).is_some();
        let position = |slot: &Slot| if slot.physical { slot.restart } else { slot.confirmed };
        let kept = probe.slots.iter().filter(is_kept);
        let own =
            state.settings.has_slots().then(|| (slots::slot_name(&self.context.config.name), end));
        kept.filter_map(|slot| Some((slot.name.clone(), position(slot)?))).chain(own).collect()
    }

    pub(super) fn slots_left_behind(&self, probe: &Probe) -> Vec<String> {
        let copied = self.copied_slots(probe);
        let is_left =
            |slot: &&Slot| !slot.physical && slot.is_usable() && !copied.contains(&slot.name);
        probe.slots.iter().filter(is_left).map(|slot| slot.name.clone()).take(NAMED_SLOTS).collect()
    }

    /// See `MemberFacts::copied_slots`.
    pub(super) fn copied_slots(&self, probe: &Probe) -> BTreeSet<String> {
        let state = self.context.state();
        let me = &self.context.config.name;
        let has_sync = howdah_pgdata::versions::has_slot_sync(self.context.install().major);
        // PostgreSQL synchronizes a copy only through the standby's own slot on the primary.
        let can_sync = state.settings.has_slots() && cascade::upstreams(&state, me).is_empty();
        let of_leader = self.leaders_slots(probe).unwrap_or_default();
        let is_copied = |slot: &&Slot| match state.kept_slot(&slot.name) {
            _ if has_sync && !slot.physical => slot.failover && (can_sync || !probe.in_recovery),
            Some(_) if slot.physical => {
                let needed = of_leader.get(&slot.name).copied();
                slots::retains(slot, needed, self.data.known_segment_size())
                    && slots::wanted(&state, me).contains(&slot.name)
            }
            defined => defined.is_some_and(|defined| difference(slot, defined).is_none()),
        };
        let usable = probe.slots.iter().filter(|slot| slot.is_usable());
        usable.filter(is_copied).map(|slot| slot.name.clone()).collect()
    }

    /// On a standby, the positions of the leader's slots, if they are known.
    pub(super) fn leaders_slots(&self, probe: &Probe) -> Option<BTreeMap<String, Lsn>> {
        let state = self.context.state();
        let leader = state
            .first_upstream()
            .filter(|_| !self.context.is_first_upstream(probe.in_recovery))?;
        self.context.cluster.slot_positions(leader)
    }

    /// Advances the physical slots whose consumers are connected to another server.
    pub(crate) async fn follow_slots(
        &self,
        session: &Session,
        probe: &Probe,
    ) -> Result<(), SessionError> {
        let state = self.context.state();
        let me = &self.context.config.name;
        if !probe.in_recovery {
            return slots::change(session, &self.follow_unconnected_members(probe)).await;
        }
        let Some(mut positions) = self.leaders_slots(probe) else { return Ok(()) };
        // For `known_segment_size`.
        self.data.segment_size().await;
        let wanted = slots::wanted_on_standby(&state, me);
        positions.retain(|name, _| wanted.contains(name));
        let mut changes = slots::following(&positions, &probe.slots);
        let is_surplus = |slot: &&Slot| {
            slot.physical
                && state.settings.slots.contains_key(&slot.name)
                && !slots::has_copies(&state, me)
        };
        changes.extend(
            probe.slots.iter().filter(is_surplus).map(|slot| SlotChange::Drop(slot.name.clone())),
        );
        slots::change(session, &changes).await
    }

    /// The primary keeps the slot of a member that streams from a standby, because it may have to return.
    /// A member with a new copy no longer needs the WAL for its old data, which could cost it the slot.
    fn follow_unconnected_members(&self, probe: &Probe) -> Vec<SlotChange> {
        let state = self.context.state();
        let cluster = &self.context.cluster;
        let position = |name| {
            let cascades = !cascade::upstreams(&state, name).is_empty();
            let end = cluster.streamed_to(name).filter(|_| cascades).or(cluster.copied_to(name))?;
            Some((slots::slot_name(name), end))
        };
        let mut positions: BTreeMap<String, Lsn> =
            state.members.keys().filter_map(position).collect();
        let mut present = probe.slots.clone();
        present.retain(|slot| positions.contains_key(&slot.name));
        positions.retain(|name, _| present.iter().any(|slot| slot.name == *name));
        slots::following(&positions, &present)
    }

    /// Drops a slot that is no longer permanent, unless it is in use.
    pub async fn drop_slot(&self, name: &str) -> Result<(), RequestError> {
        let session = self.sessions.session(DROP_LIMIT).await?;
        slots::change(&session, &[SlotChange::Drop(name.to_owned())]).await?;
        self.remove_if_unloaded(name, &session.probe().await?)
    }
}
