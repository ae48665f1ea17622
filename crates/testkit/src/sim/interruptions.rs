//! Interrupts each kind of procedure at each of its moves, in each way. A move is an action or a proposal.
//!
//! A healthy cluster first runs the procedure without a disturbance, which counts the moves. Each further run has one
//! interruption. The usual checks apply, the procedure must end, and the cluster must then be healthy.

use std::time::Duration;

use howdah_core::MemberName;
use howdah_core::cluster::activity::sequence::{SequenceKind, SequenceTask};
use howdah_core::cluster::operation::Success;
use howdah_core::cluster::rules::activity::ActivityRequest;

use super::Sim;
use super::faults::Fault;
use super::people::sequences;
use super::trial::DOWNTIME;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject {
    Restore,
    Apply,
    /// The leader's machine crashes, so that its supporters withdraw.
    Withdrawal,
    Sequence(SequenceKind),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Before,
    After,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interruption {
    /// The agent that makes the move ends. Its PostgreSQL continues to run.
    AgentEnds(Moment),
    /// The machine of that agent crashes.
    MachineCrashes(Moment),
    /// The leader's machine crashes, whichever member makes the move.
    LeaderCrashes,
    /// An operator cancels the procedure.
    Cancelled(Moment),
    /// The action is performed twice, or a copy of the proposal arrives late.
    Repeated,
}

impl Interruption {
    pub const ALL: [Self; 8] = [
        Self::AgentEnds(Moment::Before),
        Self::AgentEnds(Moment::After),
        Self::MachineCrashes(Moment::Before),
        Self::MachineCrashes(Moment::After),
        Self::LeaderCrashes,
        Self::Cancelled(Moment::Before),
        Self::Cancelled(Moment::After),
        Self::Repeated,
    ];
}

/// How a procedure has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ending {
    /// If it is not done, the cluster runs as it did before the step that failed.
    pub is_done: bool,
    /// How many servers were started meanwhile.
    pub starts: i32,
    pub moves: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Interruptions {
    /// How many moves have begun.
    moves: usize,
    /// The number of the move, starting with 1, and what happens at it.
    planned: Option<(usize, Interruption)>,
}

impl Subject {
    pub fn all() -> Vec<Self> {
        [&[Self::Restore, Self::Apply, Self::Withdrawal][..], &sequences::KINDS.map(Self::Sequence)]
            .concat()
    }

    /// Runs the procedure in a copy of a settled cluster, with an interruption at the move with this number.
    pub fn run(
        self,
        before: &Sim,
        planned: Option<(usize, Interruption)>,
    ) -> Result<Ending, String> {
        let mut sim = before.clone();
        match self {
            Self::Restore => {
                sim.archive_wal();
                sim.run_for(Duration::from_secs(1))?;
                sim.request(ActivityRequest::Restore);
            }
            Self::Apply => _ = sim.request(ActivityRequest::Apply),
            Self::Withdrawal => sim.crash_leader(),
            Self::Sequence(kind) => sim.begin_sequence(kind).ok_or("there is no leader")?,
        }
        sim.interruptions = Interruptions { moves: 0, planned };
        sim.run_until(|sim| match self {
            Self::Withdrawal => sim.state.epoch() > before.state.epoch(),
            _ => sim.state.activities().next().is_none(),
        })?;
        let moves = sim.interruptions.moves;
        // A late copy of a proposal arrives within this time.
        sim.run_for(DOWNTIME)?;
        sim.run_until_healthy()?;
        let starts = |sim: &Sim| sim.machines.values().map(|one| one.servers_started).sum::<i32>();
        Ok(Ending {
            is_done: self.is_done(before, &sim)?,
            starts: starts(&sim) - starts(before),
            moves,
        })
    }

    fn is_done(self, before: &Sim, sim: &Sim) -> Result<bool, String> {
        let sequence = match (self, &sim.state.sequence) {
            (Subject::Restore, _) => return Ok(sim.report.changes.contains_key("restore")),
            (Subject::Apply, _) => return sim.has_applied(),
            (Subject::Sequence(_), Some(sequence)) => sequence,
            _ => return Ok(sim.report.situations.contains_key("it opens an early election")),
        };
        for step in &sequence.steps {
            let (old, new) = (&before.machines[&step.member], &sim.machines[&step.member]);
            let agent = |machine: &super::Machine| machine.agent.as_ref().map(|one| one.started_at);
            let is_true = match (&step.task, &step.result) {
                (SequenceTask::RestartPostgres { .. }, Some(Ok(result))) => {
                    result.is_some() && new.servers_started > old.servers_started
                }
                (_, Some(Ok(Some(Success::AgentRestarted { .. })))) => agent(new) != agent(old),
                _ => true,
            };
            if !is_true {
                return Err(format!("the result of this step is not true: {step:?}"));
            }
        }
        Ok(sequence.steps.iter().all(|step| matches!(step.result, Some(Ok(_)))))
    }
}

impl Sim {
    /// Called before and after each move that the agent of `name` makes.
    pub(super) fn interrupt(&mut self, name: &MemberName, now: Moment) {
        self.interruptions.moves += usize::from(now == Moment::Before);
        match self.planned_interruption() {
            Some(Interruption::AgentEnds(moment)) if moment == now => {
                self.inject(name, Fault::AgentCrash, Duration::ZERO);
            }
            Some(Interruption::MachineCrashes(moment)) if moment == now => {
                self.inject(name, Fault::MachineCrash, DOWNTIME);
            }
            Some(Interruption::LeaderCrashes) if now == Moment::After => self.crash_leader(),
            Some(Interruption::Cancelled(moment)) if moment == now => {
                self.cancel_sequence();
                self.cancel_restore();
            }
            _ => {}
        }
    }

    /// Whether the present move is made twice.
    pub(super) fn repeats(&self) -> bool {
        self.planned_interruption() == Some(Interruption::Repeated)
    }

    fn planned_interruption(&self) -> Option<Interruption> {
        let (number, interruption) = self.interruptions.planned?;
        (number == self.interruptions.moves).then_some(interruption)
    }

    pub(super) fn crash_leader(&mut self) {
        if let Some(leader) = self.state.held().map(|record| record.holder.clone()) {
            self.inject(&leader, Fault::MachineCrash, DOWNTIME);
        }
    }
}
