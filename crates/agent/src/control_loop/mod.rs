//! The control loop: passes events to this member's state machine (`howdah_core::member::Member`),
//! and carries out its requests.
//!
//! A single task owns the state machine. An event (an applied log entry, a status of another
//! member, a probe, an answer, a command, a timer) wakes this task. Other tasks carry out the
//! requests, so that this one never waits for them.
//!
//! The state machine is in memory only. If the task panics, the process ends. PostgreSQL continues
//! to run until the guard's deadline, and the guard starts a new agent, which adopts the running
//! server.

mod commands;
mod drill;
mod incidents;
mod log;
mod publish;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use howdah_consensus::{Apart, Applied, Fatal};
use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::history::incident::Incident;
use howdah_core::member::host::{self, Effect, HostEvent, PeerReport, TaskId};
use howdah_core::member::{Config, Member};
use howdah_core::status::{DelayWatch, Detector, OutageWatch};
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, ClusterState, Problem, Reason};
use howdah_guard::wire;
use howdah_node::{PendingCommand, clock};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use crate::context::Context;
use crate::reload;

/// The guard kills an agent that has sent no request for 7.5 times this long.
pub const SIGN_OF_LIFE_INTERVAL: Duration = Duration::from_secs(5);
/// The loop runs at least this often.
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// The pause if the next step is already due, but waits for an event. Without this pause, the loop
/// would never sleep.
const DUE_PAUSE: Duration = Duration::from_millis(20);

/// What other tasks send to the control loop. Changes of the log and of the other members' status,
/// and commands, arrive through separate channels.
#[derive(Debug)]
pub enum LoopEvent {
    Guard(wire::Event),
    Member(HostEvent),
    /// The installed program is to replace this agent.
    Replace,
}

/// Why the control loop has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Everything was stopped as requested.
    Orderly,
    /// The replicated log has failed, and PostgreSQL was killed.
    Internal,
    /// The data directory cannot be used, or belongs to another cluster.
    Foreign,
    /// The Raft group has removed or refused this node, and PostgreSQL was killed.
    Removed,
    /// PostgreSQL was killed, and the next agent continues as a new node.
    Superseded,
    /// PostgreSQL continues to run, and the next agent is the installed program.
    Replaced,
    /// The guard is gone, or this agent could not take over from the previous one. PostgreSQL was
    /// killed.
    GuardGone,
}

pub struct ControlLoop {
    context: Arc<Context>,
    member: Member,
    applied: watch::Receiver<Applied>,
    inbox: mpsc::UnboundedReceiver<LoopEvent>,
    /// Sends to `inbox`. The tasks that carry out requests send their answers through it.
    inbox_sender: mpsc::UnboundedSender<LoopEvent>,
    /// The requests that are being carried out.
    requests: BTreeMap<TaskId, AbortHandle>,
    incidents: incidents::Incidents,
    readiness: howdah_core::status::ReadinessHistory,
    outages: OutageWatch,
    delays: DelayWatch,
    /// A failover drill has been accepted, and has not ended.
    must_fail: bool,
    log: log::Logged,
    last_sign_of_life: BootInstant,
    /// See `LoopEvent::Replace`.
    is_to_be_replaced: bool,
    end: Option<End>,
}

/// Both ends of the channel to the control loop.
pub type Inbox = (mpsc::UnboundedSender<LoopEvent>, mpsc::UnboundedReceiver<LoopEvent>);

impl ControlLoop {
    /// Takes over what an earlier agent has left, and runs until everything is stopped, or until a
    /// failure ends the process.
    pub async fn run(
        context: Arc<Context>,
        (inbox_sender, inbox): Inbox,
        mut commands: mpsc::Receiver<PendingCommand>,
    ) -> End {
        let adopted = match context.postgres.adopt().await {
            Ok(adopted) => adopted,
            Err(why) => {
                tracing::error!("cannot take over from the previous agent: {why}");
                context.postgres.server.kill_without_guard();
                return End::GuardGone;
            }
        };
        let now = clock::boot();
        let config = Config {
            me: context.node.me.clone(),
            node_id: context.node.log.status().node_id,
            control_address: context.node.config.raft.self_addr.clone(),
            timings: context.node.timings(),
            members_expected: context.node.log.members_expected(),
            is_stopped_side: matches!(context.node.log.apart(), Some(Apart::Stopped(_))),
            has_old_guard: context.node.has_old_guard,
        };
        let mut applied = context.node.log.applied();
        // The first iteration processes the state that is already known.
        applied.mark_changed();
        let control_loop = Self {
            member: Member::new(config, &adopted, rand::random(), now),
            applied,
            inbox,
            inbox_sender,
            requests: BTreeMap::new(),
            incidents: incidents::Incidents::default(),
            readiness: Default::default(),
            outages: OutageWatch::new(context.postgres.data.wal_written()),
            delays: DelayWatch::default(),
            must_fail: false,
            log: log::Logged::new(context.node.log.last_log_at_open),
            last_sign_of_life: now,
            is_to_be_replaced: false,
            end: None,
            context,
        };
        Box::pin(control_loop.process_events(&mut commands)).await
    }

    async fn process_events(mut self, commands: &mut mpsc::Receiver<PendingCommand>) -> End {
        let mut peer_changes = self.context.node.statuses.peer_changes();
        let mut raft = self.context.node.log.status_changes();
        let mut fatal = self.context.node.log.fatal();
        let mut events = Vec::new();
        loop {
            if self.must_fail {
                events.extend(self.fail_for_drill().await);
                self.must_fail = false;
                self.turn(std::mem::take(&mut events));
                self.context.node.statuses.set_silent(false);
            }
            self.turn(std::mem::take(&mut events));
            if let Some(end) = self.end {
                return self.finish(end).await;
            }
            let pause = self.pause();
            tokio::select! {
                biased;
                end = failure(&mut fatal) => {
                    tracing::warn!("this node has ended, so PostgreSQL is killed");
                    return self.finish(end).await;
                }
                event = self.inbox.recv() => {
                    events.extend(event.and_then(|event| self.receive(event)));
                    while let Ok(event) = self.inbox.try_recv() {
                        events.extend(self.receive(event));
                    }
                }
                // `changed` marks the state as seen, but only `turn` processes it.
                _ = self.applied.changed() => self.applied.mark_changed(),
                _ = raft.changed() => {}
                _ = peer_changes.changed() => {}
                Some((command, response)) = commands.recv() => {
                    let result = self.run_command(command);
                    // The client may have disconnected; the command remains valid.
                    let _ = response.send(result);
                }
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// One iteration: the member processes the events and decides, and its requests begin.
    fn turn(&mut self, mut events: Vec<HostEvent>) {
        self.send_sign_of_life();
        if self.applied.has_changed().unwrap_or(false) {
            events.insert(0, HostEvent::Applied(self.applied.borrow_and_update().state.clone()));
        }
        events.push(self.peer_reports());
        let now = clock::boot();
        let mut has_job_ended = false;
        for effect in self.member.step(events, now) {
            has_job_ended |= matches!(effect, Effect::Abort(_) | Effect::JobEnded { .. });
            self.carry_out(effect);
        }
        self.context.postgres.probes.set_probe_often(self.member.is_awaited());
        self.context.postgres.probes.order_checks(self.member.check_order());
        self.log_decision();
        self.note_reason_of_job();
        self.report_problems();
        let state = self.applied.borrow().state.clone();
        self.log_outages(&state);
        self.publish(&state);
        // The proxies must first learn that the server has stopped. Otherwise, they would resume PgBouncer too early.
        if has_job_ended {
            self.context.node.statuses.update_proxy(|report| report.handing_over = false);
        }
        self.update_metrics(&state);
        if self.is_to_be_replaced && self.may_be_replaced(&state) {
            self.end.get_or_insert(End::Replaced);
        }
    }

    fn peer_reports(&self) -> HostEvent {
        let reports = self.context.node.statuses.peers().into_iter().map(|(name, report)| {
            let node_id = report.status.node_id;
            // The member calculates the age from `received_at`.
            let status = report.status.peer_view(Duration::ZERO);
            (name, PeerReport { node_id, received_at: report.at, status })
        });
        HostEvent::Peers(reports.collect())
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Ask { task, request } => self.begin(task, request),
            Effect::Abort(task) => {
                if let Some(request) = self.requests.remove(&task) {
                    request.abort();
                }
                self.context.postgres.data.set_progress(0, 0);
            }
            Effect::WalLost { end, floor } => tracing::error!(
                %end, %floor,
                "the disk has lost WAL that was flushed; the data gets a new id"
            ),
            Effect::JobEnded { job, result } => {
                self.context.postgres.data.set_progress(0, 0);
                if matches!(job, Job::Rewind | Job::Clone) && result.is_ok() {
                    self.record_job();
                }
                match (job, result) {
                    (Job::Rewind, Ok(())) => self.context.metrics.rewound(),
                    (Job::Clone, Ok(())) => self.context.metrics.cloned(),
                    (job, Ok(())) => tracing::debug!(%job, "job completed"),
                    (job, Err(why)) => tracing::warn!(%job, why = why.0, "job failed"),
                }
                self.context.node.problems.set(Detector::Promotion, None);
                self.context.postgres.context.probe_soon();
            }
            Effect::End(host::End::Orderly) => self.end = Some(End::Orderly),
            Effect::End(host::End::UnusableData) => {
                let reason = &self.member.decision().reason;
                tracing::error!(%reason, "cannot use the data directory");
                self.end = Some(End::Foreign);
            }
        }
    }

    /// Returns the event in the form that the state machine requires. An event that does not
    /// concern the state machine is processed here.
    fn receive(&mut self, event: LoopEvent) -> Option<HostEvent> {
        let event = match event {
            LoopEvent::Member(event) => {
                if let HostEvent::Answered { task, .. } = &event {
                    self.requests.remove(task);
                }
                return Some(event);
            }
            LoopEvent::Guard(event) => event,
            LoopEvent::Replace => {
                self.is_to_be_replaced = true;
                return None;
            }
        };
        Some(match event {
            wire::Event::PostmasterExited { pid, status, .. } => {
                tracing::info!(pid, status, "PostgreSQL has ended");
                self.record_end_of_server(status);
                HostEvent::ServerExited { pid }
            }
            wire::Event::DeadlineFired { new_incarnation, .. } => {
                tracing::error!("the lease has expired: the guard killed PostgreSQL");
                if self.member.server().is_some() && !self.must_fail {
                    self.context.node.record_incident(Incident::LeaseExpired, clock::wall());
                }
                HostEvent::DeadlineFired { new_incarnation }
            }
            wire::Event::Support(report) => {
                self.context.metrics.set_suspended(report.is_suspended);
                HostEvent::Support(report)
            }
            wire::Event::Terminate { fast } => HostEvent::Terminate { fast },
            wire::Event::Reload => {
                tokio::spawn(reload::run(self.context.clone(), None));
                return None;
            }
            wire::Event::Vip { held, trouble } => {
                self.context.metrics.vip_held(held);
                let problem = trouble.map(|why| Problem::VirtualAddress(Diagnostic(why)));
                self.context.node.problems.set(Detector::Vip, problem);
                return None;
            }
            wire::Event::Reexec => {
                tracing::info!(
                    "SIGUSR2 has no effect; to run a new version, use `howdah restart --agents`"
                );
                return None;
            }
            wire::Event::GuardGone => {
                self.end = Some(End::GuardGone);
                return None;
            }
        })
    }

    /// Sends a request to the guard, which kills an agent that hangs.
    fn send_sign_of_life(&mut self) {
        let now = clock::boot();
        if now.since(self.last_sign_of_life) < SIGN_OF_LIFE_INTERVAL {
            return;
        }
        self.last_sign_of_life = now;
        let postgres = self.context.postgres.clone();
        tokio::spawn(async move {
            // If the guard is gone, this is detected elsewhere.
            let _ = postgres.server.sign_of_life().await;
        });
    }

    fn pause(&self) -> Duration {
        let now = clock::boot();
        match self.member.wake_at() {
            Some(at) if at <= now => DUE_PAUSE,
            Some(at) => at.since(now).min(MAX_PAUSE),
            None => MAX_PAUSE,
        }
    }

    /// Reports what an operator should know: a job that fails repeatedly, commits that wait for an
    /// unavailable standby, and commits that wait for none although synchronous replication is
    /// configured.
    fn report_problems(&self) {
        let problems = &self.context.node.problems;
        let failed = self.member.last_failure().filter(|failed| failed.count >= 2);
        let failing = failed.map(|failed| Problem::JobFails {
            job: failed.job,
            count: failed.count,
            cause: failed.why.clone(),
        });
        problems.set(Detector::Failing, failing);
        problems
            .set(Detector::Identity, self.member.save_failure().cloned().map(Problem::CannotVote));
        let checks =
            self.member.stops_clients().map(|failing| match failing.symptom.affects_logins() {
                true => Problem::SessionsFail(failing.cause.clone()),
                false => Problem::CommitsFail(failing.cause.clone()),
            });
        problems.set(Detector::Checks, checks);
        let alone = matches!(self.member.decision().reason, Reason::LeadsWithoutStandbys(_))
            .then_some(Problem::NoSynchronousStandby);
        let waits = self.member.waiting_commits().filter(|_| self.member.status().admits_clients);
        match waits.map(|(w, _)| Problem::CommitsWait(w)).or(alone) {
            Some(problem @ Problem::NoSynchronousStandby)
                if self.context.node.state().awaits_first_standby() =>
            {
                problems.set_expected(Detector::Sync, problem);
            }
            problem => problems.set(Detector::Sync, problem),
        }
    }

    fn update_metrics(&self, state: &ClusterState) {
        let now = clock::boot();
        let metrics = &self.context.metrics;
        metrics.applied(state, now);
        metrics.turn(now, self.member.lease().deadline);
    }

    /// Aborts the pending requests. Kills PostgreSQL if this agent can no longer control it.
    async fn finish(self, end: End) -> End {
        for request in self.requests.values() {
            request.abort();
        }
        match end {
            End::Orderly | End::Foreign | End::Replaced => {}
            End::Internal | End::Removed | End::Superseded => {
                if let Err(why) = self.context.postgres.server.kill().await {
                    tracing::error!(
                        "cannot kill PostgreSQL: {why}; the guard kills it at the deadline"
                    );
                    // In maintenance mode, there is no deadline, but the guard kills PostgreSQL after this exit code.
                    return if end == End::Superseded { End::Internal } else { end };
                }
            }
            End::GuardGone => self.context.postgres.server.kill_without_guard(),
        }
        end
    }
}

/// Waits until the replicated log cannot continue. It may have failed before the control loop began.
pub async fn failure(fatal: &mut watch::Receiver<Option<Fatal>>) -> End {
    match fatal.wait_for(Option::is_some).await.as_deref() {
        Ok(Some(Fatal::Superseded)) => End::Superseded,
        // The agent must not be restarted, because the group would reject the node again.
        Ok(Some(Fatal::Removed(_) | Fatal::NameInUse(_) | Fatal::MayNotFound(_))) => End::Removed,
        _ => End::Internal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_of_the_log_before_the_loop_begins_is_noticed() {
        let why = Some(Fatal::Storage("disk full".to_owned()));
        let (sender, _) = watch::channel(why);
        let mut fatal = sender.subscribe();
        let noticed = tokio::time::timeout(Duration::from_secs(5), failure(&mut fatal)).await;
        assert_eq!(noticed, Ok(End::Internal));
    }
}
