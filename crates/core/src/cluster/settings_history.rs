//! The versions of the cluster-wide settings.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use crate::ids::{Epoch, WallTime};
use crate::settings::Settings;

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

/// Empty until the settings change for the first time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsHistory {
    /// Oldest first. The last one is in force.
    pub versions: VecDeque<SettingsVersion>,
    /// An operator has changed the `pg_hba` lines, so they also replace those of adopted data.
    pub hba_was_changed: bool,
    /// The epoch in which each permanent slot was defined, unless the cluster was created with it.
    pub slots_since: BTreeMap<String, Epoch>,
}

impl SettingsHistory {
    pub fn is_empty(&self) -> bool {
        self.versions.is_empty()
    }

    /// The number of the version in force.
    pub fn version(&self) -> u64 {
        self.versions.back().map_or(1, |version| version.number)
    }

    /// All versions that are kept. `current` are the settings in force.
    pub fn all(&self, current: &Settings) -> Vec<SettingsVersion> {
        if self.is_empty() { vec![first(current)] } else { self.versions.iter().cloned().collect() }
    }

    /// Whether the leader has not changed since this slot was defined.
    pub fn slot_is_new(&self, name: &str, epoch: Epoch) -> bool {
        epoch <= self.slots_since.get(name).copied().unwrap_or_default().max(Epoch(1))
    }

    /// Adds the version that follows `old`.
    pub(crate) fn add(&mut self, old: &Settings, new: SettingsVersion, epoch: Epoch) {
        if self.is_empty() {
            self.versions.push_back(first(old));
        }
        self.hba_was_changed |= old.pg_hba != new.settings.pg_hba;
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
