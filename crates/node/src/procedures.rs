//! Performs what the procedures of `howdah_core::procedure` ask for.

use std::convert::Infallible;
use std::sync::Arc;

use howdah_core::procedure::{CurrentStep, Next, Procedure, Runner, TaskAction};

use crate::clock;
use crate::handle::{NodeHandle, Proposer};

impl NodeHandle {
    /// Runs a procedure at one position. The caller drops the future when the position has changed, which also ends an
    /// action that is in progress.
    pub async fn run_procedure<P: Procedure, F: Future<Output = P::Answer>>(
        &self,
        position: P,
        perform: impl Fn(P::Action) -> F,
    ) -> Infallible {
        let mut runner = Runner::new(position, clock::boot());
        loop {
            let Some(next) = self.wait_until(P::PAUSE, |view| runner.next(view)).await else {
                continue;
            };
            let answer = match next.clone() {
                Next::Perform(action) => Some(perform(action).await),
                Next::Propose(command) => {
                    let limit = P::proposal_limit(&self.timings());
                    if let Err(why) = self.apply_within(*command, Proposer::Member, limit).await {
                        tracing::debug!(%why, "a procedure's command was not applied");
                    }
                    None
                }
            };
            runner.record(next, answer, clock::boot());
        }
    }
}

/// This member's part in the sequences. Runs until the agent ends.
pub(crate) async fn run_sequences(node: Arc<NodeHandle>) {
    let (node, mut applied) = (&node, node.log.applied());
    let perform = |action| async move {
        match action {
            TaskAction::RestartPostgres => node.request_restart(&node.me).await,
            TaskAction::RestartAgent => node.request_new_agent(&node.me).await,
        }
    };
    loop {
        let step = CurrentStep::of(&applied.borrow_and_update().state);
        let run = async {
            match step.clone() {
                Some(step) => node.run_procedure(step, perform).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Ok(_) = applied.wait_for(|applied| CurrentStep::of(&applied.state) != step) => {}
            never = run => match never {},
        }
    }
}
