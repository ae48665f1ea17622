//! The preconditions of a change of the standby leader.

use super::preconditions::check;
use super::{Check, CheckDetail, Precondition};
use crate::cluster::standby_cluster::StandbyRefusal;
use crate::cluster::{Ineligible, OperationError};
use crate::ids::MemberName;
use crate::status::ClusterView;

impl ClusterView<'_> {
    /// Like [`Self::switchover_checks`], for a standby cluster. Nothing can be lost, so a failover is the same.
    pub fn standby_leader_checks(
        &self,
        named_leader: Option<&MemberName>,
        named_candidate: Option<&MemberName>,
    ) -> (Vec<Check>, Option<MemberName>) {
        self.standby_leader_checks_at(self.state.active_site(), named_leader, named_candidate)
    }

    /// Unless a candidate is named, the best member at this site is chosen.
    pub(super) fn standby_leader_checks_at(
        &self,
        site: Option<&str>,
        named_leader: Option<&MemberName>,
        named_candidate: Option<&MemberName>,
    ) -> (Vec<Check>, Option<MemberName>) {
        let mut checks = vec![self.has_majority()];
        let leader = self.state.standby_leader();
        if let Some((leader, named)) = leader.zip(named_leader) {
            let unmet =
                (leader != named).then(|| OperationError::OtherLeader { leader: leader.clone() });
            checks.push(check(
                Precondition::LeaderMatches,
                CheckDetail::Members(vec![leader.clone()]),
                unmet,
            ));
        }
        let able =
            self.state.members.keys().filter(|name| self.why_not_standby_leader(name).is_none());
        let able = able.filter(|name| site.is_none() || self.state.site_of(name) == site);
        let position = |name| self.recent_status(name).map(|status| status.position);
        let best = able.rev().max_by_key(|name| (self.state.is_fit(name), position(name)));
        let candidate = named_candidate.or(best);
        let unmet = candidate
            .map_or(Some(OperationError::NoCandidate), |name| self.why_not_standby_leader(name));
        let found = CheckDetail::Members(candidate.into_iter().cloned().collect());
        checks.push(check(Precondition::HasCandidate, found, unmet));
        (checks, candidate.cloned())
    }

    fn why_not_standby_leader(&self, name: &MemberName) -> Option<OperationError> {
        let state = self.state;
        let member = name.clone();
        let runs = |name| self.recent_status(name).is_some_and(|status| status.running);
        Some(if !state.members.contains_key(name) {
            OperationError::NoSuchMember { member: member.0 }
        } else if state.standby_leader() == Some(name) {
            OperationError::IsLeader { member }
        } else if self.recent_status(name).is_none() {
            OperationError::MemberUnreachable { member }
        } else if state.fenced.contains(name) {
            OperationError::CandidateNotReady { member, reason: Ineligible::Fenced }
        } else if !runs(name) && state.standby_leader().is_some_and(runs) {
            OperationError::StandbyCluster(StandbyRefusal::NotRunning(member))
        } else {
            return None;
        })
    }
}
