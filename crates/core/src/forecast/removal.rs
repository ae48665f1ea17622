//! The preconditions of the removal of a member, as `--dry-run` lists them.

use std::collections::BTreeSet;

use super::preconditions::{check, first_unmet};
use super::{Check, Found, Precondition};
use crate::cluster::activity::Request;
use crate::cluster::membership::MembershipRefusal;
use crate::cluster::voters::voters_for;
use crate::cluster::{OperationError, Settings};
use crate::ids::MemberName;
use crate::status::ClusterView;

fn unless(precondition: Precondition, found: Found, refusal: Option<MembershipRefusal>) -> Check {
    check(precondition, found, refusal.map(OperationError::Membership))
}

/// What comes next if several members are to be removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    Done,
    Begin(MemberName),
    Leaving(MemberName),
    Blocked(OperationError),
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
        checks.extend(self.state.admission_checks(Request::for_removal(self.state, name), &[]));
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

    /// Members that are unreachable go first, and the leader goes last, so that it hands over only once.
    pub fn next_removal(
        &self,
        names: &BTreeSet<MemberName>,
        backup_host: Option<&MemberName>,
    ) -> Removal {
        let nodes = self.raft.voters.iter().chain(&self.raft.learners);
        let is_leaving = |name: &&MemberName| {
            let is_removed = self.state.any_member(name).is_none();
            self.state.is_leaving(name)
                || is_removed && nodes.clone().any(|node| node.member == name.0)
        };
        if let Some(name) = names.iter().find(is_leaving) {
            return Removal::Leaving(name.clone());
        }
        let remaining = names.iter().filter(|name| self.state.any_member(name).is_some());
        let rank =
            |name: &&MemberName| (self.recent_status(name).is_some(), self.leader() == Some(name));
        let Some(name) = remaining.min_by_key(rank) else { return Removal::Done };
        first_unmet(&self.removal_checks(name, backup_host))
            .map_or_else(|| Removal::Begin(name.clone()), Removal::Blocked)
    }

    /// Why the cluster cannot do without all these members, once `added` new ones have joined and it has these settings.
    pub fn obstacle_to_removals(
        &self,
        (added, removed): (usize, &BTreeSet<MemberName>),
        settings: &Settings,
        backup_host: Option<&MemberName>,
    ) -> Option<OperationError> {
        let (state, last) = (self.state, removed.last()?);
        let stays = |name: &&MemberName| !removed.contains(*name) && !state.is_leaving(name);
        let servers = state.members.keys().filter(stays);
        let others: Vec<_> = state.all_members().map(|(name, _)| name).filter(stays).collect();
        let (reachable, voters) = self.voters_among(&others, added);
        let needed = settings.sync_policy().count;
        let acknowledging = servers.clone().filter(|name| self.may_acknowledge(name)).count();
        let is_missed = |name: &MemberName| self.may_acknowledge(name) || state.must_keep(name);
        let leaves = self.leader().filter(|leader| removed.contains(*leader));
        let may_lead = |name: &MemberName| {
            state.restrictions(name).permit_leading()
                && state.site_may_lead(name)
                && self.recent_status(name).is_some()
        };
        let refusal = if servers.clone().count() + added == 0 {
            MembershipRefusal::LastServer(last.clone())
        } else if let Some(host) = backup_host.filter(|host| removed.contains(*host)) {
            MembershipRefusal::HostsBackups(host.clone())
        } else if reachable * 2 <= voters {
            MembershipRefusal::NoMajorityAfter { reachable, voters }
        } else if settings.is_strict()
            && removed.iter().any(is_missed)
            && acknowledging + added <= needed
        {
            MembershipRefusal::TooFewStandbys { needed }
        } else if let Some(leader) = leaves.filter(|_| state.pause_wanted) {
            MembershipRefusal::LeaderInMaintenanceMode(leader.clone())
        } else {
            let lacks_successor = leaves.is_some() && added == 0 && !servers.clone().any(may_lead);
            let lacks_leader = self.leader().is_none() && state.system_identifier().is_some();
            let no_candidate = lacks_successor.then_some(OperationError::NoCandidate);
            return no_candidate.or(lacks_leader.then_some(OperationError::NoLeader));
        };
        Some(OperationError::Membership(refusal))
    }

    /// How many voters are reachable, and how many there are, in a group of these members and of `added` reachable ones.
    fn voters_among(&self, members: &[&MemberName], added: usize) -> (usize, usize) {
        let may_vote = |name: &&MemberName| {
            self.state.voting_site().is_none_or(|site| self.state.site_of(name) == Some(site))
        };
        let members: Vec<&MemberName> = members.iter().copied().filter(may_vote).collect();
        let is_reachable = |name: &&&MemberName| self.recent_status(name).is_some();
        let votes = |name: &&&MemberName| self.raft.voters.iter().any(|it| it.member == name.0);
        let voters = members.iter().filter(|name| is_reachable(name) || votes(name)).count();
        let voters = voters_for(voters + added);
        ((members.iter().filter(is_reachable).count() + added).min(voters), voters)
    }

    /// Whether this member leads, or can be a synchronous standby now.
    pub fn may_acknowledge(&self, name: &MemberName) -> bool {
        let is_up = self
            .recent_status(name)
            .is_some_and(|status| status.streaming_epoch.is_some() || self.leader() == Some(name));
        is_up
            && self.state.is_at_leaders_site(name)
            && self.state.members.get(name).is_some_and(|member| !member.tags.nosync)
    }

    fn majority_remains(&self, name: &MemberName) -> Check {
        let nodes = self.raft.voters.iter().chain(&self.raft.learners);
        let others = nodes.map(|node| MemberName::from(node.member.as_str()));
        let others: Vec<_> = others.filter(|it| it != name && !self.state.is_leaving(it)).collect();
        let (reachable, voters) = self.voters_among(&others.iter().collect::<Vec<_>>(), 0);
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
        let may_acknowledge = |other: &MemberName| self.may_acknowledge(other);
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
