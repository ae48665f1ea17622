//! What the members have found out about the permanent slots.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::ClusterState;
use crate::cluster::rules::apply::Entry;
use crate::cluster::settings::PermanentSlot;
use crate::cluster::settings_history::{FoundSlot, SlotState};
use crate::ids::{Epoch, MemberName, WallTime};

/// States whether a member has a slot. For a slot in the settings, only the leader does so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordSlot {
    /// The version of the settings that the member knew before it looked.
    pub seen: u64,
    pub member: MemberName,
    pub slot: String,
    pub exists: bool,
}

impl RecordSlot {
    /// Whether the command would change the state.
    pub fn is_news(&self, state: &ClusterState) -> bool {
        self.result(state).as_ref() != state.settings_history.slots.get(&self.slot)
    }

    /// What is known of the slot after this report; `None` if it can be forgotten.
    fn result(&self, state: &ClusterState) -> Option<SlotState> {
        let history = &state.settings_history;
        let known = history.slots.get(&self.slot).cloned();

        // Each member drops a removed slot once, so a slot that someone creates later under the same name remains.
        if let Some(SlotState::Removed { definition, mut left_on }) = known {
            left_on.retain(|name| state.members.contains_key(name));
            if !self.exists {
                left_on.retain(|name| *name != self.member);
            }
            return (!left_on.is_empty()).then_some(SlotState::Removed { definition, left_on });
        }
        if !state.settings.slots.get(&self.slot).is_some_and(PermanentSlot::is_logical) {
            return None;
        }
        if self.exists {
            return Some(SlotState::Created);
        }
        // The leader lacks the slot. It is awaited only if no leader has had it, because a consumer may otherwise rely on
        // it.
        if history.slot_is_new(&self.slot, state.epoch()) {
            return Some(SlotState::Awaited);
        }
        known
    }
}

impl Apply for RecordSlot {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let current = state.settings_history.version();
        if self.seen != current {
            return Err(Rejection::OtherSettings(current));
        }
        match self.result(state) {
            Some(result) => state.settings_history.slots.insert(self.slot, result),
            None => state.settings_history.slots.remove(&self.slot),
        };
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// The leader has a logical slot that the settings do not declare, or no longer has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFoundSlot {
    pub epoch: Epoch,
    pub slot: String,
    pub definition: Option<PermanentSlot>,
}

impl Apply for RecordFoundSlot {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self { epoch, slot, definition } = self;
        // The next leader looks for itself.
        if epoch != state.epoch() {
            return Ok(());
        }
        let is_declared = state.is_or_was_declared(&slot);
        let history = &mut state.settings_history;
        let known = history.found_slots.remove(&slot);
        match (definition, known) {
            _ if is_declared => {}
            (Some(definition), _) => {
                drop(history.found_slots.insert(slot, FoundSlot { definition, epoch }))
            }
            // Its user has dropped it. A slot that a change of leader has lost stays where it is, and is reported there.
            (None, Some(known)) if known.epoch == epoch => {
                let is_standby = |name: &&MemberName| {
                    state.leader.as_ref().is_none_or(|record| record.holder != **name)
                };
                let left_on: BTreeSet<_> =
                    state.members.keys().filter(is_standby).cloned().collect();
                if !left_on.is_empty() {
                    history
                        .slots
                        .insert(slot, SlotState::Removed { definition: known.definition, left_on });
                }
            }
            (None, _) => {}
        }
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Settings;
    use crate::ids::Epoch;

    fn change(state: &mut ClusterState, has_slot: bool) {
        let slot = PermanentSlot::Logical { database: "app".into(), plugin: "pgoutput".into() };
        let slots = has_slot.then_some(("cdc".to_owned(), slot)).into_iter().collect();
        let old = std::mem::replace(&mut state.settings, Settings { slots, ..Settings::default() });
        let members = state.members.keys().cloned().collect();
        state.settings_history.note_slots([&old, &state.settings], &members);
    }

    fn record(state: &mut ClusterState, member: &str, exists: bool) {
        let command = RecordSlot { seen: 1, member: member.into(), slot: "cdc".into(), exists };
        let result = command.result(state).map(|result| (command.slot, result));
        state.settings_history.slots = result.into_iter().collect();
    }

    #[test]
    fn a_slot_is_created_once_and_dropped_once_by_each_member() {
        let members = ["n1", "n2"].map(|name| (name.into(), Default::default())).into();
        let state = &mut ClusterState { members, ..ClusterState::default() };
        change(state, true);
        for (exists, is_new) in [(false, true), (true, false), (false, false)] {
            record(state, "n1", exists);
            assert_eq!(state.settings_history.slot_is_new("cdc", Epoch(9)), is_new);
        }
        change(state, false);
        record(state, "n1", false);
        let left =
            ["n1", "n2"].map(|name| state.settings_history.slots_to_drop(&name.into()).count());
        assert_eq!(left, [0, 1]);
        record(state, "n2", false);
        assert!(state.settings_history.is_empty());
    }
}
