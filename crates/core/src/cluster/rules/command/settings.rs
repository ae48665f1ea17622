//! Changes of the cluster-wide settings.
//!
//! Only the settings change here. The holder of the lease then changes its `ttl` and the synchronous standbys, in the
//! order that rules S2 and S8 require.

use super::{Apply, Rejection};
use crate::cluster::earlier::Earlier;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::cluster::settings_history::{AdoptedHba, ChangeSettings, SettingsVersion};
use crate::cluster::sync::Mode;
use crate::cluster::{ClusterState, EventDetail};
use crate::ids::{MemberName, WallTime};
use crate::text::clip;
use crate::timings::Timings;

impl Apply for ChangeSettings {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Settings)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { seen, settings, mut keys, mut by, at, is_of_data } = self;
        let current = state.settings_history.version();
        if seen != current {
            return Err(Rejection::OtherSettings(current));
        }
        let number = seen.checked_add(1).ok_or(Rejection::OtherSettings(current))?;
        // The timers of Raft follow from the profile, and cannot change while it runs.
        if settings.profile != state.settings.profile
            || Timings::for_profile(settings.profile, settings.ttl()).is_err()
        {
            return Err(Rejection::InvalidTimings);
        }
        // A change of the settings neither begins nor ends a standby cluster. Only a promotion ends it.
        if settings.standby_cluster.is_some() != state.is_standby_cluster() {
            return Err(Rejection::OtherSettings(current));
        }
        clip(&mut by);
        clip(&mut keys);
        let old = std::mem::replace(&mut state.settings, settings.clone());
        let epoch = state.epoch();
        if !state.replays(Earlier::ForgetsRemovedSlots) {
            let members = state.members.keys().cloned().collect();
            state.settings_history.note_slots([&old, &settings], &members);
        }
        // Commits were acknowledged under the old mode, so an open election keeps its protection (rule S7).
        if !state.replays(Earlier::ModeOffEndsProtection)
            && let Some(open) = &mut state.election
        {
            open.was_synchronous |= old.synchronous_mode != Mode::Off;
        }
        state.settings_history.hba_was_changed |= old.pg_hba != settings.pg_hba && !is_of_data;
        if is_of_data {
            let first = AdoptedHba { version: number, lines: settings.pg_hba.clone() };
            state.settings_history.adopted_hba.get_or_insert(first);
        }
        state.settings_history.add(
            &old,
            SettingsVersion { number, at, by: by.clone(), settings },
            epoch,
        );
        let event = EventDetail::SettingsChanged { version: number, keys, by };
        entry.record(state, at, &MemberName::default(), event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Settings;
    use crate::cluster::command::{Command, OpenElection};
    use crate::cluster::rules::election::protection::Protection;
    use crate::cluster::settings::PermanentSlot;
    use crate::cluster::settings_history::VERSIONS_KEPT;
    use crate::cluster::{LeaderRecord, MemberRecord, OpenReason, Outcome};
    use crate::ids::Epoch;

    fn change(state: &mut ClusterState, seen: u64, settings: Settings) -> Outcome {
        let (keys, by) = (String::new(), "ann".to_owned());
        state.apply(
            seen,
            Command::from(ChangeSettings {
                seen,
                settings,
                keys,
                by,
                at: WallTime(0),
                is_of_data: false,
            }),
        )
    }

    fn with_ttl(ttl_ms: u64) -> Settings {
        Settings { ttl_ms, ..Settings::default() }
    }

    #[test]
    fn an_open_election_keeps_its_protection_when_the_mode_is_turned_off() {
        let settings = Settings { synchronous_mode: Mode::Quorum, ..Settings::default() };
        let leader = Some(LeaderRecord::default());
        let mut state = ClusterState {
            settings,
            leader,
            feature_level: crate::FEATURE_LEVEL,
            ..Default::default()
        };
        let open = OpenElection {
            observed_epoch: Epoch(0),
            observed_renewals: 0,
            reason: OpenReason::Released,
            by: "n1".into(),
            at: WallTime(0),
        };
        state.members.insert(
            "n1".into(),
            MemberRecord { feature_level: crate::FEATURE_LEVEL, ..MemberRecord::default() },
        );
        assert_eq!(state.apply(1, Command::from(open)), Outcome::Applied);
        assert_eq!(change(&mut state, 1, Settings::default()), Outcome::Applied);
        assert_eq!(state.protection(), Protection::LeaderOnly);
        state.election = None;
        assert_eq!(state.protection(), Protection::None);
    }

    #[test]
    fn a_change_needs_the_current_version_and_a_safe_ttl() {
        let mut state = ClusterState::default();
        assert_eq!(change(&mut state, 1, with_ttl(6000)), Outcome::Applied);
        let before = state.clone();
        let stale = Outcome::Rejected(Rejection::OtherSettings(2));
        assert_eq!(change(&mut state, 1, with_ttl(7000)), stale);
        let unsafe_ttl = Outcome::Rejected(Rejection::InvalidTimings);
        assert_eq!(change(&mut state, 2, with_ttl(3000)), unsafe_ttl);
        assert_eq!(state, before);
    }

    #[test]
    fn the_first_and_the_latest_versions_are_kept() {
        let mut state = ClusterState::default();
        for seen in 1..=30 {
            change(&mut state, seen, with_ttl(5000 + seen));
        }
        let all = state.settings_history.all(&state.settings);
        assert_eq!((all.len(), all[0].number, all[1].number), (VERSIONS_KEPT, 1, 13));
        assert_eq!((all[0].settings.ttl_ms, state.settings.ttl_ms), (5000, 5030));
    }

    #[test]
    fn a_slot_is_new_only_in_the_epoch_of_its_definition() {
        let leader = Some(LeaderRecord { epoch: Epoch(4), ..LeaderRecord::default() });
        let mut state = ClusterState { leader, ..ClusterState::default() };
        state.settings.slots.insert("first".into(), PermanentSlot::Physical);
        let mut settings = state.settings.clone();
        settings.slots.insert("later".into(), PermanentSlot::Physical);
        change(&mut state, 1, settings);
        let is_new = |name, epoch| state.settings_history.slot_is_new(name, Epoch(epoch));
        assert!(is_new("first", 1) && !is_new("first", 4));
        assert!(is_new("later", 4) && !is_new("later", 5));
    }
}
