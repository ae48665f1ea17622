//! What a member does in each kind of step of a sequence.

use std::time::Duration;

use crate::cluster::activity::schedule::MAX_DELAY_MS;
use crate::cluster::activity::sequence::{
    SequenceKind, SequenceStep, SequenceTask, StepResult, StepStart,
};
use crate::cluster::operation::{LocalRefusal, OperationError, Success, WaitingFor};
use crate::cluster::rules::election::eligibility::is_nearly_ready;
use crate::cluster::{Ineligible, Unfit};
use crate::forecast::{first_unmet, uncopied_slots};
use crate::ids::{Epoch, Lsn, MemberName, WallTime};
use crate::status::{ClusterView, MemberState, Readiness};

/// How long a step waits for a cluster that makes no progress.
const PATIENCE: Duration = Duration::from_secs(120);
/// A server that has not answered a probe after this time is stuck in its start.
const FIRST_PROBE: Duration = Duration::from_secs(10);
/// How long a step waits for the first checks after a start. With many databases on a slow disk, they can take longer, which
/// must not end the restart.
const FIRST_CHECKS: Duration = Duration::from_secs(60);
/// A standby whose restart has repaired it becomes fit within this time.
const REPEATED_CHECKS: Duration = Duration::from_secs(15);

/// What a step asks the agent of its own member to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskAction {
    RestartPostgres,
    RestartAgent,
}

/// What the member of a step must do now.
pub(super) enum TurnVerdict {
    Wait,
    /// It must wait, and the step fails for this reason if its time runs out.
    Blocked(OperationError),
    /// It is ready to act, and must record this first.
    Begin(StepStart),
    Perform(TaskAction),
    End(StepResult),
}

/// What an agent knows when it examines the step that is in progress.
pub(super) struct Turn<'a> {
    pub view: &'a ClusterView<'a>,
    pub kind: SequenceKind,
    pub step: &'a SequenceStep,
    /// The time since this agent first saw the step, or its start.
    pub waited: Duration,
    /// The part of this time since the last progress.
    pub idle: Duration,
    /// Whether the member has accepted this agent's action.
    pub answer: Option<&'a Result<(), OperationError>>,
}

impl Turn<'_> {
    /// The member that carries out the step.
    pub fn actor(&self) -> Option<&MemberName> {
        match self.step.task {
            // The leader cancels a switchover unless the status that it has received shows that the candidate is ready.
            SequenceTask::TakeOver => self.view.leader(),
            _ => Some(&self.step.member),
        }
    }

    /// The limit for [`Self::idle`] before the start of the step, or after it.
    pub fn limit(&self) -> Duration {
        let start_limit = self.view.state.settings.start_limit(false);
        match (&self.step.task, self.step.start.is_some()) {
            // The maintenance window may end.
            (_, false) if self.kind == SequenceKind::ScheduledRestart => {
                Duration::from_millis(MAX_DELAY_MS)
            }
            (SequenceTask::RestartPostgres { timeout_ms: 0, .. }, true) => start_limit,
            (SequenceTask::RestartPostgres { timeout_ms, .. }, true) => {
                Duration::from_millis(*timeout_ms)
            }
            // A switchover restarts the old leader.
            (SequenceTask::HandOver | SequenceTask::TakeOver, true) => {
                start_limit.saturating_add(PATIENCE)
            }
            _ => PATIENCE,
        }
    }

    pub fn examine(&self) -> TurnVerdict {
        // Until a new agent has probed the server, it does not know which one is running.
        let own = self.view.own;
        let is_unprobed = own.state == MemberState::Starting
            && own.started_at.is_none()
            && self.waited < FIRST_PROBE;
        match (&self.step.task, &self.step.start) {
            (SequenceTask::HandOver | SequenceTask::TakeOver, None) => self.begin_switchover(),
            (SequenceTask::HandOver | SequenceTask::TakeOver, Some(start)) => {
                self.follow_switchover(start)
            }
            (SequenceTask::CatchUp, _) => done_if(self.has_caught_up()),
            (SequenceTask::Replay | SequenceTask::RestartPostgres { .. }, None) if is_unprobed => {
                TurnVerdict::Wait
            }
            (SequenceTask::Replay, None) => self.begin_replay(),
            (SequenceTask::Replay, Some(start)) => {
                done_if(own.replay_lsn >= Some(Lsn(start.before)))
            }
            (SequenceTask::RestartPostgres { only, .. }, None) => self.begin_restart(*only),
            (SequenceTask::RestartPostgres { .. }, Some(start)) => self.restart(start),
            (SequenceTask::RestartAgent { was_ready }, start) => {
                self.restart_agent(start.as_ref(), *was_ready)
            }
        }
    }

    fn has_caught_up(&self) -> bool {
        let report = self.view.member_report(self.view.me);
        report.is_some_and(|member| member.leads() || member.gets_wal())
    }

    /// Why a rolling restart must not stop a server now: another of its members does not serve, for example because it is
    /// the old leader after a failover.
    fn other_is_down(&self) -> Option<OperationError> {
        let view = self.view;
        let state = self.view.state;
        let members = state.sequence.iter().flat_map(|all| &all.steps).map(|step| &step.member);
        let mut others = members.filter(|name| {
            *name != view.me && state.members.contains_key(name) && !state.fenced.contains(name)
        });
        others.find_map(|name| match view.recent_status(name) {
            None => Some(OperationError::MemberUnreachable { member: name.clone() }),
            Some(status) => {
                (!status.admits_clients).then(|| OperationError::AwaitedRestart(name.clone()))
            }
        })
    }

    fn begin_switchover(&self) -> TurnVerdict {
        let view = self.view;
        let state = self.view.state;
        let member = &self.step.member;
        // No member has writes to hand over.
        if state.is_standby_cluster() {
            return TurnVerdict::End(Ok(None));
        }
        let Some(leader) = view.leader().filter(|_| view.why_not_serving().is_none()) else {
            return TurnVerdict::Wait;
        };
        let takes_over = self.step.task == SequenceTask::TakeOver;
        if (leader == member) == takes_over {
            return TurnVerdict::End(Ok(None));
        }
        // A restart never moves the leader to another site, so the only server of a site restarts in place.
        let is_neighbor = |name: &MemberName| name != leader && state.is_at_leaders_site(name);
        if !takes_over && !state.members.keys().any(is_neighbor) {
            return TurnVerdict::End(Ok(None));
        }
        if let Some(why) = self.other_is_down() {
            return TurnVerdict::Blocked(why);
        }
        // A restart in place keeps these tables without a copy.
        if !takes_over && view.large_unlogged_tables().is_some() {
            return TurnVerdict::End(Ok(None));
        }
        let (checks, candidate) = view.switchover_checks(None, takes_over.then_some(member));
        let may_lead = |name: &MemberName| name != leader && state.may_lead(name);
        let can_succeed =
            if takes_over { may_lead(member) } else { state.members.keys().any(may_lead) };
        if let Some(why) = self.only_unfit_successors(leader).filter(|_| !takes_over) {
            return if self.waited < REPEATED_CHECKS {
                TurnVerdict::Blocked(why)
            } else {
                TurnVerdict::End(Err(why))
            };
        }
        let lost_slots = || uncopied_slots(&checks).map(OperationError::MayLoseSlots);
        let candidate = match (first_unmet(&checks).or_else(lost_slots), candidate) {
            (None, Some(candidate)) => candidate,
            (Some(why), _) if can_succeed => return TurnVerdict::Blocked(why),
            (why, _) => return TurnVerdict::End(Err(why.unwrap_or(OperationError::NoCandidate))),
        };
        if let Some(why) = view.collation_check(&candidate).and_then(|check| check.unmet) {
            return TurnVerdict::End(Err(why));
        }
        if view.has_unchecked_databases(&candidate) && self.waited < FIRST_CHECKS {
            return TurnVerdict::Wait;
        }
        // A short pause is better for the application than a leader that is not fit.
        if !takes_over && state.unfitness(&candidate) > state.unfitness(leader) {
            let will_be_better = |name: &MemberName| {
                let status = view.recent_peer(name).filter(|_| state.is_fit(name));
                status.is_some_and(|status| is_nearly_ready(state, name, &status))
            };
            let waits = state.members.keys().any(will_be_better) && self.waited < FIRST_CHECKS;
            return if waits { TurnVerdict::Wait } else { TurnVerdict::End(Ok(None)) };
        }
        let switchover = Some((leader.clone(), candidate));
        TurnVerdict::Begin(StepStart {
            before: state.epoch().0,
            switchover,
            ..StepStart::default()
        })
    }

    /// The reason of the first standby, if a switchover to each one that may lead would be refused because it is not fit.
    fn only_unfit_successors(&self, leader: &MemberName) -> Option<OperationError> {
        let state = self.view.state;
        let refusal = |name: &MemberName| {
            let reason = match state.unfitness(name).filter(|unfit| unfit.prevents_switchover())? {
                Unfit::MissingExtension => Ineligible::LacksExtension,
                Unfit::OtherCollation => Ineligible::OtherCollation,
                other => Ineligible::Unfit(other),
            };
            Some(OperationError::CandidateNotReady { member: name.clone(), reason })
        };
        let successors =
            state.members.keys().filter(|name| *name != leader && state.may_lead(name));
        successors.map(refusal).collect::<Option<Vec<_>>>()?.into_iter().next()
    }

    fn follow_switchover(&self, start: &StepStart) -> TurnVerdict {
        let member = &self.step.member;
        let takes_over = self.step.task == SequenceTask::TakeOver;
        // For a member that hands over, any other leader will do, also the winner of a failover.
        match self.view.leader_change(Epoch(start.before), takes_over.then_some(member)) {
            None => TurnVerdict::Wait,
            Some(Ok(_)) if !takes_over && self.view.leader() == Some(member) => {
                TurnVerdict::End(Err(OperationError::LeaderUnchanged))
            }
            Some(Ok(_)) if !self.has_caught_up() => {
                let waiting_for = WaitingFor::CatchUp { member: member.clone() };
                let seconds = self.limit().as_secs();
                TurnVerdict::Blocked(OperationError::TimedOut { waiting_for, seconds })
            }
            Some(result) => TurnVerdict::End(result.map(Some)),
        }
    }

    fn begin_replay(&self) -> TurnVerdict {
        if !self.view.own.is_standby() {
            return TurnVerdict::End(Ok(None));
        }
        // An older status could be from before the previous step.
        match self.view.leader().and_then(|leader| self.view.status_of(leader)) {
            Some((leader, age)) if leader.is_primary() && age < self.waited => {
                TurnVerdict::Begin(StepStart {
                    before: leader.position.lsn.0,
                    ..StepStart::default()
                })
            }
            _ => TurnVerdict::Wait,
        }
    }

    fn begin_restart(&self, only: Option<WallTime>) -> TurnVerdict {
        let view = self.view;
        let own = self.view.own;
        if view.state.fenced.contains(view.me) {
            return TurnVerdict::End(Err(OperationError::RefusedByMember(LocalRefusal::Fenced)));
        }
        if only.zip(own.started_at).is_some_and(|(wanted, running)| wanted != running) {
            return TurnVerdict::End(Ok(None));
        }
        let obstacle = match self.kind {
            SequenceKind::RollingRestart if own.admits_clients => self.other_is_down(),
            // No operator is present who would notice that another server is down.
            SequenceKind::ScheduledRestart => {
                view.restarting_member(view.me).map(OperationError::AwaitedRestart)
            }
            _ => None,
        };
        if let Some(why) = obstacle {
            return TurnVerdict::Blocked(why);
        }
        let before = own.started_at.unwrap_or_default().0;
        TurnVerdict::Begin(StepStart {
            before,
            failures: own.failure_count(),
            ..StepStart::default()
        })
    }

    fn restart(&self, start: &StepStart) -> TurnVerdict {
        let own = self.view.own;
        let before = WallTime(start.before);
        if let Some(result) = own.restart_result(before, start.failures) {
            return TurnVerdict::End(result.map(Some));
        }
        // After a failover, a rolling restart waits for the rewind of the old leader.
        let is_temporary = |refusal: &LocalRefusal| match refusal {
            LocalRefusal::Busy(_) => self.kind == SequenceKind::RollingRestart,
            other => matches!(other, LocalRefusal::ChangingLeader | LocalRefusal::Stopping),
        };
        match self.answer {
            Some(Ok(())) => TurnVerdict::Wait,
            Some(Err(why)) if !matches!(why, OperationError::RefusedByMember(refusal) if is_temporary(refusal)) => {
                TurnVerdict::End(Err(why.clone()))
            }
            // A server with another start time was started during this step, and needs no restart.
            _ if own.started_at.unwrap_or_default() == before
                || own.state == MemberState::Stopped =>
            {
                TurnVerdict::Perform(TaskAction::RestartPostgres)
            }
            _ => TurnVerdict::Wait,
        }
    }

    fn restart_agent(&self, start: Option<&StepStart>, was_ready: bool) -> TurnVerdict {
        let own = self.view.own;
        let Some(agent) = &own.facts.agent else { return TurnVerdict::Wait };
        let Some(start) = start else {
            return TurnVerdict::Begin(StepStart {
                before: agent.started_at.0,
                ..StepStart::default()
            });
        };
        let is_new = agent.started_at.0 != start.before;
        // The operator's next command may be one that restarts the servers with pending parameters.
        let has_looked = !own.facts.has_unchecked_settings || self.waited >= FIRST_CHECKS;
        let is_back = own.readiness == Some(Readiness::Ready) && has_looked;
        match self.answer {
            _ if is_new && (!was_ready || is_back) => {
                let member = self.view.me.clone();
                let version = agent.version.clone();
                TurnVerdict::End(Ok(Some(Success::AgentRestarted { member, version })))
            }
            None if !is_new => TurnVerdict::Perform(TaskAction::RestartAgent),
            Some(Err(why)) => TurnVerdict::End(Err(why.clone())),
            _ => TurnVerdict::Wait,
        }
    }
}

fn done_if(is_done: bool) -> TurnVerdict {
    if is_done { TurnVerdict::End(Ok(None)) } else { TurnVerdict::Wait }
}
