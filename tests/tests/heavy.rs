//! On the heavy cluster, each operation succeeds at the first attempt.

// tier: deploy
// needs: pgbackrest

use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::checks::{check_nothing_lost, start_writer, wait_for_ack_after};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::{Cluster, Options, heavy};

// The writer must continue while a command blocks this thread.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn operations_succeed_at_the_first_attempt() -> Result<()> {
    let (mut cluster, load) =
        Box::pin(heavy::start("heavy-operations", Options::default())).await?;
    let writer = start_writer(&cluster, 10).await?;
    for (operation, epochs, copies) in
        [("switchover", 1, 0), ("failover", 1, 0), ("restart", 1, 0), ("reinit", 0, 1)]
    {
        let (before, began) = (attempts(&cluster).await?, Instant::now());
        let standby = cluster.members[(cluster.leader().await? + 1) % 3].name.clone();
        match operation {
            "failover" => _ = cluster.fail_leader().await?,
            "restart" => _ = cluster.howdah(&["restart", "--rolling", "--yes"])?,
            "reinit" => _ = cluster.howdah(&["reinit", &standby, "--yes"])?,
            _ => _ = cluster.howdah(&[operation, "--yes"])?,
        }
        cluster.settle().await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
        let gap = longest_gap(&writer.acks(), began, Instant::now());
        eprintln!("{operation}: {:.1?} in all, {gap:.1?} without writes", began.elapsed());
        let after = attempts(&cluster).await?;
        ensure!(
            after == (before.0 + epochs, before.1 + copies),
            "{operation}: epoch and copies went from {before:?} to {after:?}"
        );
        load.wait_for_round().await?;
    }
    let acks = writer.finish().await;
    cluster.howdah(&["restore", "--latest", "--yes"])?;
    cluster.settle().await?;
    load.wait_for_round().await?;
    check_nothing_lost(&cluster, &acks).await?;
    cluster.check_logs()
}

/// The epoch, and the number of copies.
async fn attempts(cluster: &Cluster) -> Result<(u64, usize)> {
    Ok((cluster.status().await?.epoch, cluster.copies()))
}
