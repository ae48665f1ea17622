//! Procedures: work with several steps, which continues if a client or an agent ends (docs/architecture.md, "Procedures").
//!
//! The replicated state says how far a procedure has got. From this position and from what the member knows now, a pure
//! function determines what the member does next. The agent and the simulation both call it through a [`Runner`], and
//! only perform the actions.
//!
//! An agent can end at any moment, and the next one starts without its memory. Every action must therefore be safe to
//! repeat, and every command must name the position that its proposer saw.

mod apply;
mod restart;
mod restore;
mod sequence;
mod tasks;
mod withdrawal;

use std::fmt::Debug;
use std::time::Duration;

pub use apply::{Provision, Work};
pub use restore::{Restore, RestoreAction, RestoreAnswer};
pub use sequence::CurrentStep;
pub use tasks::TaskAction;
pub use withdrawal::{AskGuard, Withdrawal};

use crate::cluster::Command;
use crate::ids::BootInstant;
use crate::status::ClusterView;
use crate::timings::Timings;

const EXTENSION_INTERVAL: Duration = Duration::from_secs(600);

/// A procedure at the position that the log has recorded. When the position changes, a new [`Runner`] takes over.
pub trait Procedure: Clone + Debug + PartialEq {
    /// What the procedure asks the agent to do.
    type Action: Clone + Debug + PartialEq;
    /// What the agent reports after an action.
    type Answer: Clone + Debug;

    /// An action or a proposal that has had no effect is repeated after this time.
    const PAUSE: Duration = Duration::from_secs(1);

    /// How long the agent waits for the result of a proposal.
    fn proposal_limit(timings: &Timings) -> Duration {
        timings.operator_proposal
    }

    /// Whether the cluster makes progress with what this position waits for. Its time limit then begins again.
    fn is_progressing(&self, _view: &ClusterView<'_>) -> bool {
        false
    }

    /// The command that keeps the procedure from expiring while it makes progress at this position.
    fn extension(&self, _view: &ClusterView<'_>) -> Option<Command> {
        None
    }

    /// What this member must do now; `None` if it must wait.
    fn next(&self, view: &ClusterView<'_>, memory: &Memory<Self>) -> Option<Next<Self>>;
}

#[derive(Clone, Debug, PartialEq)]
pub enum Next<P: Procedure> {
    Perform(P::Action),
    /// The procedure gets no answer. It sees the effect of the command in the replicated state.
    Propose(Box<Command>),
}

impl<P: Procedure> Next<P> {
    fn propose(command: impl Into<Command>) -> Self {
        Self::Propose(Box::new(command.into()))
    }
}

/// What an agent remembers about one position of a procedure.
#[derive(Clone, Debug)]
pub struct Memory<P: Procedure> {
    /// When this agent first saw the position.
    since: BootInstant,
    /// The same, or when it last saw progress at this position.
    progressed: BootInstant,
    /// The answer to the last action.
    answer: Option<P::Answer>,
}

/// Runs a procedure at one position, in one agent.
#[derive(Clone, Debug)]
pub struct Runner<P: Procedure> {
    pub position: P,
    memory: Memory<P>,
    /// What was done last, and when it ended.
    last: Option<(Next<P>, BootInstant)>,
    /// When this agent first saw the position, or last proposed its extension.
    extended: BootInstant,
}

impl<P: Procedure> Runner<P> {
    pub fn new(position: P, now: BootInstant) -> Self {
        Self {
            position,
            memory: Memory { since: now, progressed: now, answer: None },
            last: None,
            extended: now,
        }
    }

    /// What the caller must do now. It must then call [`Self::record`] before it asks again.
    pub fn next(&mut self, view: &ClusterView<'_>) -> Option<Next<P>> {
        if self.position.is_progressing(view) {
            self.memory.progressed = view.now;
            if view.now.since(self.extended) >= EXTENSION_INTERVAL {
                self.extended = view.now;
                return self.position.extension(view).map(Next::propose);
            }
        }
        let next = self.position.next(view, &self.memory)?;
        let is_recent = |ended| view.now.since(ended) < P::PAUSE;
        let was_just_done =
            self.last.as_ref().is_some_and(|(last, ended)| *last == next && is_recent(*ended));
        (!was_just_done).then_some(next)
    }

    /// `answer` is `None` for a proposal.
    pub fn record(&mut self, done: Next<P>, answer: Option<P::Answer>, now: BootInstant) {
        self.memory.answer = answer.or(self.memory.answer.take());
        self.last = Some((done, now));
    }
}
