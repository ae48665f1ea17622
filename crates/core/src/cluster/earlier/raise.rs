//! What changes in the state when the feature level rises.

use std::collections::BTreeSet;

use super::Earlier;
use crate::cluster::ClusterState;
use crate::cluster::backup::{Archive, BACKUP, Backups};
use crate::cluster::sites::SITE;

impl ClusterState {
    /// The cluster's level is the highest one that all members support. It never decreases, because the log may already
    /// have entries that need it.
    pub(crate) fn raise_feature_level(&mut self) {
        let lowest = self.all_members().map(|(_, member)| member.feature_level).min().unwrap_or(0);
        self.raise_level_to(lowest);
    }

    pub(crate) fn raise_level_to(&mut self, level: u32) {
        let level = self.feature_level.max(level);
        // The user's own tag is recorded once. It then stays without a meaning until no member has it.
        if self.outgrows(Earlier::ForgetsOwnSiteTag, level) || self.has_own_site_tag {
            self.has_own_site_tag = self.ignores_site_tag();
        }
        if self.outgrows(Earlier::BackupsMayLackPages, level) {
            self.backups.repeat_incremental_backups();
        }
        self.feature_level = level;
    }

    /// Whether this rule ends with the rise to `level`.
    fn outgrows(&self, rule: Earlier, level: u32) -> bool {
        self.replays(rule) && level > rule.last_level()
    }

    /// Whether members have a tag `site` from before version 0.4.0, when it was one of the user's own. It names no site.
    pub fn ignores_site_tag(&self) -> bool {
        // The first member of a new cluster is registering.
        if self.feature_level == 0 && self.leader.is_none() {
            return false;
        }
        let is_in_use = self
            .all_members()
            .filter_map(|(_, member)| member.tags.other.get(SITE))
            .any(|value| !value.is_empty());
        if self.replays(Earlier::AnySiteTagIsOwn) {
            return is_in_use;
        }
        if self.replays(Earlier::DifferentSiteTagsAreOwn) {
            let values: BTreeSet<_> =
                self.all_members().map(|(_, member)| member.tags.site()).collect();
            return self.sites.is_none() && values.len() > 1;
        }
        self.has_own_site_tag && is_in_use
    }
}

impl Backups {
    /// If the newest backup of a store is incremental, the last time of the schedule becomes due again, so that a restore
    /// soon has a backup that lacks no pages.
    fn repeat_incremental_backups(&mut self) {
        let ends_with_incremental = |archive: &&Archive| {
            let mut results = self.results_in(&archive.destination, &BACKUP);
            results.find(|ended| ended.result.is_ok()).is_some_and(|ended| ended.run.task != BACKUP)
        };
        let affected = self.archives().filter(ends_with_incremental);
        let affected: Vec<String> = affected.map(|archive| archive.destination.clone()).collect();
        for archive in self.archive.iter_mut().chain(&mut self.other_archive) {
            if affected.contains(&archive.destination) {
                archive.backup_slot.0 = archive.backup_slot.0.saturating_sub(1);
            }
        }
    }
}
