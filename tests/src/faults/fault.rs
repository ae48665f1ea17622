//! Faults of a member in a running cluster.
//!
//! `inject` also ends the fault: it resumes suspended processes, reconnects the network, and starts the member again if
//! its guard was killed. The caller checks that the cluster recovers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::Cluster;
use crate::member::Member;
use crate::net::Net;
use crate::seeded_rng::SeededRng;
use crate::test_env::wait_for;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// Kills the agent with SIGKILL.
    Agent,
    /// Kills the guard with SIGKILL.
    Guard,
    /// Kills the postmaster with SIGKILL.
    Postmaster,
    /// Kills a child of the postmaster with SIGKILL.
    Backend,
    /// Kills all processes of the member with SIGKILL.
    Node,
    /// Suspends all processes of the member.
    Frozen,
    /// Suspends the agent.
    AgentStopped,
    /// Suspends the postmaster.
    PostmasterStopped,
    /// Suspends the WAL receiver.
    ReceiverStopped,
    /// Discards all packets from and to the member.
    Cut,
    /// Switches over to the member.
    Switchover,
}

impl Fault {
    pub const ALL: [Fault; 11] = [
        Fault::Agent,
        Fault::Guard,
        Fault::Postmaster,
        Fault::Backend,
        Fault::Node,
        Fault::Frozen,
        Fault::AgentStopped,
        Fault::PostmasterStopped,
        Fault::ReceiverStopped,
        Fault::Cut,
        Fault::Switchover,
    ];

    /// Injects the fault and ends it again. `length` is the duration of faults that are not momentary.
    pub async fn inject(
        self,
        cluster: &mut Cluster,
        net: Option<&Net>,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<()> {
        match self {
            Fault::Agent | Fault::Postmaster | Fault::Backend => {
                self.kill(&cluster.members[index], rng).await
            }
            Fault::Guard => kill_guard(cluster, index).await,
            Fault::Node => {
                cluster.members[index].kill_processes();
                tokio::time::sleep(length).await;
                cluster.start(index)
            }
            Fault::Frozen => {
                let processes = cluster.members[index].processes();
                let pids: Vec<i32> = processes.into_iter().map(|process| process.pid).collect();
                suspend(&pids, length).await
            }
            Fault::AgentStopped | Fault::PostmasterStopped | Fault::ReceiverStopped => {
                let pid = self.wait_for_victim(&cluster.members[index], rng).await?;
                suspend(&[pid], length).await
            }
            Fault::Cut => {
                let net = net.context("no network namespaces")?;
                let node = u16::try_from(index + 1)?;
                net.isolate(node)?;
                tokio::time::sleep(length).await;
                net.heal(node)
            }
            Fault::Switchover => {
                let to = cluster.members[index].name.clone();
                cluster.switchover(&to).await
            }
        }
    }

    /// The process that this fault kills or suspends.
    fn victim(self, member: &Member, rng: &mut SeededRng) -> Result<i32> {
        match self {
            Fault::Agent | Fault::AgentStopped => member.agent(),
            Fault::Postmaster | Fault::PostmasterStopped => member.postmaster(),
            Fault::ReceiverStopped => member.walreceiver(),
            _ => {
                let postmaster = member.postmaster()?;
                let processes = member.processes();
                let below: Vec<i32> =
                    processes.iter().filter(|p| p.parent == postmaster).map(|p| p.pid).collect();
                below.get(rng.below(below.len().max(1))).copied().context("no backend")
            }
        }
    }

    /// Waits for the process, because it may still be starting after an earlier fault.
    async fn wait_for_victim(self, member: &Member, rng: &mut SeededRng) -> Result<i32> {
        let choice = reserve_choice(rng);
        wait_for("a process to suspend", || async { self.victim(member, &mut { choice }) }).await
    }

    /// Kills the process. If it ends before it gets the signal, another one is killed.
    async fn kill(self, member: &Member, rng: &mut SeededRng) -> Result<()> {
        let choice = reserve_choice(rng);
        wait_for("a process to kill", || async {
            let victim = self.victim(member, &mut { choice })?;
            member.signal(victim, Signal::SIGKILL)
        })
        .await
    }
}

/// Takes one number from `rng`, with which each attempt chooses a process. The later numbers of the run therefore do
/// not depend on how many attempts are needed.
fn reserve_choice(rng: &mut SeededRng) -> SeededRng {
    let choice = *rng;
    rng.below(1);
    choice
}

/// Kills a guard, waits until the member's other processes have ended, and starts the member again, as a service
/// manager does.
async fn kill_guard(cluster: &mut Cluster, index: usize) -> Result<()> {
    let member = &mut cluster.members[index];
    member.signal(member.guard()?, Signal::SIGKILL)?;
    member.ended().await?;
    wait_for("the processes of the old guard have ended", || async {
        cluster.members[index].is_gone()
    })
    .await?;
    cluster.start(index)
}

/// Suspends processes for this time, and resumes them. A process may end earlier.
pub async fn suspend(pids: &[i32], length: Duration) -> Result<()> {
    for pid in pids {
        let _ = kill(Pid::from_raw(*pid), Signal::SIGSTOP);
    }
    tokio::time::sleep(length).await;
    for pid in pids.iter().rev() {
        let _ = kill(Pid::from_raw(*pid), Signal::SIGCONT);
    }
    Ok(())
}

/// Crashes the primary four times within about `length`, wherever it runs, as a statement does that an application repeats.
/// Fails if this causes more than one failover.
pub async fn crash_each_leader(
    cluster: &Cluster,
    length: Duration,
    rng: &mut SeededRng,
) -> Result<()> {
    const CRASHES: u32 = 4;
    let before = cluster.status().await?.epoch;
    for _ in 0..CRASHES {
        let leader = &cluster.members[cluster.leader().await?];
        let postmaster = leader.postmaster()?;
        ensure!(
            leader.psql("COPY (SELECT) TO PROGRAM 'kill -9 $PPID'").is_err(),
            "the backend has survived"
        );
        wait_for("the end of the server", || async {
            ensure!(leader.postmaster().ok() != Some(postmaster), "it still runs");
            Ok(())
        })
        .await?;
        wait_for("a primary", || async {
            let answer =
                cluster.members[cluster.leader().await?].psql("SELECT pg_is_in_recovery()")?;
            ensure!(answer.trim() == "f", "the leader is in recovery");
            Ok(())
        })
        .await?;
        tokio::time::sleep(rng.between(Duration::ZERO, length / 2)).await;
    }
    let failovers = cluster.status().await?.epoch - before;
    ensure!(failovers <= 1, "{CRASHES} crashes have caused {failovers} failovers");
    Ok(())
}
