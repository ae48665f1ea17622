//! The preconditions of the removal of a member, as `--dry-run` lists them.

use super::ClusterView;
use super::preconditions::{check, first_unmet};
use crate::MemberName;
use crate::membership::MembershipRefusal;
use crate::operation::{Check, Found, OperationError, Precondition};
use crate::voters::voters_for;

fn unless(precondition: Precondition, found: Found, refusal: Option<MembershipRefusal>) -> Check {
    check(precondition, found, refusal.map(OperationError::Membership))
}

impl ClusterView<'_> {
    /// `backup_host` is the member that has the directory of the backups.
    pub fn removal_checks(
        &self,
        name: &MemberName,
        backup_host: Option<&MemberName>,
    ) -> Vec<Check> {
        let is_unknown = self.state.any_member(name).is_none();
        let unknown = is_unknown.then(|| OperationError::NoSuchMember { member: name.0.clone() });
        let exists = check(Precondition::MemberExists, Found::Nothing, unknown);
        let mut checks = vec![self.has_majority(), exists];
        if is_unknown {
            return checks;
        }
        checks.push(self.majority_remains(name));
        if self.state.is_witness(name) {
            return checks;
        }
        let last =
            self.state.is_last_server(name).then(|| MembershipRefusal::LastServer(name.clone()));
        checks.push(unless(Precondition::ServerRemains, Found::Nothing, last));
        checks.extend(self.leader_checks(name));
        checks.extend(self.standbys_remain(name));
        checks.extend(backup_host.map(|host| {
            let refusal = (host == name).then(|| MembershipRefusal::HostsBackups(name.clone()));
            unless(Precondition::BackupsRemain, Found::Nothing, refusal)
        }));
        checks
    }

    fn majority_remains(&self, name: &MemberName) -> Check {
        let nodes = self.raft.voters.iter().chain(&self.raft.learners);
        let others = nodes.map(|node| MemberName::from(node.member.as_str()));
        let others: Vec<_> = others.filter(|it| it != name && !self.state.is_leaving(it)).collect();
        let is_reachable = |other: &&MemberName| self.recent_status(other).is_some();
        let votes = |other: &&MemberName| self.raft.voters.iter().any(|it| it.member == other.0);
        let voters = voters_for(others.iter().filter(|it| is_reachable(it) || votes(it)).count());
        let reachable = others.iter().filter(is_reachable).count().min(voters);
        let refusal = MembershipRefusal::NoMajorityAfter { reachable, voters };
        let found = Found::Voters { reachable, total: voters };
        unless(Precondition::MajorityRemains, found, (reachable * 2 <= voters).then_some(refusal))
    }

    /// The cluster needs a leader, and if that is the member, it must be able to hand over.
    fn leader_checks(&self, name: &MemberName) -> Vec<Check> {
        let (leader, has_data) = (self.leader(), self.state.system_identifier().is_some());
        let no_leader = (leader.is_none() && has_data).then_some(OperationError::NoLeader);
        let found = Found::Members(leader.into_iter().cloned().collect());
        let mut checks = vec![check(Precondition::HasLeader, found, no_leader)];
        if leader == Some(name) {
            let paused = MembershipRefusal::LeaderInMaintenanceMode(name.clone());
            let paused = self.state.pause_wanted.then_some(paused);
            checks.push(unless(Precondition::NotInMaintenanceMode, Found::Nothing, paused));
            let (of_switchover, candidate) = self.switchover_checks(None, None);
            let found = Found::Members(candidate.into_iter().collect());
            checks.push(check(Precondition::HasCandidate, found, first_unmet(&of_switchover)));
        }
        checks
    }

    /// A member for which no commit waits, and which does not stream, is not missed.
    fn standbys_remain(&self, name: &MemberName) -> Option<Check> {
        let (state, settings) = (self.state, &self.state.settings);
        let may_acknowledge = |other: &MemberName| {
            let is_up = self.recent_status(other).is_some_and(|status| {
                status.streaming_epoch.is_some() || self.leader() == Some(other)
            });
            is_up && state.members.get(other).is_some_and(|member| !member.tags.nosync)
        };
        if !settings.is_strict() || !(may_acknowledge(name) || state.must_keep(name)) {
            return None;
        }
        let others = state.members.keys().filter(|it| *it != name && may_acknowledge(it));
        // One of them is the leader.
        let (standbys, needed) = (others.count().saturating_sub(1), settings.sync_policy().count);
        let refusal = (standbys < needed).then_some(MembershipRefusal::TooFewStandbys { needed });
        let found = Found::State(format!("{standbys}, and commits wait for {needed}"));
        Some(unless(Precondition::StandbysRemain, found, refusal))
    }
}
