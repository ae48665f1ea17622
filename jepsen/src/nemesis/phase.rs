//! Faults during an operation: a promotion, a switchover, or a copy.

use std::time::Duration;

use anyhow::Result;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Fault};
use nix::sys::signal::Signal;

use super::Environment;

/// Limit for the result of an interrupted operation.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Kills the leader's machine, and then a process of the new leader. The leader record names the
/// new leader before its PostgreSQL is promoted.
pub(super) async fn fail_new_leader(
    environment: &mut Environment<'_>,
    leader: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    environment.cluster.members[leader].kill_processes();
    let new = environment.cluster.other_leader(leader).await?;
    let fault = [Fault::Agent, Fault::Guard, Fault::Postmaster, Fault::Backend][rng.below(4)];
    fault.inject(environment.cluster, environment.net, new, Duration::ZERO, rng).await?;
    environment.cluster.start(leader)
}

/// Kills the agent or PostgreSQL of one of the two members during a switchover, which takes several
/// hundred milliseconds.
pub(super) async fn interrupt_switchover(
    cluster: &Cluster,
    to: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    let from = cluster.leader().await?;
    let target = if rng.below(2) == 0 { from } else { to };
    let operation = cluster.switchover(&cluster.members[to].name);
    let kill_agent = rng.below(2) == 0;
    let after = rng.between(Duration::ZERO, Duration::from_millis(600));
    kill_during(cluster, operation, target, kill_agent, after).await
}

/// Kills the agent during a copy. A small database is copied in one or two seconds.
pub(super) async fn interrupt_copy(
    cluster: &Cluster,
    index: usize,
    rng: &mut SeededRng,
) -> Result<()> {
    let operation = cluster.reinit(&cluster.members[index].name);
    let after = rng.between(Duration::ZERO, Duration::from_millis(2500));
    kill_during(cluster, operation, index, true, after).await
}

/// Kills the agent, or otherwise the postmaster, of `target` during an operation. The operation may
/// succeed, fail, or continue after its caller is gone.
async fn kill_during(
    cluster: &Cluster,
    operation: impl Future<Output = Result<()>>,
    target: usize,
    kill_agent: bool,
    after: Duration,
) -> Result<()> {
    let kill = async {
        tokio::time::sleep(after).await;
        let member = &cluster.members[target];
        // PostgreSQL may be down at this moment; then there is nothing to kill.
        let process = if kill_agent { member.agent() } else { member.postmaster() };
        if let Ok(process) = process {
            let _ = member.signal(process, Signal::SIGKILL);
        }
    };
    let _ = tokio::join!(tokio::time::timeout(OPERATION_TIMEOUT, operation), kill);
    Ok(())
}
