//! What changes in the state when the feature level rises.

use std::collections::BTreeSet;

use super::Earlier;
use crate::cluster::backup::{Archive, BACKUP, Backups};
use crate::cluster::sites::SITE;
use crate::cluster::{ClusterState, MemberRecord};
use crate::ids::MemberName;
use crate::level::PREVIOUS_LEVEL;

impl ClusterState {
    /// Whether the cluster has the level of a release before the previous one. A member of this version then only keeps the
    /// log, registers, and leaves PostgreSQL alone. The level is 0 until the first member has registered.
    pub fn is_too_old(&self) -> bool {
        (1..PREVIOUS_LEVEL).contains(&self.feature_level)
    }

    /// The members that keep the level too low.
    pub fn outdated_members(&self) -> Vec<MemberName> {
        let is_outdated = |(_, member): &(_, &MemberRecord)| member.feature_level < PREVIOUS_LEVEL;
        self.all_members().filter(is_outdated).map(|(name, _)| name.clone()).collect()
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::command::UpsertMember;
    use crate::cluster::earlier::rules::{V0_3_0, V0_4_0, V0_5_0};
    use crate::cluster::{Outcome, Tags};
    use crate::ids::WallTime;

    fn at(site: &str) -> Tags {
        Tags { other: [(SITE.to_owned(), site.to_owned())].into(), ..Tags::default() }
    }

    /// Registers members of this feature level, each with its tag.
    fn register(state: &mut ClusterState, feature_level: u32, members: &[(&str, &str)]) {
        for (name, site) in members {
            let member = MemberRecord { tags: at(site), feature_level, ..MemberRecord::default() };
            let command = UpsertMember { name: (*name).into(), member, at: WallTime(0) };
            assert_eq!(state.apply(1, command.into()), Outcome::Applied);
        }
    }
    fn upgraded(levels: &[u32], members: &[(&str, &str)]) -> ClusterState {
        let mut state = ClusterState::default();
        levels.iter().for_each(|level| register(&mut state, *level, members));
        state
    }
    #[test]
    fn the_users_own_tag_names_no_site_until_all_members_have_dropped_it() {
        for (levels, second) in [
            (&[V0_3_0, V0_5_0][..], "west"),
            (&[V0_3_0, V0_5_0], "east"),
            (&[V0_3_0, V0_4_0, V0_5_0], "west"),
        ] {
            let mut state = upgraded(levels, &[("a", "east"), ("b", second)]);
            for change in [("c", ""), ("c", "west"), ("a", "north"), ("a", ""), ("b", "")] {
                register(&mut state, V0_5_0, &[change]);
                assert!(
                    state.sites.is_none() && state.ignores_site_tag(),
                    "{levels:?}: {change:?}"
                );
            }
            register(&mut state, V0_5_0, &[("c", ""), ("d", "dr")]);
            assert_eq!(state.site_of(&"d".into()), Some("dr"), "{levels:?}");
        }
    }
    #[test]
    fn a_tag_from_version_0_4_0_or_later_names_a_site() {
        for levels in [&[V0_4_0, V0_5_0][..], &[V0_5_0]] {
            let state = upgraded(levels, &[("a", "east"), ("b", "west")]);
            assert_eq!(state.members_by_site().len(), 2, "{levels:?}");
            let mut state = upgraded(levels, &[("a", "east")]);
            register(&mut state, V0_5_0, &[("b", "west")]);
            assert_eq!(state.members_by_site().len(), 2, "{levels:?}");
        }
    }
    /// Members of version 0.4.0 apply the same log, and must get the same state.
    #[test]
    fn at_level_4_a_new_member_gives_the_users_own_tag_its_meaning() {
        let mut state = upgraded(&[V0_3_0, V0_4_0], &[("a", "east"), ("b", "west")]);
        assert!(state.sites.is_none() && state.ignores_site_tag());
        register(&mut state, V0_5_0, &[("c", "west")]);
        assert_eq!(state.members_by_site().len(), 2);
    }
}
