//! When a member that is leaving may be removed (rule S11).

use super::election::protection::Protection;
use crate::cluster::{Bootstrap, ClusterState};
use crate::ids::MemberName;
use crate::safety_rules::safety_rules;

impl ClusterState {
    /// Whether the removal of this member must wait.
    pub fn must_keep(&self, name: &MemberName) -> bool {
        let leads = self.held().is_some_and(|record| record.holder == *name);
        leads || self.needs_data_of(name) && safety_rules().removal_waits
    }

    /// Whether an election, now or later, may depend on this member's data. Without the member, it could close although
    /// acknowledged commits are missing (rule S11).
    fn needs_data_of(&self, name: &MemberName) -> bool {
        if !self.members.contains_key(name) {
            return false;
        }
        // Before the cluster has its first data, only the member that is providing this data is needed.
        if self.system_identifier().is_none() {
            return matches!(&self.bootstrap, Bootstrap::Granted { member, .. } if member == name);
        }
        // Without a leader, the next election may need any member.
        let has_leader = self.followable().is_some_and(|record| !record.evicted);
        if !has_leader {
            return true;
        }
        let may_have_only_copy = match self.protection() {
            Protection::Quorum(sync) => {
                let mut standbys = sync.elections.voters.iter().chain(&sync.complete);
                standbys.any(|standby| standby.member == *name)
            }
            // No standby is promised to have a commit.
            Protection::None | Protection::LeaderOnly => false,
        };
        let is_target = self.switchover.as_ref().is_some_and(|pending| pending.to == *name);
        may_have_only_copy || is_target
    }
}
