//! The versions of the cluster-wide settings.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use crate::cluster::ClusterState;
use crate::cluster::settings::{PermanentSlot, Settings};
use crate::ids::{Epoch, MemberName, WallTime};

/// The number of versions that are kept: the first one, and the latest ones.
pub const VERSIONS_KEPT: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsVersion {
    /// The settings with which the cluster was created are version 1.
    pub number: u64,
    /// Not known for version 1.
    pub at: WallTime,
    /// Who made the change; empty for version 1.
    pub by: String,
    pub settings: Settings,
}

/// What has become of a permanent slot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotState {
    /// A logical slot that no leader has had yet.
    Awaited,
    /// A leader has had this logical slot, so a consumer may rely on it.
    Created,
    /// It is no longer in the settings, and these members may still have it.
    Removed { definition: PermanentSlot, left_on: BTreeSet<MemberName> },
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsHistory {
    /// Oldest first. The last one is in force. Empty until the settings change for the first time.
    pub versions: VecDeque<SettingsVersion>,
    /// An operator has changed the `pg_hba` lines, so they also replace those of adopted data.
    pub hba_was_changed: bool,
    /// The first version with the lines of adopted data. The lines of the earlier ones were never in force.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adopted_hba: Option<AdoptedHba>,
    /// The epoch in which each permanent slot was defined, unless the cluster was created with it.
    pub slots_since: BTreeMap<String, Epoch>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub slots: BTreeMap<String, SlotState>,
    /// The logical slots of the leader that the settings do not declare.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub found_slots: BTreeMap<String, FoundSlot>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdoptedHba {
    pub version: u64,
    pub lines: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundSlot {
    pub definition: PermanentSlot,
    /// The last epoch whose leader has had it.
    pub epoch: Epoch,
}

impl ClusterState {
    /// The slots of other programs that the standbys copy: the declared ones, and the leader's logical ones.
    pub fn kept_slots(&self) -> impl Iterator<Item = (&String, &PermanentSlot)> {
        let found = self
            .settings_history
            .found_slots
            .iter()
            .filter(|(name, _)| !self.is_or_was_declared(name));
        self.settings.slots.iter().chain(found.map(|(name, slot)| (name, &slot.definition)))
    }

    pub fn kept_slot(&self, name: &str) -> Option<&PermanentSlot> {
        self.kept_slots().find_map(|(other, slot)| (other == name).then_some(slot))
    }

    /// Whether the settings have this slot, or members must still drop it.
    pub fn is_or_was_declared(&self, slot: &str) -> bool {
        self.settings.slots.contains_key(slot) || self.settings_history.slots.contains_key(slot)
    }
}

impl SettingsHistory {
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty() && self.slots.is_empty() && self.found_slots.is_empty()
    }

    /// The number of the version in force.
    pub fn version(&self) -> u64 {
        self.versions.back().map_or(1, |version| version.number)
    }

    /// All versions that are kept. `current` are the settings in force.
    pub fn all(&self, current: &Settings) -> Vec<SettingsVersion> {
        if self.versions.is_empty() {
            vec![first(current)]
        } else {
            self.versions.iter().cloned().collect()
        }
    }

    /// Whether this logical slot has never existed. Without a record, that is certain only if the leader has not changed
    /// since the slot was defined.
    pub fn slot_is_new(&self, name: &str, epoch: Epoch) -> bool {
        match self.slots.get(name) {
            Some(state) => *state == SlotState::Awaited,
            // A slot without an entry in `slots_since` dates from the creation of the cluster, whose first leader has epoch
            // 1.
            None => epoch <= self.slots_since.get(name).copied().unwrap_or_default().max(Epoch(1)),
        }
    }

    /// The removed slots that this member must drop.
    pub fn slots_to_drop<'a>(&'a self, member: &'a MemberName) -> impl Iterator<Item = &'a String> {
        self.slots.iter().filter_map(move |(name, state)| match state {
            SlotState::Removed { left_on, .. } if left_on.contains(member) => Some(name),
            _ => None,
        })
    }

    /// Notes which slots a change of the settings defines and removes.
    pub(crate) fn note_slots(
        &mut self,
        [old, new]: [&Settings; 2],
        members: &BTreeSet<MemberName>,
    ) {
        for (name, slot) in old.slots.iter().filter(|(name, _)| !new.slots.contains_key(*name)) {
            let removed = SlotState::Removed { definition: slot.clone(), left_on: members.clone() };
            self.slots.insert(name.clone(), removed);
        }
        for (name, slot) in
            new.slots.iter().filter(|(name, slot)| old.slots.get(*name) != Some(slot))
        {
            match slot {
                PermanentSlot::Physical => self.slots.remove(name),
                PermanentSlot::Logical { .. } => {
                    self.slots.insert(name.clone(), SlotState::Awaited)
                }
            };
        }
    }

    /// Adds the version that follows `old`.
    pub(crate) fn add(&mut self, old: &Settings, new: SettingsVersion, epoch: Epoch) {
        if self.versions.is_empty() {
            self.versions.push_back(first(old));
        }
        let slots = &new.settings.slots;
        self.slots_since.retain(|name, _| slots.contains_key(name));
        let defined = slots.iter().filter(|(name, slot)| old.slots.get(*name) != Some(slot));
        self.slots_since.extend(defined.map(|(name, _)| (name.clone(), epoch)));
        self.versions.push_back(new);
        if self.versions.len() > VERSIONS_KEPT {
            self.versions.remove(1);
        }
    }
}

fn first(settings: &Settings) -> SettingsVersion {
    SettingsVersion { number: 1, at: WallTime(0), by: String::new(), settings: settings.clone() }
}

/// Replaces the settings of version `seen`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSettings {
    pub seen: u64,
    pub settings: Settings,
    /// What has changed, for the event.
    pub keys: String,
    pub by: String,
    pub at: WallTime,
    /// The lines of `pg_hba` are a copy of the leader's adopted file, so such files stay in force.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_of_data: bool,
}
