//! The agent of a witness: it stores the replicated log, votes in the Raft group, and serves the APIs.

use std::sync::Arc;
use std::time::Duration;

use howdah_api::metrics::Metrics;
use howdah_config::Config;
use howdah_core::Reason;
use howdah_core::cluster::operation::{LocalRefusal, ReloadError, Reloaded};
use howdah_core::status::{
    ClusterView, MemberFacts, MemberState, MemberStatus, ReadinessHistory, Reported,
};
use howdah_guard::client::GuardClient;
use howdah_guard::wire::{Event, Request};
use howdah_node::{LocalCommand, NodeHandle, PendingCommand, clock};
use howdah_rpc::access::Access;
use tokio::sync::mpsc;

use crate::Program;
use crate::control_loop::{End, LoopEvent, SIGN_OF_LIFE_INTERVAL, failure};
use crate::upkeep::{certificates, member_record};

/// The response to a command is sent before the agent ends.
const ANSWER_TIME: Duration = Duration::from_millis(200);

pub struct Witness {
    pub node: Arc<NodeHandle>,
    pub metrics: Arc<Metrics>,
    pub guard: GuardClient,
    pub program: Program,
}

impl Witness {
    /// Runs until the guard or the replicated log ends this agent.
    pub async fn run(
        &self,
        mut inbox: mpsc::UnboundedReceiver<LoopEvent>,
        mut commands: mpsc::Receiver<PendingCommand>,
    ) -> End {
        let node = &self.node;
        node.tasks.spawn("member record", node.clone(), |node| member_record::run(node, None));
        if let Access::Tls(store) = &node.access {
            let input = (store.clone(), node.clone(), self.metrics.clone());
            node.tasks.spawn("certificates", input, |(store, node, metrics)| {
                certificates::run(store, node, metrics, None)
            });
        }
        let mut changes = node.changes();
        let mut fatal = node.log.fatal();
        let mut sign_of_life = tokio::time::interval(SIGN_OF_LIFE_INTERVAL);
        let mut readiness = ReadinessHistory::default();
        loop {
            self.publish(&mut readiness);
            let end = tokio::select! {
                end = failure(&mut fatal) => Some(end),
                Some(LoopEvent::Guard(event)) = inbox.recv() => self.receive(&event),
                Some(command) = commands.recv() => self.carry_out(command).await,
                _ = sign_of_life.tick() => {
                    self.guard.submit(Request::Status, drop).err().map(|_| End::GuardGone)
                }
                () = changes.next() => None,
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    fn receive(&self, event: &Event) -> Option<End> {
        match event {
            Event::Terminate { .. } => Some(End::Orderly),
            Event::GuardGone => Some(End::GuardGone),
            Event::Reload => {
                if let Err(why) = self.reload() {
                    tracing::error!("cannot reload the configuration: {why}");
                }
                None
            }
            _ => None,
        }
    }

    /// The client may have disconnected, so failures to answer are ignored.
    async fn carry_out(&self, (command, accepted): PendingCommand) -> Option<End> {
        match command {
            LocalCommand::Reload(result) => {
                drop((accepted.send(Ok(())), result.send(self.reload())))
            }
            LocalCommand::RestartAgent(result) => {
                let _ = accepted.send(Ok(()));
                let prepared = self.program.prepare_replacement(&self.node).await;
                let end = prepared.is_ok().then_some(End::Replaced);
                let _ = result.send(prepared.map(|()| Vec::new()));
                tokio::time::sleep(ANSWER_TIME).await;
                return end;
            }
            LocalCommand::Reinit
            | LocalCommand::Restart
            | LocalCommand::FailForDrill
            | LocalCommand::Provision { .. } => {
                let _ = accepted.send(Err(LocalRefusal::NoData));
            }
        }
        None
    }

    /// Only the tags of a witness can change while it runs.
    fn reload(&self) -> Result<Reloaded, ReloadError> {
        let old = self.node.configured();
        let (new, _) =
            Config::load(&old.file).map_err(|why| ReloadError::Invalid(why.to_string()))?;
        let reloaded = Reloaded {
            applied: (old.tags != new.tags).then(|| "tags".to_owned()).into_iter().collect(),
            needs_howdah_restart: old.values.changes_that_need_a_restart(&new.values),
            ..Reloaded::default()
        };
        self.node
            .current_config
            .send_replace(Arc::new(Config { tags: new.tags, ..(*old).clone() }));
        Ok(reloaded)
    }

    fn publish(&self, readiness: &mut ReadinessHistory) {
        let node = &self.node;
        let status = node.with_view(|view| {
            let status = MemberStatus {
                member: node.me.clone(),
                node_id: view.raft.node_id,
                state: MemberState::Running,
                reason: Reported::Known(Reason::Witness),
                problems: node.problems.all().into_iter().map(Reported::Known).collect(),
                has_quorum: view.raft.quorum,
                receives: Some(view.received_members()),
                facts: MemberFacts {
                    settings_version: view.state.settings_history.version(),
                    agent: Some(self.program.facts.clone()),
                    notifies: node.config.webhook.is_some(),
                    file: *node.observations.file.lock(),
                    ..MemberFacts::default()
                },
                ..MemberStatus::default()
            };
            self.metrics.applied(view.state, view.now);
            self.metrics.turn(clock::boot(), None);
            let readiness = Some(readiness.observe(&ClusterView { own: &status, ..*view }));
            MemberStatus { readiness, ..status }
        });
        node.statuses.publish(status);
    }
}
