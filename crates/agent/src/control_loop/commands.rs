//! Commands of operators that concern this member.

use std::sync::atomic::Ordering;

use howdah_core::ClusterState;
use howdah_core::cluster::operation::LocalRefusal;
use howdah_node::{LocalCommand, clock};

use super::{ControlLoop, LoopEvent};
use crate::{provision, reload};

/// After this time without progress, an operator can end a copy or a rewind.
const STUCK_AFTER: std::time::Duration = std::time::Duration::from_secs(10);

impl ControlLoop {
    /// The client may have disconnected, so failures to send a result are ignored.
    pub(super) fn run_command(&mut self, command: LocalCommand) -> Result<(), LocalRefusal> {
        let context = self.context.clone();
        match command {
            // The operator may have repaired the data.
            LocalCommand::Restart => {
                return self
                    .member
                    .restart()
                    .inspect(|()| context.postgres.diagnosis.forget_damage());
            }
            LocalCommand::Reinit => {
                let data = &context.postgres.data;
                let accepted = match data.time_without_progress() >= STUCK_AFTER {
                    true => self.member.reinit_at_once(),
                    false => self.member.reinit(),
                };
                return accepted.inspect(|()| data.is_distrusted.store(true, Ordering::Relaxed));
            }
            LocalCommand::FailForDrill => return self.accept_drill(),
            LocalCommand::Reload(response) => tokio::spawn(reload::run(context, Some(response))),
            LocalCommand::Provision { objects, dry_run, result } => tokio::spawn(async move {
                let _ = result.send(provision::run(&context, &objects, dry_run).await);
            }),
            LocalCommand::RestartAgent(result) => {
                self.member.check_no_long_job()?;
                let inbox = self.inbox_sender.clone();
                tokio::spawn(async move {
                    let prepared = context.program.prepare_replacement(&context.node).await;
                    let replace = prepared.is_ok().then_some(LoopEvent::Replace);
                    let _ = result.send(prepared.map(|()| Vec::new()));
                    if let Some(event) = replace {
                        let _ = inbox.send(event);
                    }
                })
            }
        };
        Ok(())
    }

    /// A leader ends just after a renewal, so that the next agent has most of the lease to start.
    pub(super) fn may_be_replaced(&self, state: &ClusterState) -> bool {
        let node = &self.context.node;
        let lease = self.member.lease();
        let leads = state.held().is_some_and(|record| record.holder == node.me);
        let is_fresh = |sent| clock::boot().since(sent) < node.timings().renew_every / 2;
        let is_idle = self.requests.is_empty() && self.member.job().is_none();
        let is_settled =
            state.election.is_none() && state.switchover.is_none() && !state.upgrades.is_running();
        is_idle && is_settled && (!leads || lease.renewed.is_some_and(is_fresh))
    }
}
