//! The agents run the procedures of `howdah_core::procedure`. The simulation only performs their actions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::activity::applying::Applying;
use howdah_core::procedure::{CurrentStep, Next, Procedure, Restore, Runner, Withdrawal};
use howdah_core::status::{
    AgentFacts, ClusterView, GroupNode, MemberState, MemberStatus, PendingChange, RaftStatus,
    ReadinessHistory, ReceivedStatus,
};
use howdah_core::{BootInstant, MemberName, WallTime};

use crate::sim::interruptions::Moment;
use crate::sim::{AGENT_STEPS, Sim};

/// An agent waits this long for the effect of a proposal.
const PROPOSAL_TAKES: Duration = Duration::from_millis(200);

/// The host's part in a procedure.
pub(crate) trait Simulated: Procedure {
    /// The position at which this member must run the procedure.
    fn due(sim: &Sim, name: &MemberName) -> Option<Self>;
    fn slot(runners: &mut Runners) -> &mut Option<Running<Self>>;
    /// How long an action takes. It has its effect at the end of this time.
    fn takes(_: &mut Sim, _: &Self::Action) -> Duration {
        Duration::ZERO
    }
    /// `None` if the action has ended the agent.
    fn perform(sim: &mut Sim, name: &MemberName, action: Self::Action) -> Option<Self::Answer>;
}

/// The procedures that an agent runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runners {
    pub restore: Option<Running<Restore>>,
    pub apply: Option<Running<Applying>>,
    pub step: Option<Running<CurrentStep>>,
    pub withdrawal: Option<Running<Withdrawal>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Running<P: Procedure> {
    runner: Runner<P>,
    /// What the agent is doing, and when this ends.
    busy: Option<(Next<P>, BootInstant)>,
}

impl Sim {
    pub(crate) fn run_procedure<P: Simulated>(&mut self, name: &MemberName) -> Option<()> {
        let due = P::due(self, name);
        let previous = P::slot(&mut self.agent(name)?.runners).take();
        let position = due?;
        let mut running = previous
            .filter(|running| running.runner.position == position)
            .unwrap_or_else(|| Running { runner: Runner::new(position, self.now), busy: None });
        for _ in 0..AGENT_STEPS {
            if self.advance(name, &mut running).is_none() {
                break;
            }
        }
        *P::slot(&mut self.agent(name)?.runners) = Some(running);
        Some(())
    }

    /// Begins what the procedure asks for, or completes it. Returns `None` if the agent must wait, or has ended.
    fn advance<P: Simulated>(&mut self, name: &MemberName, running: &mut Running<P>) -> Option<()> {
        let now = self.now;
        let Some((next, _)) = running.busy.take_if(|(_, ends)| *ends <= now) else {
            let idle = running.busy.is_none().then_some(&mut running.runner)?;
            let next = self.with_view(name, |view| idle.next(view))??;
            self.interrupt(name, Moment::Before);
            self.agent(name)?;
            let takes = match &next {
                Next::Perform(action) => P::takes(self, action),
                Next::Propose(command) => {
                    self.propose(name, None, (**command).clone());
                    if self.repeats() {
                        self.propose_late(name, (**command).clone());
                    }
                    self.interrupt(name, Moment::After);
                    PROPOSAL_TAKES
                }
            };
            running.busy = Some((next, now + takes));
            return self.agent(name).map(drop);
        };
        let mut answer = None;
        if let Next::Perform(action) = &next {
            if self.repeats() {
                P::perform(self, name, action.clone());
            }
            answer = P::perform(self, name, action.clone());
            self.interrupt(name, Moment::After);
        }
        running.runner.record(next, answer, now);
        self.agent(name).map(drop)
    }

    /// Calls `read` with what the agent of this member knows.
    pub(crate) fn with_view<T>(
        &self,
        me: &MemberName,
        read: impl FnOnce(&ClusterView<'_>) -> T,
    ) -> Option<T> {
        let (state, agent) = (self.applied_by(me)?, self.machines[me].agent.as_ref()?);
        let received = agent.peers.iter().map(|(name, report)| {
            let streams = report.status.streaming_epoch.0 > 0;
            let state = if streams { MemberState::Streaming } else { MemberState::Running };
            let (member, node_id) = (name.clone(), report.node_id);
            let mut status =
                MemberStatus { member, node_id, state, ..MemberStatus::of(report.status.clone()) };
            self.add_facts(&mut status);
            (name.clone(), ReceivedStatus { status: Arc::new(status), at: report.received_at })
        });
        let witness = self.running_witness().map(|(member, node_id)| {
            let own = (me.clone(), agent.member.status().incarnation);
            let receives = self.machines[me].connected(self.now).then(|| [own].into());
            let status = Arc::new(MemberStatus { node_id, receives, ..MemberStatus::default() });
            (member, ReceivedStatus { status, at: self.now })
        });
        let peers = &received.chain(witness).collect::<BTreeMap<_, _>>();
        let node = |name: &MemberName| {
            let (member, address) = (name.0.clone(), String::new());
            Some(GroupNode { node_id: self.node_of(name)?, member, address })
        };
        let nodes = state.all_members().filter_map(|(name, _)| node(name));
        let (voters, learners) = nodes.partition(|node| {
            self.group.as_ref().is_none_or(|group| group.voters.contains(&node.node_id))
        });
        let raft = &RaftStatus {
            node_id: self.node_of(me)?,
            voters,
            learners,
            leader_name: self
                .names
                .iter()
                .find(|it| self.machines[*it].connected(self.now))
                .map(|it| it.0.clone()),
            quorum: self.quorum(me),
            ..RaftStatus::default()
        };
        let mut own = self.own_status(me)?;
        let view = ClusterView { state, me, own: &own, peers, raft, now: self.now };
        own.readiness = Some(ReadinessHistory::default().observe(&view));
        Some(read(&ClusterView { state, me, own: &own, peers, raft, now: self.now }))
    }

    fn add_facts(&self, status: &mut MemberStatus) -> Option<()> {
        let name = &status.member;
        let agent = self.machines.get(name)?.agent.as_ref()?;
        let received =
            agent.peers.iter().map(|(peer, report)| (peer.clone(), report.status.incarnation));
        status.receives = Some(received.collect());
        status.facts.is_working = agent.member.is_working();
        status.facts.settings_version = self.applied_by(name)?.settings_history.version();
        let pending =
            || (crate::sim::people::apply::LIBRARIES.to_owned(), PendingChange::parse("old->new"));
        status.pending_restart.extend(self.needs_restart(name).then(pending));
        Some(())
    }

    fn own_status(&self, name: &MemberName) -> Option<MemberStatus> {
        let machine = &self.machines[name];
        let agent = machine.agent.as_ref()?;
        let (own, local) = (MemberStatus::of(agent.member.status()), agent.member.local());
        let seen = agent.member.server();
        // The process id serves as the start time: each server has another one.
        let started_at = seen.and(machine.server.as_ref()).map(|server| server.pid.unsigned_abs());
        let mut status = MemberStatus {
            member: name.clone(),
            state: MemberState::of(&local.pg, local.job, own.streaming_epoch.is_some()),
            started_at: started_at.map(|pid| WallTime(pid.into())),
            replay_lsn: seen.map(|server| server.replayed),
            ..own
        };
        self.add_facts(&mut status);
        status.facts.agent =
            Some(AgentFacts { version: String::new(), started_at: WallTime(agent.started_at.0) });
        Some(status)
    }
}
