//! Which members are known to have all acknowledged commits, so that an election can rely on their ballots.

use crate::ids::MemberName;
use crate::level::V0_3_0;
use crate::safety_rules::safety_rules;
use crate::state::{ClusterState, SyncRecord};
use crate::sync::choose::Mode;

/// What keeps an election from losing acknowledged commits (rule S7).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection<'a> {
    /// Nothing: replication is asynchronous.
    None,
    /// `synchronous_mode` is on, but no standby is recorded as synchronous. An election needs the ballot of one of
    /// [`ClusterState::last_leaders`].
    LeaderOnly,
    /// An election needs the ballots that the record requires.
    Quorum(&'a SyncRecord),
}

impl ClusterState {
    /// It follows from the settings, so that there is no moment without protection after a bootstrap, a restore, or a
    /// change of `synchronous_mode`.
    pub fn protection(&self) -> Protection<'_> {
        let is_wanted = self.settings.synchronous_mode != Mode::Off
            && self.feature_level >= V0_3_0
            && safety_rules().leader_only;
        match self.sync.record() {
            Some(sync) => Protection::Quorum(sync),
            None if is_wanted => Protection::LeaderOnly,
            None => Protection::None,
        }
    }

    /// The last leader that may have accepted writes, and the leaders since then, which began with all of its WAL.
    /// Leaders from before an accepted loss are omitted.
    pub fn last_leaders(&self) -> Vec<MemberName> {
        let mut leaders = Vec::new();
        for change in self.changes.iter().rev() {
            if !leaders.contains(&change.to) {
                leaders.push(change.to.clone());
            }
            if change.timeline.is_some() || change.allow_data_loss {
                break;
            }
        }
        leaders
    }
}
