//! The tour: a switchover and several failures, while a client writes, with measurements.
//!
//! Each step waits for a healthy cluster, causes one fault of the leader, waits until the cluster is healthy again,
//! and checks the expectations. If the cluster does not recover, the tour ends with an error.

use std::time::{Duration, Instant};

use howdah_core::ids::millis;
use howdah_core::report::ClusterReport;
use howdah_core::{Settings, Timings};
use howdah_rpc::control::{ExplainRequest, SwitchoverRequest};
use nix::sys::signal::Signal;

use super::layout::Layout;
use super::members::Members;
use super::process::{ProcessTable, send};
use super::report::{Expectation, Report, StepReport};
use super::writer::{Ack, Writer};
use super::{Console, healthy};
use crate::args::SyncArg;
use crate::client;
use crate::failure::Failure;

const POLL: Duration = Duration::from_millis(50);
/// The cluster must be healthy for this long, because a single answer can be out of date.
const SETTLED: Duration = Duration::from_secs(1);
const RECOVERY_LIMIT: Duration = Duration::from_secs(180);

/// What happens to the leader in a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Switchover,
    KillPostmaster,
    KillMember,
    KillAgent,
    SuspendAgent,
}

const ORDER: [Fault; 5] = [
    Fault::Switchover,
    Fault::KillPostmaster,
    Fault::KillMember,
    Fault::KillAgent,
    Fault::SuspendAgent,
];

impl Fault {
    /// The name in the report. Programs that read the JSON document compare it.
    fn name(self) -> &'static str {
        match self {
            Fault::Switchover => "switchover",
            Fault::KillPostmaster => "kill -9 of the postmaster",
            Fault::KillMember => "kill -9 of the whole node",
            Fault::KillAgent => "kill -9 of the agent",
            Fault::SuspendAgent => "SIGSTOP of the agent",
        }
    }

    fn expectation(self, timings: &Timings, mode: SyncArg) -> Expectation {
        let (leader_changes, max_outage) = match self {
            Fault::Switchover => (Some(true), timings.tour_switchover_outage),
            // PostgreSQL is restarted in place, or another member takes over; both are correct.
            Fault::KillPostmaster => (None, timings.tour_failover_outage),
            Fault::KillMember | Fault::SuspendAgent => (Some(true), timings.tour_failover_outage),
            // PostgreSQL continues to run, and the client must not notice anything.
            Fault::KillAgent => (Some(false), Duration::from_secs(1)),
        };
        let max_bytes_lost = match self {
            // In asynchronous mode, WAL that had not been sent when PostgreSQL was killed can be lost.
            Fault::KillMember | Fault::KillPostmaster | Fault::SuspendAgent
                if mode == SyncArg::Off =>
            {
                Settings::default().maximum_lag_on_failover_bytes
            }
            _ => 0,
        };
        Expectation { leader_changes, max_outage, max_bytes_lost }
    }
}

struct Tour<'a> {
    console: Console,
    layout: &'a Layout,
    endpoints: client::Endpoints,
    members: &'a mut Members,
    writer: Writer,
}

pub(crate) async fn run(
    console: Console,
    layout: &Layout,
    members: &mut Members,
) -> Result<Report, Failure> {
    console.say("\nThe tour begins; a client writes continuously")?;
    if layout.mode == SyncArg::Off {
        console.say(
            "This cluster replicates asynchronously, so a failover waits until the lease has expired. Without\n\
             `--synchronous-mode off`, it takes about a second and loses no write.",
        )?;
    }
    let writer = Writer::start(layout).await?;
    let endpoints = layout.endpoints();
    let mut tour = Tour { console, layout, endpoints, members, writer };
    let mut steps = Vec::new();
    for (nth, fault) in ORDER.into_iter().enumerate() {
        console.say(&format!("\n{}. {}", nth + 1, fault.name()))?;
        let step = tour.step(fault).await?;
        console.say(step.text().trim_end())?;
        steps.push(step);
    }
    console.say("")?;
    Ok(Report::new(layout.timings.ttl, steps))
}

impl Tour<'_> {
    async fn step(&mut self, fault: Fault) -> Result<StepReport, Failure> {
        let (before, _) = self.wait_until_healthy(Instant::now(), SETTLED).await?;
        let leader = before.leader.clone().unwrap_or_default().0;
        let mut broken = Vec::new();
        let began = Instant::now();
        self.cause(fault, &before, &mut broken).await?;
        // If no failover is needed, wait long enough to notice an unnecessary one.
        let min_duration = match fault {
            Fault::KillPostmaster | Fault::KillAgent => self.layout.timings.ttl + SETTLED,
            _ => SETTLED,
        };
        let (after, healthy_since) = self.wait_until_healthy(began, min_duration).await?;
        let ended = Instant::now();
        let lost = self.writer.lost(ended).await?;
        let mut step = StepReport {
            step: fault.name(),
            leader_before: leader,
            leader_after: after.leader.unwrap_or_default().0,
            outage_ms: millis(self.writer.outage(began, ended)),
            healthy_after_ms: millis(healthy_since.saturating_duration_since(began)),
            rows_lost: lost.len() as u64,
            bytes_lost: wal_span(&lost),
            explanation: self.explain().await,
            broken,
        };
        step.check(&fault.expectation(&self.layout.timings, self.layout.mode));
        Ok(step)
    }

    async fn cause(
        &mut self,
        fault: Fault,
        before: &ClusterReport,
        broken: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let leader = &before.leader.clone().unwrap_or_default().0;
        let guard = self.members.guard(leader)?;
        let processes = ProcessTable::read();
        let missing = |what: &str| {
            let text = format!("{leader}: no {what} is running below process {guard}");
            Failure::Error(text)
        };
        match fault {
            Fault::Switchover => {
                if let Err(failure) = self.switchover(leader).await {
                    broken.push(failure.to_string());
                }
            }
            Fault::KillPostmaster => {
                let pid = processes.postmaster(guard).ok_or_else(|| missing("postmaster"))?;
                send(pid, Signal::SIGKILL);
            }
            Fault::KillAgent => {
                let pid = processes.agent(guard).ok_or_else(|| missing("agent"))?;
                send(pid, Signal::SIGKILL);
            }
            Fault::KillMember => {
                self.members.kill_member(leader, self.layout.timings.tour_downtime)?;
                self.wait_for_new_leader(before, broken).await?;
            }
            Fault::SuspendAgent => {
                let pid = processes.agent(guard).ok_or_else(|| missing("agent"))?;
                send(pid, Signal::SIGSTOP);
                let waited = self.wait_for_new_leader(before, broken).await;
                tokio::time::sleep(Duration::from_secs(1)).await;
                // Continue the agent even after an error. Otherwise, the demo could not stop its member.
                send(pid, Signal::SIGCONT);
                waited?;
            }
        }
        Ok(())
    }

    async fn switchover(&self, leader: &str) -> Result<(), Failure> {
        let mut reached = client::reach(&self.endpoints).await?;
        let request = SwitchoverRequest { leader: leader.to_owned(), ..Default::default() };
        let mut stream = reached.client.switchover(request).await?.into_inner();
        let mut last = String::new();
        while let Some(step) = stream.message().await? {
            self.console.say(&format!("  {}", step.text))?;
            if step.finished && step.done {
                return Ok(());
            }
            last = step.text;
        }
        Err(Failure::Refused(format!("the switchover failed: {last}")))
    }

    /// Waits until another member is the leader. If the time limit is exceeded, adds this to `broken`.
    async fn wait_for_new_leader(
        &mut self,
        before: &ClusterReport,
        broken: &mut Vec<String>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let limit = self.layout.timings.tour_new_leader;
        while began.elapsed() < limit {
            self.restart_exited()?;
            if let Ok(reached) = client::reach(&self.endpoints).await {
                let now = reached.status;
                if now.epoch > before.epoch && now.leader.is_some() && now.leader != before.leader {
                    return Ok(());
                }
            }
            tokio::time::sleep(POLL).await;
        }
        broken.push(format!("no other member became the leader within {} s", limit.as_secs()));
        Ok(())
    }

    /// Waits until the cluster is healthy, writes are acknowledged, and `min_duration` has passed since `from`.
    /// Also returns the time since which the cluster has been healthy without interruption.
    async fn wait_until_healthy(
        &mut self,
        from: Instant,
        min_duration: Duration,
    ) -> Result<(ClusterReport, Instant), Failure> {
        let began = Instant::now();
        let mut since: Option<Instant> = None;
        let mut shown = "no member answers".to_owned();
        while began.elapsed() < RECOVERY_LIMIT {
            self.restart_exited()?;
            let checked_at = Instant::now();
            let status = client::reach(&self.endpoints).await.ok().map(|reached| reached.status);
            let writing =
                self.writer.last_ack().is_some_and(|at| at >= from && at + SETTLED > checked_at);
            match status {
                Some(status)
                    if writing && healthy(&status, self.layout.members.len(), self.layout.mode) =>
                {
                    let first = *since.get_or_insert(checked_at);
                    if first.elapsed() >= SETTLED && from.elapsed() >= min_duration {
                        return Ok((status, first));
                    }
                }
                Some(status) => {
                    since = None;
                    shown = crate::output::status::list(&status, true);
                }
                None => since = None,
            }
            tokio::time::sleep(POLL).await;
        }
        Err(Failure::Error(format!(
            "the cluster is not healthy after {} s:\n{shown}{}",
            RECOVERY_LIMIT.as_secs(),
            self.members.log_tails()
        )))
    }

    async fn explain(&self) -> Vec<String> {
        let Ok(mut reached) = client::reach(&self.endpoints).await else { return Vec::new() };
        match reached.client.explain(ExplainRequest { epoch: 0 }).await {
            Ok(answer) => answer.into_inner().lines,
            Err(status) => vec![format!("explanation failed: {}", status.message())],
        }
    }

    fn restart_exited(&mut self) -> Result<(), Failure> {
        for message in self.members.restart_exited()? {
            self.console.say(&format!("  {message}"))?;
        }
        Ok(())
    }
}

/// The number of bytes of WAL between the first and the last lost row.
fn wal_span(lost: &[Ack]) -> u64 {
    let first = lost.iter().map(|ack| ack.lsn).min();
    let last = lost.iter().map(|ack| ack.lsn).max();
    first.zip(last).map_or(0, |(first, last)| last.bytes_since(first))
}
