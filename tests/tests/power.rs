//! Power failures: acknowledged writes must have been synced.

use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::checks::{lost, start_writer, wait_for_ack_after};
use howdah_tests::{Cluster, Machine, Options};

#[tokio::test]
async fn power_failure_of_all_machines_loses_no_acknowledged_write() -> Result<()> {
    let mut cluster = Cluster::new("power", Options::synchronous("quorum", true))?;
    let machines = Machine::prepare(&mut cluster, 600)?;
    if machines.is_empty() {
        return cluster.check_logs();
    }
    cluster.start_all().await?;
    // This member's Raft directory is moved to another volume with `cp`, which syncs nothing.
    let (moved, copy) = (&mut cluster.members[0], cluster.test_env.dir.join("raft"));
    moved.kill_processes();
    moved.copy_raft(&copy)?;
    moved.put_raft_back(&copy)?;
    cluster.start(0)?;
    cluster.settle().await?;
    let writer = start_writer(&cluster, 50).await?;
    let all: Vec<usize> = (0..cluster.members.len()).collect();
    for round in 1..=3 {
        let epoch = cluster.status().await?.epoch;
        Machine::lose_power(&mut cluster, &machines, &all)?;
        let acks = writer.acks();
        for index in &all {
            cluster.start(*index)?;
        }
        cluster.settle().await?;
        let now = cluster.status().await?.epoch;
        ensure!(now >= epoch, "round {round}: the epoch decreased from {epoch} to {now}");
        let lost = lost(&cluster, &acks).await?;
        ensure!(
            lost.is_empty(),
            "round {round}: {} of {} acknowledged writes are missing: {lost:?}",
            lost.len(),
            acks.len()
        );
        wait_for_ack_after(&writer, Instant::now()).await?;
    }
    cluster.check_logs()
}
