//! The preconditions of a switchover, a failover and a drill, as `--dry-run` lists them.

use super::{Check, CheckDetail, PossibleLoss, Precondition};
use crate::cluster::Ineligible;
use crate::cluster::backup::StoreTask;
use crate::cluster::history::journal::DrillKind;
use crate::cluster::operation::{OperationError, Unhealthy};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::election::eligibility::{
    Evidence, Requirement, backlog_steps, is_nearly_ready, preferred_candidate,
};
use crate::cluster::rules::election::protection::Protection;
use crate::ids::MemberName;
use crate::status::{ClusterView, LeftBehind, MemberReport, MemberState};

/// A checkpoint that flushes its files faster than this adds little to the usual pause of a switchover.
const SLOW_SYNC_MS: u64 = 1000;

pub(super) fn check(
    precondition: Precondition,
    found: CheckDetail,
    unmet: Option<OperationError>,
) -> Check {
    Check { precondition, unmet, found }
}

pub fn first_unmet(checks: &[Check]) -> Option<OperationError> {
    checks.iter().find_map(|check| check.unmet.clone())
}

/// The logical slots that the candidate has not copied yet.
pub fn uncopied_slots(checks: &[Check]) -> Option<Vec<String>> {
    checks.iter().find_map(|check| match &check.found {
        CheckDetail::LeftBehind(LeftBehind::SlotsWith(_, slots)) => Some(slots.clone()),
        _ => None,
    })
}

fn all_met(checks: &[Check]) -> bool {
    checks.iter().all(|check| check.unmet.is_none())
}

impl ClusterView<'_> {
    /// The preconditions of a switchover, and its candidate. The operator may have named the leader and the candidate.
    pub fn switchover_checks(
        &self,
        named_leader: Option<&MemberName>,
        named_candidate: Option<&MemberName>,
    ) -> (Vec<Check>, Option<MemberName>) {
        if self.state.is_standby_cluster() {
            return self.standby_leader_checks(named_leader, named_candidate);
        }
        let leader = self.leader();
        let found = CheckDetail::Members(leader.into_iter().cloned().collect());
        let no_leader = leader.is_none().then_some(OperationError::NoLeader);
        let mut checks =
            vec![self.has_majority(), check(Precondition::HasLeader, found.clone(), no_leader)];
        if let Some((leader, named)) = leader.zip(named_leader) {
            let unmet =
                (leader != named).then(|| OperationError::OtherLeader { leader: leader.clone() });
            checks.push(check(Precondition::LeaderMatches, found, unmet));
        }
        checks.extend(
            self.state.admission_checks(
                ActivityRequest::Switchover,
                &[Precondition::NoSwitchoverPending],
            ),
        );
        let candidate = named_candidate
            .or_else(|| self.best_target(|name| self.state.is_at_leaders_site(name)));
        match candidate {
            Some(name) if Some(name) == leader => {
                let unmet = Some(OperationError::IsLeader { member: name.clone() });
                let precondition = Precondition::Candidate(Requirement::IsNotLeader);
                checks.push(check(
                    precondition,
                    CheckDetail::Ineligible(Ineligible::AlreadyLeader),
                    unmet,
                ));
            }
            Some(name) => {
                checks.extend(self.check_if_unmet(Requirement::IsAtActiveSite, name));
                checks.extend(self.switchover_candidate(name));
                checks.extend(self.catch_up(name));
                checks.extend(self.pause());
                checks.extend(self.check_if_unmet(Requirement::HasExtensions, name));
                checks.extend(self.fitness_for_switchover(name));
                checks.extend(self.failback_check(name));
            }
            None => {
                let unmet = Some(OperationError::NoCandidate);
                checks.push(check(
                    Precondition::HasCandidate,
                    CheckDetail::Members(Vec::new()),
                    unmet,
                ));
                let standbys = self.state.members.keys().filter(|name| Some(*name) != leader);
                checks.extend(standbys.filter_map(|name| self.fitness(name)));
            }
        }
        checks.extend(self.losses(candidate));
        (checks, candidate.cloned())
    }

    /// Whether a switchover to the named member, or to any, is not possible now, but probably in a moment.
    pub fn awaits_candidate(&self, named: Option<&MemberName>) -> bool {
        let is_awaited = |name: &MemberName| {
            self.recent_peer(name).is_some_and(|status| is_nearly_ready(self.state, name, &status))
        };
        if self.leader().is_none() {
            return false;
        }
        match self.switchover_checks(None, named).1 {
            Some(name) => is_awaited(&name) || self.has_unchecked_databases(&name),
            None => self.state.members.keys().any(is_awaited),
        }
    }

    /// The best target of a switchover among the members that meet the condition.
    pub(super) fn best_target(
        &self,
        is_wanted: impl Fn(&MemberName) -> bool,
    ) -> Option<&MemberName> {
        let ready = |name: &MemberName| {
            let may_lead = Some(name) != self.leader() && is_wanted(name);
            self.recent_peer(name).filter(|_| may_lead && all_met(&self.switchover_candidate(name)))
        };
        preferred_candidate(self.state, self.leader_lsn().unwrap_or_default(), ready)
    }

    /// The check that refuses a switchover to a candidate with another collation; `None` if it has the same.
    pub fn collation_check(&self, candidate: &MemberName) -> Option<Check> {
        self.check_if_unmet(Requirement::HasSameCollation, candidate)
    }

    fn check_if_unmet(&self, requirement: Requirement, candidate: &MemberName) -> Option<Check> {
        let reason = requirement.unmet(self.state, candidate, &Evidence::None)?;
        let unmet = Some(not_ready(candidate, reason.clone()));
        Some(check(Precondition::Candidate(requirement), CheckDetail::Ineligible(reason), unmet))
    }

    pub fn failover_checks(
        &self,
        candidate: Option<&MemberName>,
        allow_data_loss: bool,
    ) -> Vec<Check> {
        let mut checks = vec![self.has_majority()];
        let others = self.state.members.keys().filter(|name| Some(*name) != self.leader());
        let candidates: Vec<MemberName> = others
            .filter(|name| all_met(&self.failover_candidate(name, allow_data_loss)))
            .cloned()
            .collect();
        let loss = CheckDetail::Loss(self.possible_loss(&candidates, allow_data_loss));
        let winners =
            candidates.iter().filter(|possible| candidate.is_none_or(|name| name == *possible));
        let mut left_behind: Vec<Check> =
            winners.clone().filter_map(|name| self.fitness(name)).collect();
        left_behind.extend(self.losses(winners));
        if let Some(name) = candidate {
            checks.extend(self.failover_candidate(name, allow_data_loss));
        } else {
            let unmet = candidates.is_empty().then_some(OperationError::NoCandidate);
            checks.push(check(Precondition::HasCandidate, CheckDetail::Members(candidates), unmet));
        }
        checks.push(check(Precondition::PossibleLoss, loss, None));
        checks.extend(left_behind);
        checks
    }

    /// A drill must not make a cluster worse that already has a fault.
    pub fn drill_checks(&self, kind: DrillKind, allow_data_loss: bool) -> Vec<Check> {
        let mut checks = self.health_checks(ActivityRequest::Drill);
        checks.extend(match kind {
            DrillKind::Switchover => self.switchover_checks(None, None).0,
            DrillKind::Failover => self.failover_drill_checks(allow_data_loss),
        });
        // Both lists ask the activities.
        let mut seen = Vec::new();
        checks.retain(|check| {
            let key = (check.precondition, check.unmet.is_some());
            let is_repeated = key.1 && seen.contains(&key);
            seen.push(key);
            !is_repeated
        });
        for check in checks.iter_mut().filter(|_| !allow_data_loss) {
            if let CheckDetail::LeftBehind(
                LeftBehind::Slots(slots) | LeftBehind::SlotsWith(_, slots),
            ) = &check.found
            {
                check.unmet = Some(OperationError::MayLoseSlots(slots.clone()));
            }
        }
        checks
    }

    /// Whether all members run, and the activities permit the request.
    pub fn health_checks(&self, request: ActivityRequest) -> Vec<Check> {
        let state = self.state;
        let is_up = |member: &MemberReport| {
            member.state.is_up() && (member.leads() || member.is_witness() || member.gets_wal())
        };
        let down: Vec<_> = state
            .all_members()
            .filter_map(|(name, _)| self.member_report(name))
            .filter(|member| !is_up(member))
            .map(|member| member.name.clone())
            .collect();
        let down = Some(down).filter(|names| !names.is_empty());
        let why_not = self.why_not_writable().as_ref().map(ToString::to_string);
        let unhealthy = |precondition, found: Option<(CheckDetail, Unhealthy)>| match found {
            Some((found, why)) => check(precondition, found, Some(OperationError::NotHealthy(why))),
            None => check(precondition, CheckDetail::Nothing, None),
        };
        let why_not = why_not.map(|why| (CheckDetail::State(why), Unhealthy::NotWritable));
        let down =
            down.map(|names| (CheckDetail::Members(names.clone()), Unhealthy::MembersDown(names)));
        let listed = [Precondition::NotInMaintenanceMode, Precondition::NoBackupTask];
        let mut checks = vec![unhealthy(Precondition::AcceptsWrites, why_not)];
        checks.extend(state.admission_checks(request, &listed));
        checks.push(unhealthy(Precondition::AllMembersStream, down));
        checks
    }

    fn failover_drill_checks(&self, allow_data_loss: bool) -> Vec<Check> {
        let state = self.state;
        let candidates = self.failover_candidates();
        let pending =
            state.switchover.as_ref().map(|_| OperationError::NotHealthy(Unhealthy::LeaderChanges));
        let no_candidate = candidates.is_empty().then_some(OperationError::NoCandidate);
        let is_safe = allow_data_loss
            || matches!(state.protection(), Protection::Quorum(_)) && !self.has_bypassing_commits();
        let may_lose = (!is_safe).then_some(OperationError::MayLoseCommits);
        let losses = self.losses(&candidates);
        let checks = [
            self.has_majority(),
            check(Precondition::NoSwitchoverPending, CheckDetail::Nothing, pending),
            check(Precondition::HasCandidate, CheckDetail::Members(candidates), no_candidate),
            check(Precondition::NoCommitAtRisk, CheckDetail::Nothing, may_lose),
        ];
        checks.into_iter().chain(losses).collect()
    }

    pub fn has_majority(&self) -> Check {
        let voters = self.voters();
        let unmet = (!voters.has_quorum).then_some(OperationError::NoMajority);
        let found = if voters.lacks_only_a_raft_leader() {
            CheckDetail::NoRaftLeader
        } else {
            CheckDetail::Voters { reachable: voters.reachable, total: voters.total }
        };
        check(Precondition::HasMajority, found, unmet)
    }

    fn switchover_candidate(&self, candidate: &MemberName) -> Vec<Check> {
        let status = self.recent_peer(candidate);
        let evidence = Evidence::Switchover { status: status.as_ref(), epoch: self.state.epoch() };
        self.candidate_checks(candidate, &evidence)
    }

    /// What the candidate must replay before writes stop, unless it keeps up with the leader.
    fn catch_up(&self, candidate: &MemberName) -> Option<Check> {
        let is_blocked = self.recent_peer(candidate)?.facts.is_replay_blocked;
        let bytes = self.last_lag(candidate)?.replay_bytes;
        let found = CheckDetail::Backlog { bytes, is_blocked };
        (backlog_steps(bytes, is_blocked) > 0).then(|| check(Precondition::CatchUp, found, None))
    }

    /// The checkpoints before the shutdown leave few pages to write, but each file that clients use must be flushed again.
    fn pause(&self) -> Option<Check> {
        let sync_ms = self.recent_status(self.leader()?)?.facts.checkpoint_sync_ms?;
        (sync_ms >= SLOW_SYNC_MS)
            .then(|| check(Precondition::Pause, CheckDetail::SlowCheckpoint { sync_ms }, None))
    }

    fn failover_candidate(&self, candidate: &MemberName, allow_data_loss: bool) -> Vec<Check> {
        let status = self.recent_peer(candidate);
        let written = self.leader_lsn().filter(|_| !allow_data_loss);
        self.candidate_checks(candidate, &Evidence::Failover { status: status.as_ref(), written })
    }

    /// Checks each requirement for a candidate. Only some of them are checked again when the command is applied. In a
    /// switchover, the leader then checks all of them again.
    fn candidate_checks(&self, candidate: &MemberName, evidence: &Evidence<'_>) -> Vec<Check> {
        let check_one = |requirement: &Requirement| {
            let unmet = requirement.unmet(self.state, candidate, evidence);
            let found = match &unmet {
                Some(reason) => CheckDetail::Ineligible(reason.clone()),
                None if *requirement == Requirement::IsMember => {
                    CheckDetail::Members(vec![candidate.clone()])
                }
                None => CheckDetail::Nothing,
            };
            let error = unmet.map(|reason| not_ready(candidate, reason));
            check(Precondition::Candidate(*requirement), found, error)
        };
        let applies = |requirement: &&Requirement| {
            let synchronous = [Requirement::LeaderPassedBarrier, Requirement::IsSynchronous];
            let is_about_sites = **requirement == Requirement::IsAtActiveSite;
            (self.state.sync.record().is_some() || !synchronous.contains(*requirement))
                && (self.state.sites.is_some() || !is_about_sites)
                && !(**requirement == Requirement::IsSynchronous
                    && self.state.is_passed_over_for_commits(candidate))
        };
        let mut checks = Vec::new();
        for requirement in evidence.requirements().iter().filter(applies) {
            checks.push(check_one(requirement));
            // Without a recent status, the other requirements cannot be checked.
            let needed = matches!(requirement, Requirement::IsMember | Requirement::IsReachable);
            if needed && !all_met(&checks) {
                break;
            }
        }
        checks
    }

    fn losses<'n>(&self, candidates: impl IntoIterator<Item = &'n MemberName>) -> Vec<Check> {
        let as_check = |lost| {
            let subject = match lost {
                LeftBehind::Slots(_) | LeftBehind::UnknownWith(_) => Precondition::LogicalSlots,
                LeftBehind::SlotsWith(..) => Precondition::SlotCopies,
                LeftBehind::WalWith(..) => Precondition::PhysicalSlots,
                LeftBehind::Unlogged(_) | LeftBehind::LargeUnlogged(_) => {
                    Precondition::UnloggedTables
                }
            };
            check(subject, CheckDetail::LeftBehind(lost), None)
        };
        let candidates: Vec<&MemberName> = candidates.into_iter().collect();
        self.left_behind(candidates.iter().copied())
            .into_iter()
            .map(as_check)
            .chain(candidates.iter().filter_map(|name| self.other_settings(name)))
            .chain(self.discarded_work())
            .chain(self.ended_work(&candidates))
            .collect()
    }

    /// The sessions of the leader end, and those that a proxy has with its successor.
    fn ended_work(&self, candidates: &[&MemberName]) -> Vec<Check> {
        let work = self.long_work(self.leader().into_iter().chain(candidates.iter().copied()));
        let named = |(member, work)| {
            check(Precondition::LongWork, CheckDetail::LongWork(member, work), None)
        };
        work.into_iter().map(named).collect()
    }

    /// The long work that a change of leader would end.
    fn discarded_work(&self) -> Vec<Check> {
        let rebuilds = self.state.members.keys().filter_map(|member| {
            let status = self.recent_status(member)?;
            let percent = status.progress.as_ref()?.percent;
            let is_rewind = status.state == MemberState::Rewinding;
            Some(CheckDetail::Rebuild { member: member.clone(), is_rewind, percent })
        });
        let backup = self
            .state
            .backups
            .running
            .as_ref()
            .filter(|run| matches!(run.task, StoreTask::Backup { .. }));
        let backup = backup.map(|run| CheckDetail::Backup { runner: run.runner.clone() });
        rebuilds.chain(backup).map(|found| check(Precondition::RunningWork, found, None)).collect()
    }

    fn possible_loss(&self, candidates: &[MemberName], allow_data_loss: bool) -> PossibleLoss {
        let allowed_bytes = self.state.settings.maximum_lag_on_failover_bytes;
        let known = |otherwise| self.known_loss(candidates).unwrap_or(otherwise);
        match self.state.protection() {
            Protection::None if allow_data_loss => known(PossibleLoss::AllMissingWal),
            Protection::None => PossibleLoss::Asynchronous { allowed_bytes },
            _ if allow_data_loss => known(PossibleLoss::AcknowledgedCommits),
            Protection::LeaderOnly => PossibleLoss::NothingWithLeader,
            Protection::Quorum(_) => PossibleLoss::Nothing,
        }
    }

    /// How much of the known WAL the best candidate lacks. WAL that is not part of the cluster's history does not count.
    pub(super) fn known_loss(&self, candidates: &[MemberName]) -> Option<PossibleLoss> {
        let state = self.state;
        let timelines = &self.state.timelines;
        let shared = |name: &MemberName| {
            let ballot = state.election.as_ref().and_then(|open| open.ballots.get(name));
            let (end, history) = match ballot {
                Some(ballot) if ballot.unknown_origin => return None,
                Some(ballot) => (ballot.position, &ballot.history[..]),
                None => (self.recent_peer(name)?.position, &[][..]),
            };
            timelines.reach(timelines.diverges_at(end, history).unwrap_or(end), history)
        };
        let positions = candidates.iter().rev().filter_map(|name| Some((name, shared(name)?)));
        let (candidate, reached) = positions.max_by_key(|(name, position)| {
            (*position, self.recent_peer(name).map(|peer| peer.position.lsn))
        })?;
        let of_members = state.members.keys().filter_map(shared).map(|position| position.lsn);
        let written = of_members.chain(state.leader.as_ref().map(|record| record.wal_lsn)).max()?;
        let timeline_of =
            |name: &MemberName| self.recent_status(name).map(|status| status.position.timeline);
        let is_promoted = |name: &&MemberName| {
            timeline_of(name)
                .is_some_and(|timeline| timeline.0 > 0 && !state.may_have_granted(timeline))
                && timeline_of(name) != timeline_of(candidate)
        };
        let promoted = state.members.keys().filter(is_promoted).cloned().collect();
        let is_donor = |name: &&MemberName| {
            self.recent_peer(candidate).is_some_and(|peer| peer.facts.failed_fetches.is_none())
                && self.recent_peer(name).is_some_and(|peer| peer.facts.offers_wal)
        };
        let fetched = state
            .members
            .keys()
            .filter(is_donor)
            .filter_map(|name| Some((shared(name)?, name)))
            .max();
        let donor = fetched
            .filter(|(end, _)| *end > reached)
            .map(|(end, name)| (name.clone(), end.lsn.bytes_since(reached.lsn)));
        let candidate = candidate.clone();
        let bytes = written.bytes_since(reached.lsn);
        let archived = state.archived_anywhere();
        let archived_bytes = archived.map_or(0, |next| next.lsn.bytes_since(reached.lsn));
        let bytes = bytes.max(archived_bytes);
        Some(PossibleLoss::Known { candidate, bytes, promoted, donor, archived_bytes })
    }
}

pub(super) fn not_ready(candidate: &MemberName, reason: Ineligible) -> OperationError {
    match reason {
        Ineligible::NotAMember => OperationError::NoSuchMember { member: candidate.0.clone() },
        Ineligible::AlreadyLeader => OperationError::IsLeader { member: candidate.clone() },
        reason => OperationError::CandidateNotReady { member: candidate.clone(), reason },
    }
}
