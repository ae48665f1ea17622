//! Performs what the procedures of `howdah_core::procedure` ask for.

use std::sync::Arc;

use howdah_core::ClusterState;
use howdah_core::procedure::{CurrentStep, Next, Procedure, Provision, Runner, TaskAction};

use crate::clock;
use crate::handle::{NodeHandle, Proposer};

impl NodeHandle {
    /// Runs a procedure at one position. The caller drops the future when the position has changed, which also ends an
    /// action that is in progress.
    pub async fn run_procedure<P: Procedure, F: Future<Output = P::Answer>>(
        &self,
        position: P,
        perform: impl Fn(P::Action) -> F,
    ) -> ! {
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

/// Runs a procedure at each position that the state has, until the agent ends.
async fn run_all<P: Procedure, F: Future<Output = P::Answer>>(
    node: &NodeHandle,
    position_in: impl Fn(&ClusterState) -> Option<P>,
    perform: impl Fn(P::Action) -> F,
) {
    let mut applied = node.log.applied();
    loop {
        let position = position_in(&applied.borrow_and_update().state);
        let run = async {
            match position.clone() {
                Some(position) => node.run_procedure(position, &perform).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            Ok(_) = applied.wait_for(|applied| position_in(&applied.state) != position) => {}
            never = run => match never {},
        }
    }
}

/// This member's part in the sequences.
pub(crate) async fn run_sequences(node: Arc<NodeHandle>) {
    let node = &node;
    let perform = |action| async move {
        match action {
            TaskAction::RestartPostgres => node.request_restart(&node.me).await,
            TaskAction::RestartAgent => node.request_new_agent(&node.me).await,
        }
    };
    run_all(node, CurrentStep::of, perform).await;
}

/// This member's part in `howdah apply`.
pub(crate) async fn run_applies(node: Arc<NodeHandle>) {
    let node = &node;
    let perform =
        |Provision(objects)| async move { node.provision(objects, false).await.map(drop) };
    run_all(node, |state| state.running_apply().cloned(), perform).await;
}
