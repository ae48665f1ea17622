//! Commands that follow each other without a pause, as in a script.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{check_nothing_lost, start_writer, wait_for_ack_after};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::Signal;

/// Patroni's default. No step may wait for the end of the lease.
const TTL_S: u64 = 30;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_the_settings_of_patroni() -> Result<()> {
    run("playbook-off", Options::asynchronous()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_quorum_commit() -> Result<()> {
    run("playbook", Options::default()).await
}

async fn run(test: &str, options: Options) -> Result<()> {
    let mut cluster = Cluster::healthy(test, Options { ttl: TTL_S, ..options }).await?;
    let leader = cluster.leader().await?;
    let [first, second, third] =
        [0, 1, 2].map(|nth| cluster.members[(leader + nth) % 3].name.clone());
    let (writer, began) = (start_writer(&cluster, 10).await?, Instant::now());
    for command in [
        &["restart", &second][..],
        &["switchover", "--candidate", &second],
        &["switchover", "--candidate", &first],
        &["restart", &first],
        &["reinit", &third],
        &["switchover", "--candidate", &third],
        &["fence", &first],
        &["unfence", &first],
        &["switchover", "--candidate", &first],
        &["restart", &second, &third],
    ] {
        cluster.howdah(&[command, &["--yes"]].concat())?;
    }
    let stopped = &mut cluster.members[leader];
    stopped.signal(stopped.guard()?, Signal::SIGTERM)?;
    stopped.ended().await?;
    wait_for_ack_after(&writer, Instant::now()).await?;
    let acks = writer.finish().await;
    let gap = longest_gap(&acks, began, Instant::now());
    ensure!(gap < Duration::from_secs(TTL_S * 4 / 5), "no write was acknowledged for {gap:?}");
    check_nothing_lost(&cluster, &acks).await?;
    cluster.check_logs()
}
