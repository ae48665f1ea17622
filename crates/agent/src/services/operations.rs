//! Switchover and failover as operators request them: preconditions, steps and the result.
//!
//! Each request has a task that proposes one command and then follows the log and the members'
//! status. The members' control loops do the work: if the task ends, the work continues.

use std::time::Duration;

use howdah_core::eligibility::{Evidence, Ineligible, Requirement};
use howdah_core::operation::{
    Check, Found, OperationError, PossibleLoss, Precondition, Step, Success,
};
use howdah_core::view::Job;
use howdah_core::{Command, Epoch, MemberName, Outcome, Reason};
use howdah_rpc::control::{FailoverRequest, SwitchoverRequest};

use super::control::ApiState;
use super::progress::ProgressSender;
use crate::clock;
use crate::status::ClusterView;
use crate::status_facts::{logical_slots, reason_of};

/// How long a switchover waits for a standby that lags, as all do for a moment after a WAL switch.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(3);

fn check(precondition: Precondition, found: Found, unmet: Option<OperationError>) -> Check {
    Check { precondition, unmet, found }
}

fn has_majority(cluster: &ClusterView<'_>) -> Check {
    let (reachable, total) = cluster.voters();
    let unmet = (!cluster.has_quorum()).then_some(OperationError::NoMajority);
    let found = if cluster.cluster().lacks_only_a_raft_leader() {
        Found::NoRaftLeader
    } else {
        Found::Voters { reachable, total }
    };
    check(Precondition::HasMajority, found, unmet)
}

/// Checks each requirement for a candidate. Only some of them are checked again when the command is
/// applied. In a switchover, the leader then checks all of them again.
fn candidate_checks(
    cluster: &ClusterView<'_>,
    candidate: &MemberName,
    evidence: &Evidence<'_>,
) -> Vec<Check> {
    let state = cluster.state;
    let check_one = |requirement: &Requirement| {
        let unmet = requirement.unmet(state, candidate, evidence);
        let found = match &unmet {
            Some(reason) => Found::Ineligible(reason.clone()),
            None if *requirement == Requirement::IsMember => {
                Found::Members(vec![candidate.clone()])
            }
            None => Found::Nothing,
        };
        let error = unmet.map(|reason| not_ready(candidate, reason));
        check(Precondition::Candidate(*requirement), found, error)
    };
    let mut checks = Vec::new();
    let applies = |requirement: &&Requirement| {
        let synchronous = [Requirement::LeaderPassedBarrier, Requirement::IsSynchronous];
        state.sync.record().is_some() || !synchronous.contains(*requirement)
    };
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

fn not_ready(candidate: &MemberName, reason: Ineligible) -> OperationError {
    match reason {
        Ineligible::NotAMember => OperationError::NoSuchMember { member: candidate.0.clone() },
        Ineligible::AlreadyLeader => OperationError::IsLeader { member: candidate.clone() },
        reason => OperationError::CandidateNotReady { member: candidate.clone(), reason },
    }
}

fn switchover_candidate(cluster: &ClusterView<'_>, candidate: &MemberName) -> Vec<Check> {
    let status = cluster.recent_peer(candidate);
    let written = cluster.leader_lsn().unwrap_or_default();
    let epoch = cluster.state.epoch();
    candidate_checks(
        cluster,
        candidate,
        &Evidence::Switchover { status: status.as_ref(), epoch, written },
    )
}

fn failover_candidate(
    cluster: &ClusterView<'_>,
    candidate: &MemberName,
    allow_data_loss: bool,
) -> Vec<Check> {
    let status = cluster.recent_peer(candidate);
    let written = cluster.leader_lsn().filter(|_| !allow_data_loss);
    candidate_checks(cluster, candidate, &Evidence::Failover { status: status.as_ref(), written })
}

fn all_met(checks: &[Check]) -> bool {
    checks.iter().all(|check| check.unmet.is_none())
}

/// The candidate of a switchover if the request names none.
fn best_candidate(cluster: &ClusterView<'_>) -> Option<MemberName> {
    let leader = cluster.leader();
    let others = cluster.state.members.keys().filter(|name| Some(*name) != leader);
    others
        .filter(|name| all_met(&switchover_candidate(cluster, name)))
        .max_by_key(|name| {
            let priority = cluster.state.members[*name].tags.failover_priority;
            (priority, std::cmp::Reverse((*name).clone()))
        })
        .cloned()
}

/// Checks the preconditions of a switchover. Also returns the candidate.
pub(crate) fn switchover_checks(
    cluster: &ClusterView<'_>,
    request: &SwitchoverRequest,
) -> (Vec<Check>, Option<MemberName>) {
    let leader = cluster.leader().cloned();
    let found = Found::Members(leader.iter().cloned().collect());
    let no_leader = leader.is_none().then_some(OperationError::NoLeader);
    let mut checks =
        vec![has_majority(cluster), check(Precondition::HasLeader, found.clone(), no_leader)];
    if let Some(leader) = leader.as_ref().filter(|_| !request.leader.is_empty()) {
        let other = leader.0 != request.leader;
        let unmet = other.then(|| OperationError::OtherLeader { leader: leader.clone() });
        checks.push(check(Precondition::LeaderMatches, found, unmet));
    }
    let pending = cluster.state.switchover.as_ref().map(|pending| {
        let (from, to) = (pending.from.clone(), pending.to.clone());
        OperationError::SwitchoverPending { from, to }
    });
    checks.push(check(Precondition::NoSwitchoverPending, Found::Nothing, pending));
    let candidate = match request.candidate.as_str() {
        "" => best_candidate(cluster),
        name => Some(MemberName::from(name)),
    };
    match &candidate {
        Some(name) if Some(name) == leader.as_ref() => {
            let unmet = Some(OperationError::IsLeader { member: name.clone() });
            let precondition = Precondition::Candidate(Requirement::IsNotLeader);
            checks.push(check(precondition, Found::Ineligible(Ineligible::AlreadyLeader), unmet));
        }
        Some(name) => checks.extend(switchover_candidate(cluster, name)),
        None => {
            let unmet = Some(OperationError::NoCandidate);
            checks.push(check(Precondition::HasCandidate, Found::Members(Vec::new()), unmet));
        }
    }
    checks.extend(slots_left_behind(cluster));
    (checks, candidate)
}

fn slots_left_behind(cluster: &ClusterView<'_>) -> Option<Check> {
    let slots = logical_slots(cluster.status_of(cluster.leader()?)?.0);
    (!slots.is_empty())
        .then(|| check(Precondition::LogicalSlots, Found::SlotsLeftBehind(slots), None))
}

fn first_unmet(checks: &[Check]) -> Option<OperationError> {
    checks.iter().find_map(|check| check.unmet.clone())
}

/// Whether the lag of a standby may be the only obstacle.
fn may_catch_up(checks: &[Check]) -> bool {
    let by_lag = [Precondition::Candidate(Requirement::HasRecentWal), Precondition::HasCandidate];
    let mut unmet = checks.iter().filter(|check| check.unmet.is_some());
    !all_met(checks) && unmet.all(|check| by_lag.contains(&check.precondition))
}

pub(crate) async fn switchover(api: ApiState, request: SwitchoverRequest, to: ProgressSender) {
    let current = || api.with_view(|cluster| switchover_checks(cluster, &request));
    let (mut changes, deadline) = (api.changes(), tokio::time::Instant::now() + CATCH_UP_LIMIT);
    let (mut checks, mut candidate) = current();
    while may_catch_up(&checks) && changes.next(deadline).await {
        (checks, candidate) = current();
    }
    if request.dry_run {
        return to.checks(checks).await;
    }
    let result = match (first_unmet(&checks), candidate) {
        (Some(error), _) => Err(error),
        (None, None) => Err(OperationError::NoCandidate),
        (None, Some(candidate)) => run_switchover(&api, candidate, &to).await,
    };
    to.end(&api, result).await;
}

async fn run_switchover(
    api: &ApiState,
    candidate: MemberName,
    to: &ProgressSender,
) -> Result<Success, OperationError> {
    let state = api.state();
    let from = state.held().map(|record| record.holder.clone()).ok_or(OperationError::NoLeader)?;
    let epoch = state.epoch();
    let command = Command::RequestSwitchover {
        epoch,
        from: from.clone(),
        to: candidate.clone(),
        at: clock::wall(),
    };
    apply(api, command).await?;
    to.step(Step::HandoverRequested { from, to: candidate.clone() }).await;
    follow_change(api, to, epoch, Some(candidate), api.ttl() * 6).await
}

/// Checks the preconditions of a failover.
pub(crate) fn failover_checks(cluster: &ClusterView<'_>, request: &FailoverRequest) -> Vec<Check> {
    let mut checks = vec![has_majority(cluster)];
    if !request.candidate.is_empty() {
        let name = MemberName::from(request.candidate.as_str());
        checks.extend(failover_candidate(cluster, &name, request.allow_data_loss));
        return checks;
    }
    let leader = cluster.leader();
    let others = cluster.state.members.keys().filter(|name| Some(*name) != leader);
    let candidates: Vec<MemberName> = others
        .filter(|name| all_met(&failover_candidate(cluster, name, request.allow_data_loss)))
        .cloned()
        .collect();
    let unmet = candidates.is_empty().then_some(OperationError::NoCandidate);
    checks.push(check(Precondition::HasCandidate, Found::Members(candidates), unmet));
    let loss = Found::Loss(possible_loss(cluster, request.allow_data_loss));
    checks.push(check(Precondition::PossibleLoss, loss, None));
    checks
}

fn possible_loss(cluster: &ClusterView<'_>, allow_data_loss: bool) -> PossibleLoss {
    let allowed_bytes = cluster.state.settings.maximum_lag_on_failover_bytes;
    match cluster.state.sync.record() {
        Some(_) if allow_data_loss => PossibleLoss::AcknowledgedCommits,
        Some(_) => PossibleLoss::Nothing,
        None if allow_data_loss => PossibleLoss::AllMissingWal,
        None => PossibleLoss::Asynchronous { allowed_bytes },
    }
}

/// Ends the epoch of the current leader, or changes the conditions of an open election.
pub(crate) async fn failover(api: ApiState, request: FailoverRequest, to: ProgressSender) {
    let checks = api.with_view(|cluster| failover_checks(cluster, &request));
    if request.dry_run {
        return to.checks(checks).await;
    }
    let result = match first_unmet(&checks) {
        Some(error) => Err(error),
        None => run_failover(&api, &request, &to).await,
    };
    to.end(&api, result).await;
}

async fn run_failover(
    api: &ApiState,
    request: &FailoverRequest,
    to: &ProgressSender,
) -> Result<Success, OperationError> {
    let candidate = Some(request.candidate.as_str()).filter(|name| !name.is_empty());
    let (epoch, candidate) = (api.state().epoch(), candidate.map(MemberName::from));
    let command = Command::Failover {
        epoch,
        candidate: candidate.clone(),
        allow_data_loss: request.allow_data_loss,
        holder_is_stopped: request.holder_is_stopped,
        at: clock::wall(),
    };
    apply(api, command).await?;
    to.step(Step::EpochEndRequested { epoch }).await;
    follow_change(api, to, epoch, candidate, api.ttl() * 8).await
}

/// Writes a command to the replicated log, and waits until this member has applied it, so that later
/// reads of the state include it.
pub(crate) async fn apply(api: &ApiState, command: Command) -> Result<(), OperationError> {
    let limit = api.ttl() * 2;
    let proposed = api.node.propose(command, limit).await.map_err(|error| match error {
        howdah_consensus::ProposeError::Unknown(_) => OperationError::OutcomeUnknown,
        _ => OperationError::NoMajority,
    })?;
    if let Outcome::Rejected(why) = proposed.outcome {
        return Err(OperationError::Rejected(why));
    }
    let mut applied = api.node.applied();
    let caught_up = applied.wait_for(|applied| applied.index >= proposed.index);
    match tokio::time::timeout(limit, caught_up).await {
        Ok(Ok(_)) => Ok(()),
        _ => Err(OperationError::MemberBehindLog),
    }
}

/// Whether the leader completes a checkpoint or shuts down, which can take long.
fn leader_is_busy(cluster: &ClusterView<'_>) -> bool {
    let status = cluster.leader().and_then(|leader| cluster.status_of(leader));
    let reason =
        status.filter(|(_, age)| cluster.is_recent(*age)).and_then(|(status, _)| reason_of(status));
    matches!(reason, Some(Reason::Busy(Job::SwitchOver | Job::Stop | Job::Prepare)))
}

/// Reports events until a member accepts writes in an epoch after `epoch`, or until the change was
/// canceled. Fails if the leader has not worked on the change for `limit`.
async fn follow_change(
    api: &ApiState,
    to: &ProgressSender,
    epoch: Epoch,
    candidate: Option<MemberName>,
    limit: Duration,
) -> Result<Success, OperationError> {
    let mut deadline = tokio::time::Instant::now() + limit;
    let mut changes = api.changes();
    let mut last_reported = api.state().events.back().map_or(0, |event| event.index);
    loop {
        let state = api.state();
        for event in state.events.iter().filter(|event| event.index > last_reported) {
            to.event(event.text()).await;
        }
        last_reported =
            state.events.back().map_or(last_reported, |event| event.index.max(last_reported));
        let later_leader = state.held().filter(|record| record.epoch > epoch);
        if let Some(record) = later_leader
            && api.with_view(|cluster| cluster.why_not_writable()).is_none()
        {
            let (leader, epoch) = (record.holder.clone(), record.epoch);
            return match candidate {
                Some(candidate) if candidate != leader => {
                    Err(OperationError::OtherWinner { leader, candidate })
                }
                _ => Ok(Success::LeaderChanged { leader, epoch }),
            };
        }
        let nothing_pending =
            state.switchover.is_none() && state.failover.is_none() && state.election.is_none();
        if state.epoch() == epoch && nothing_pending {
            return Err(OperationError::LeaderUnchanged);
        }
        if api.with_view(leader_is_busy) && !to.is_closed() {
            deadline = tokio::time::Instant::now() + limit;
        }
        if !changes.next(deadline).await {
            let waiting_for = howdah_core::operation::WaitingFor::NewLeader;
            return Err(OperationError::TimedOut { waiting_for, seconds: limit.as_secs() });
        }
    }
}
