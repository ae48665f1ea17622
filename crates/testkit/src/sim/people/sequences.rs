//! Sequences such as rolling restarts: the operator who begins and cancels them, and the actions of their steps.

use std::time::Duration;

use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask,
};
use howdah_core::cluster::command::{BeginSequence, EndStep};
use howdah_core::procedure::{CurrentStep, TaskAction};
use howdah_core::status::RestartOrder;
use howdah_core::{Command, MemberName, OperationError, WallTime};

use crate::sim::Sim;
use crate::sim::faults::Fault;
use crate::sim::machine::procedures::{Runners, Running, Simulated};

pub(crate) const KINDS: [SequenceKind; 4] = [
    SequenceKind::Restart,
    SequenceKind::ScheduledRestart,
    SequenceKind::RollingRestart,
    SequenceKind::AgentRestart,
];

impl Simulated for CurrentStep {
    fn due(sim: &Sim, name: &MemberName) -> Option<Self> {
        Self::of(sim.applied_by(name)?)
    }

    fn slot(runners: &mut Runners) -> &mut Option<Running<Self>> {
        &mut runners.step
    }

    fn perform(sim: &mut Sim, name: &MemberName, action: TaskAction) -> Option<Self::Answer> {
        match action {
            TaskAction::RestartPostgres => {
                let answer = sim.on_member(name, howdah_core::member::Member::restart)?;
                Some(answer.map_err(OperationError::RefusedByMember))
            }
            TaskAction::RestartAgent => {
                sim.inject(name, Fault::AgentCrash, Duration::ZERO);
                None
            }
        }
    }
}

impl Sim {
    /// Lets an operator begin restarts of all members and `howdah apply` during the faults, and cancel some of them.
    #[must_use]
    pub fn with_sequences(mut self) -> Self {
        self.begins_sequences = true;
        self
    }

    pub(crate) fn request_sequences(&mut self) {
        if !self.begins_sequences {
            return;
        }
        if self.state.running_sequence().is_some() {
            if self.chance.once_in(600) {
                self.cancel_sequence();
            }
        } else if self.chance.once_in(400) {
            self.begin_apply();
        } else if self.chance.once_in(100) {
            let nth = self.chance.between(0, KINDS.len() as u64 - 1);
            self.begin_sequence(KINDS[usize::try_from(nth).unwrap_or(0)]);
        }
    }

    /// Begins a sequence for all members, as `howdah restart` plans it.
    pub(crate) fn begin_sequence(&mut self, kind: SequenceKind) -> Option<()> {
        let leader = self.state.first_upstream()?.clone();
        let report = self.with_view(&leader, |view| view.report())?;
        let mut order = RestartOrder::of(&report.members.iter().collect::<Vec<_>>());
        let restart = |_: &MemberName| SequenceTask::RestartPostgres { timeout_ms: 0, only: None };
        let steps = match kind {
            SequenceKind::Restart => order.steps(&report.members, kind, restart),
            // The leader is first, as if a limit were lowered.
            SequenceKind::ScheduledRestart => {
                order.members.reverse();
                order.steps(&report.members, kind, restart)
            }
            SequenceKind::RollingRestart => {
                let switch_back = SequenceStep::new(&leader, SequenceTask::TakeOver);
                [order.steps(&report.members, kind, restart), vec![switch_back]].concat()
            }
            SequenceKind::AgentRestart => {
                let step =
                    |name| SequenceStep::new(name, SequenceTask::RestartAgent { was_ready: true });
                order.members.iter().map(step).collect()
            }
        };
        let sequence = Sequence::after(self.state.sequence.as_ref(), kind, steps);
        self.commit(Command::from(BeginSequence(Box::new(sequence))));
        Some(())
    }

    pub(crate) fn cancel_sequence(&mut self) {
        let Some(id) = self.state.running_sequence().map(|sequence| sequence.id) else { return };
        let result = Err(OperationError::Cancelled);
        self.commit(Command::from(EndStep { id, seen: None, result, at: WallTime(0) }));
    }
}
