//! Carries out the steps of a [`Sequence`](crate::cluster::activity::sequence::Sequence).
//!
//! Each step belongs to one member, which carries it out, and records its start and its result in the log. No member
//! directs the others, so a sequence survives a change of leader. The other members only end a step whose member is too
//! late. `tasks.rs` says what a step does.

use std::time::Duration;

use super::tasks::{TaskAction, Turn, TurnVerdict};
use super::{Memory, Next, Procedure};
use crate::cluster::activity::sequence::{
    SequenceKind, SequenceStep, SequenceTask, StepResult, StepStart,
};
use crate::cluster::command::{BeginStep, Command, EndStep, ExtendSequence};
use crate::cluster::{ClusterState, OperationError};
use crate::ids::WallTime;
use crate::status::ClusterView;

/// The step that is in progress. Every member watches its time limit, but only one member acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentStep {
    id: u64,
    kind: SequenceKind,
    index: usize,
    step: SequenceStep,
}

impl CurrentStep {
    pub fn of(state: &ClusterState) -> Option<Self> {
        let sequence = state.sequence.as_ref()?;
        let index = sequence.position()?;
        let id = sequence.id;
        let kind = sequence.kind;
        Some(Self { id, kind, index, step: sequence.steps[index].clone() })
    }

    fn end(&self, result: StepResult) -> Next<Self> {
        let seen = Some((self.index, self.step.start.is_some()));
        Next::propose(EndStep { id: self.id, seen, result, at: WallTime::default() })
    }

    fn begin(&self, start: StepStart, agent: WallTime) -> Next<Self> {
        Next::propose(BeginStep {
            id: self.id,
            index: self.index,
            start: StepStart { agent, ..start },
        })
    }

    fn timed_out(&self, limit: Duration) -> OperationError {
        let waiting_for = self.step.task.waiting_for(&self.step.member);
        OperationError::TimedOut { waiting_for, seconds: limit.as_secs() }
    }

    fn carry_out(&self, turn: &Turn<'_>, limit: Duration) -> Option<Next<Self>> {
        let agent = turn.view.own.facts.agent.as_ref()?.started_at;
        match turn.examine() {
            TurnVerdict::End(result) => Some(self.end(result)),
            TurnVerdict::Blocked(why) if turn.idle > limit => Some(self.end(Err(why))),
            _ if turn.idle > limit => {
                let refusal = turn.answer.cloned().and_then(Result::err);
                Some(self.end(Err(refusal.unwrap_or_else(|| self.timed_out(limit)))))
            }
            TurnVerdict::Wait | TurnVerdict::Blocked(_) => None,
            TurnVerdict::Begin(start) => Some(self.begin(start, agent)),
            // A new agent applies old entries of the log first, and can see a step that has ended long ago. It therefore
            // acts only after the log has accepted a start from itself.
            TurnVerdict::Perform(action) => match self.step.start.clone().unwrap_or_default() {
                start if start.agent == agent => Some(Next::Perform(action)),
                start => Some(self.begin(start, agent)),
            },
        }
    }

    /// The result of a step whose member has not ended it in time.
    fn overdue(&self, turn: &Turn<'_>, limit: Duration) -> Option<StepResult> {
        let view = turn.view;
        let member = &self.step.member;
        if view.state.any_member(member).is_none() {
            return Some(Err(OperationError::NoSuchMember { member: member.0.clone() }));
        }
        // Within this time, a new agent receives the status of each member that runs, and a member records its own result.
        let grace = view.state.settings.timings().status_valid;
        let is_absent = self.step.start.is_none()
            && view.recent_status(member).is_none()
            && (view.status_of(member).is_some() || turn.waited > grace);
        let absence = OperationError::MemberUnreachable { member: member.clone() };
        if is_absent && !self.kind.stops_at(&absence) {
            return Some(if self.step.task.is_restart() { Err(absence) } else { Ok(None) });
        }
        (turn.idle > limit.saturating_add(grace))
            .then(|| Err(if is_absent { absence } else { self.timed_out(limit) }))
    }
}

impl Procedure for CurrentStep {
    type Action = TaskAction;
    type Answer = Result<(), OperationError>;

    fn is_progressing(&self, view: &ClusterView<'_>) -> bool {
        let SequenceStep { member, task, start, .. } = &self.step;
        let returns = |step: &SequenceStep| {
            let status = view.recent_status(&step.member);
            status.is_some_and(|status| status.facts.is_working && !status.admits_clients)
        };
        let mut steps = view.state.sequence.iter().flat_map(|sequence| &sequence.steps);
        match (task, start) {
            // The operator has chosen these limits.
            (_, None) if self.kind == SequenceKind::ScheduledRestart => false,
            (SequenceTask::RestartPostgres { timeout_ms: 1.., .. }, Some(_)) => false,
            (_, None) if self.kind == SequenceKind::RollingRestart && steps.any(returns) => true,
            _ => view.is_working(member) || view.works_on(&task.waiting_for(member)),
        }
    }

    fn extension(&self, _: &ClusterView<'_>) -> Option<Command> {
        Some(ExtendSequence { id: self.id, at: WallTime::default() }.into())
    }

    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>> {
        // Without a majority, this member would not know if the sequence had been cancelled.
        if !view.own.is_known() || !view.voters().has_quorum {
            return None;
        }
        let waited = view.now.since(memory.since);
        let answer = memory.answer.as_ref();
        let idle = view.now.since(memory.progressed);
        let turn = Turn { view, kind: self.kind, step: &self.step, waited, idle, answer };
        if turn.actor() == Some(view.me) {
            self.carry_out(&turn, turn.limit())
        } else {
            self.overdue(&turn, turn.limit()).map(|result| self.end(result))
        }
    }
}
