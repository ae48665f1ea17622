//! The parameters that follow from the replication slots and the data. They can change although no setting does.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use howdah_core::member::cascade::{self, SYNC_SLOTS as SYNC, may_have_copies};
use howdah_pgdata::conf::adopted_values;
use howdah_pgdata::conf::settings::{boolean, parse_sync_names};
use howdah_pgdata::create::needs;
use howdah_pgdata::slots::slot_name;
use howdah_pgdata::versions;

use super::Configuration;
use crate::error::RequestError;

/// What was derived when the files were written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Derived {
    parameters: BTreeMap<String, String>,
    pub awaited_slots: Option<String>,
    /// See `PgSettings::is_awaited`.
    pub is_awaited: bool,
    /// The leader has no place for this member's slot. Commits may wait for this member, so it streams without one.
    pub lacks_slot: bool,
    session_libraries: Option<String>,
    has_room_for_slots: bool,
}

impl Configuration {
    /// Whether PostgreSQL copies logical slots to the standbys.
    pub(super) fn syncs_slots(&self, configured: &BTreeMap<String, String>) -> bool {
        let is_requested = configured.get(SYNC).is_some_and(|value| boolean(value) == Some(true));
        versions::has_slot_sync(self.context.install().major)
            && !self.context.state().is_standby_cluster()
            && (is_requested || may_have_copies(&self.context.state()))
    }

    /// The values that replace or complete the `configured` ones.
    pub(super) fn derived_parameters(
        &self,
        configured: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let mut derived = adopted_values::kept(&self.context.config.postgresql.data_dir);
        derived.retain(|name, _| !configured.contains_key(name));
        let wanted = configured
            .iter()
            .chain(&derived)
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        let major = self.context.install().major;
        let needs =
            needs::unmet(&self.context.config.postgresql.data_dir, major, &wanted).into_iter();
        derived.extend(needs.map(|need| (need.name.to_owned(), need.value)));
        // Behind another standby, PostgreSQL can neither advance nor drop its copies. Without feedback, vacuum invalidates them.
        if versions::has_slot_sync(major)
            && !cascade::upstreams(&self.context.state(), &self.context.config.name).is_empty()
        {
            return derived;
        }
        // Otherwise, vacuum would remove rows of the catalog that the copies need.
        if may_have_copies(&self.context.state()) {
            derived.insert("hot_standby_feedback".to_owned(), "on".to_owned());
        }
        // With a lower `wal_level`, now or after the next start, some minor releases end the postmaster of a standby.
        let level = derived.get("wal_level").or(configured.get("wal_level"));
        let is_logical = (versions::decodes_on_demand(major)
            || level.is_some_and(|level| level.eq_ignore_ascii_case("logical")))
            && self.has_logical_wal.load(Ordering::Relaxed);
        if is_logical && self.syncs_slots(configured) && !configured.contains_key(SYNC) {
            derived.insert(SYNC.to_owned(), "on".to_owned());
        }
        derived
    }

    /// The leader's `synchronized_standby_slots`. A consumer that got WAL which a failover loses would continue beyond the
    /// fork point, and skip commits. The parameter has no quorum, so it names all standbys for which commits can wait.
    fn awaited_slots(
        &self,
        configured: &BTreeMap<String, String>,
        sync_names: &str,
    ) -> Option<String> {
        let state = self.context.state();
        let me = &self.context.config.name;
        let applies = state.leader.as_ref().is_some_and(|record| record.holder == *me)
            && state.settings.has_slots()
            && self.syncs_slots(configured)
            && !configured.contains_key("synchronized_standby_slots");
        let quorum = parse_sync_names(sync_names).filter(|quorum| applies && quorum.acks > 0)?;
        let slots: Vec<String> = if quorum.is_blocked() {
            let others = state
                .members
                .iter()
                .filter(|(name, member)| *name != me && !member.tags.nostream());
            others.map(|(name, _)| slot_name(name)).collect()
        } else {
            quorum.standbys.iter().map(|standby| slot_name(&standby.member)).collect()
        };
        Some(slots.join(","))
    }

    pub(super) fn derived(&self, sync_names: &str) -> Derived {
        let configured = self.parameters();
        let state = self.context.state();
        let follows = state.held().is_some_and(|record| record.holder != self.context.config.name);
        Derived {
            parameters: self.derived_parameters(&configured),
            awaited_slots: self.awaited_slots(&configured, sync_names),
            is_awaited: follows && state.barrier_pending(),
            lacks_slot: state
                .first_upstream()
                .is_some_and(|leader| self.context.lacks_slot_on(leader)),
            session_libraries: self.session_libraries.lock().clone(),
            has_room_for_slots: self.has_room_for_slots(),
        }
    }

    /// See `PgSettings::has_room_for_slots`.
    pub(crate) fn has_room_for_slots(&self) -> bool {
        let data_dir = &self.context.config.postgresql.data_dir;
        let volume = howdah_os::volume::Space::of(&data_dir.join("pg_wal"));
        volume.is_ok_and(|volume| howdah_pgdata::slots::has_room(&volume))
    }

    /// Writes the files again if a derived value has changed.
    pub(crate) async fn update_derived(&self, is_primary: bool) -> Result<(), RequestError> {
        let derived = self.derived(&self.last_written().0.synchronous_standby_names);
        // A new agent does not know the source of a standby until it has written the files for it.

        let is_outdated = match &*self.last_derived.lock() {
            Some(written) => *written != derived,
            None => is_primary && derived != Derived::default(),
        };
        if is_outdated {
            self.judge_parameters().await?;
            self.rewrite_files().await?;
        }
        Ok(())
    }
}
