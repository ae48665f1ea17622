//! Whether commits wait even if no synchronous standby is available (rule S14).

use crate::cluster::ClusterState;
use crate::cluster::sync::Mode;
use crate::ids::MemberName;
use crate::level::V0_7_0;

impl ClusterState {
    /// Whether the present leader must not give up its synchronous standbys.
    pub fn is_strict(&self) -> bool {
        match &self.leader {
            Some(record) => self.is_strict_for(&record.holder),
            None => self.settings.is_always_strict(),
        }
    }

    /// The same for a member that is about to lead.
    pub fn is_strict_for(&self, leader: &MemberName) -> bool {
        // After a bootstrap or a restore, the standbys may need hours for their copies. The default does not stop the
        // writes for that time; it only keeps a protection that they have had.
        let is_protected = self.sync.record().is_some();
        self.settings.is_always_strict() || is_protected && self.is_strict_by_default(leader)
    }

    /// The value of `synchronous_mode_strict` that users see.
    pub fn shown_strict(&self) -> bool {
        let by_default = match &self.leader {
            Some(record) => self.is_strict_by_default(&record.holder),
            None => false,
        };
        self.settings.synchronous_mode_strict || by_default
    }

    fn is_strict_by_default(&self, leader: &MemberName) -> bool {
        self.settings.is_strict_unset()
            && self.settings.synchronous_mode != Mode::Off
            && self.feature_level >= V0_7_0
            && self.has_spare_standby(leader)
    }

    /// Whether commits can still wait for a standby when one has failed. A member counts also while it is stopped or
    /// fenced, because the other standby then has the only second copy.
    pub fn has_spare_standby(&self, leader: &MemberName) -> bool {
        let standbys = self.members.iter().filter(|(name, member)| {
            *name != leader
                && self.may_confirm_for(leader, name)
                && !member.tags.nofailover
                && member.tags.sync_priority > 0
        });
        standbys.count() >= 2
    }

    /// Whether the site of this member has no other server, so that no user expects its commits to wait.
    pub fn is_only_server(&self, name: &MemberName) -> bool {
        !self.members.keys().any(|other| other != name && self.are_at_same_site(name, other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::settings::NotStrict;
    use crate::cluster::sync::ElectionQuorum;
    use crate::cluster::{LeaderRecord, MemberRecord, SyncRecord, SyncState, Tags};
    use crate::ids::Epoch;

    fn cluster(standbys: &[&Tags]) -> ClusterState {
        let leader = Some(LeaderRecord { holder: "n0".into(), ..LeaderRecord::default() });
        let mut state = ClusterState { leader, feature_level: V0_7_0, ..ClusterState::default() };
        state.settings.synchronous_mode = Mode::Quorum;
        state.settings.not_strict = NotStrict::Unset;
        let elections = ElectionQuorum { votes: 1, voters: [].into() };
        let record = SyncRecord { epoch: Epoch(1), complete: [].into(), generation: 1, elections };
        state.sync = SyncState::Sync(record);
        state.members.insert("n0".into(), MemberRecord::default());
        for (index, tags) in standbys.iter().enumerate() {
            let member = MemberRecord { tags: (*tags).clone(), ..MemberRecord::default() };
            state.members.insert(MemberName(format!("s{index}")), member);
        }
        state
    }

    #[test]
    fn without_the_key_it_takes_two_standbys_that_may_be_synchronous() {
        let plain = Tags::default();
        assert!(cluster(&[&plain, &plain]).is_strict());
        assert!(!cluster(&[&plain]).is_strict());
        for other in [
            Tags { nosync: true, ..Tags::default() },
            Tags { nofailover: true, ..Tags::default() },
            Tags { sync_priority: 0, ..Tags::default() },
            Tags::default().leaving(),
        ] {
            assert!(!cluster(&[&plain, &other]).is_strict(), "{other:?}");
            assert!(cluster(&[&plain, &plain, &other]).is_strict(), "{other:?}");
        }
        let mut fenced = cluster(&[&plain, &plain]);
        fenced.fenced.insert("s0".into());
        assert!(fenced.is_strict());
    }

    #[test]
    fn a_written_value_stays_and_only_it_waits_for_the_first_copy() {
        let plain = Tags::default();
        let mut state = cluster(&[&plain, &plain]);
        state.settings.not_strict = NotStrict::Written;
        assert!(!state.is_strict() && !state.shown_strict());
        state.settings.not_strict = NotStrict::Unset;
        state.sync = SyncState::default();
        assert!(!state.is_strict() && state.shown_strict());
        state.settings.synchronous_mode_strict = true;
        assert!(state.is_strict());
    }
}
