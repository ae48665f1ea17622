//! The preconditions of the removal of a member, as `--dry-run` lists them.

use super::preconditions::{check, first_unmet};
use super::{Check, CheckDetail, Precondition};
use crate::cluster::activity::applying::Changes;
use crate::cluster::membership::MembershipRefusal;
use crate::cluster::plans::voters;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::sites::SITE;
use crate::cluster::{ClusterState, MemberRecord, OperationError, Tags};
use crate::ids::MemberName;
use crate::status::ClusterView;

fn unless(
    precondition: Precondition,
    found: CheckDetail,
    refusal: Option<MembershipRefusal>,
) -> Check {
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
        let exists = check(Precondition::MemberExists, CheckDetail::Nothing, unknown);
        let mut checks = vec![self.has_majority(), exists];
        if !is_unknown {
            let changes = Changes { removed: [name.clone()].into(), ..Changes::default() };
            checks.extend(self.checks_without(&changes, backup_host));
        }
        // This removal begins now, so the successor must be ready now.
        if let Some(successor) =
            checks.iter_mut().find(|check| check.precondition == Precondition::HasCandidate)
        {
            let (of_switchover, candidate) = self.switchover_checks(None, None);
            successor.found = CheckDetail::Members(candidate.into_iter().collect());
            successor.unmet = first_unmet(&of_switchover);
        }
        checks
    }

    /// Whether the cluster can do without the members that these changes remove, once the other changes are made.
    pub fn checks_without(
        &self,
        changes: &Changes,
        backup_host: Option<&MemberName>,
    ) -> Vec<Check> {
        let state = self.state;
        let removed = &changes.removed;
        if removed.is_empty() {
            return Vec::new();
        }
        let after = self.state_after(changes);
        let mut checks = Vec::new();
        let server = removed.iter().rfind(|name| state.members.contains_key(name));
        let last = server.filter(|name| after.is_last_server(name)).cloned();
        checks.extend(last.is_none().then(|| self.majority_remains(&after, changes)));
        if server.is_some() {
            checks.push(unless(
                Precondition::ServerRemains,
                CheckDetail::Nothing,
                last.map(MembershipRefusal::LastServer),
            ));
            checks.extend(self.leader_checks(&after, changes));
            checks.extend(self.standbys_remain(&after, changes));
            checks.extend(backup_host.map(|host| {
                let refusal = removed.get(host).cloned().map(MembershipRefusal::HostsBackups);
                unless(Precondition::BackupsRemain, CheckDetail::Nothing, refusal)
            }));
        }
        let requests = removed.iter().map(|name| ActivityRequest::for_removal(state, name));
        checks.extend(requests.flat_map(|request| state.admission_checks(request, &[])));
        checks
    }

    /// The state in which all the removals have begun. A new member is taken for a server at the leader's site.
    fn state_after(&self, changes: &Changes) -> ClusterState {
        let mut after = self.state.clone();
        let site = after.active_site().map(|site| (SITE.to_owned(), site.to_owned()));
        for name in &changes.added {
            let tags = Tags { other: site.clone().into_iter().collect(), ..Tags::default() };
            after.membership.leaving.remove(name);
            if !after.is_witness(name) {
                after
                    .members
                    .insert(name.clone(), MemberRecord { tags, ..MemberRecord::default() });
            }
        }
        after.membership.leaving.extend(changes.removed.iter().cloned());
        after.settings =
            changes.settings.as_ref().map_or(after.settings, |change| change.settings.clone());
        after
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

    fn will_respond(&self, name: &MemberName, changes: &Changes) -> bool {
        changes.added.contains(name) || self.recent_status(name).is_some()
    }

    fn majority_remains(&self, after: &ClusterState, changes: &Changes) -> Check {
        let facts = |name: &MemberName| {
            let votes = self.raft.voters.iter().any(|node| node.member == name.0);
            (votes, self.will_respond(name, changes))
        };
        let voters = voters::forecast(after, facts);
        let reachable = voters.iter().filter(|name| self.will_respond(name, changes)).count();
        let total = voters.len().max(1);
        let refusal = (reachable * 2 <= total)
            .then_some(MembershipRefusal::NoMajorityAfter { reachable, voters: total });
        unless(Precondition::MajorityRemains, CheckDetail::Voters { reachable, total }, refusal)
    }

    /// The cluster needs a leader. If the leader is removed, it must be able to hand over.
    fn leader_checks(&self, after: &ClusterState, changes: &Changes) -> Vec<Check> {
        let leader = self.leader();
        let has_data = self.state.system_identifier().is_some();
        let no_leader = (leader.is_none() && has_data).then_some(OperationError::NoLeader);
        let found = CheckDetail::Members(leader.into_iter().cloned().collect());
        let mut checks = vec![check(Precondition::HasLeader, found, no_leader)];
        if let Some(leader) = leader.filter(|name| changes.removed.contains(*name)) {
            let paused = MembershipRefusal::LeaderInMaintenanceMode(leader.clone());
            let paused = self.state.pause_wanted.then_some(paused);
            checks.push(unless(Precondition::NotInMaintenanceMode, CheckDetail::Nothing, paused));
            let can_lead = |name: &MemberName| {
                !after.is_leaving(name) && after.may_lead(name) && self.will_respond(name, changes)
            };
            let unmet =
                (!after.members.keys().any(can_lead)).then_some(OperationError::NoCandidate);
            checks.push(check(Precondition::HasCandidate, CheckDetail::Nothing, unmet));
        }
        checks
    }

    /// A member for which no commit waits, and which does not stream, is not missed.
    fn standbys_remain(&self, after: &ClusterState, changes: &Changes) -> Option<Check> {
        let is_missed =
            |name: &MemberName| self.may_acknowledge(name) || self.state.must_keep(name);
        if !after.is_strict() || !changes.removed.iter().any(is_missed) {
            return None;
        }
        let staying = after.members.keys().filter(|name| !after.is_leaving(name));
        // The default follows the members, so it waits for no more standbys than stay.
        let possible = match after.settings.is_always_strict() {
            true => usize::MAX,
            false => staying.clone().count().saturating_sub(1),
        };
        let others =
            staying.filter(|name| changes.added.contains(*name) || self.may_acknowledge(name));
        // One of them is the leader.
        let standbys = others.count().saturating_sub(1);
        let needed = after.settings.sync_policy().count.min(possible);
        let refusal = (standbys < needed).then_some(MembershipRefusal::TooFewStandbys { needed });
        let found = CheckDetail::State(format!("{standbys}, and commits wait for {needed}"));
        Some(unless(Precondition::StandbysRemain, found, refusal))
    }
}
