//! The first site works as fast with a distant second site as with a near one.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{start_writer, supported_leader, wait_for_acks, wait_for_acks_by};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::{Cluster, Writer, check_speed, wait_for};

use super::{DR, ROUND_TRIP, is_long_run, prepare, wait_for_voters};

/// The longest round trip that the manual permits.
const FARTHEST: Duration = Duration::from_millis(250);

#[tokio::test]
async fn commits_and_failovers_do_not_wait_for_the_second_site() -> Result<()> {
    let Some((mut cluster, _net, distance)) = prepare("distance", false)? else { return Ok(()) };
    cluster.start_all().await?;
    wait_for_voters(&cluster, 3, 0).await?;
    let (mut commits, mut failovers) = ([vec![], vec![]], [vec![], vec![]]);
    for _ in 0..if is_long_run() { 7 } else { 1 } {
        for (case, round_trip) in [Duration::ZERO, ROUND_TRIP].into_iter().enumerate() {
            distance.set(round_trip);
            commits[case].extend(commit_latencies(&cluster).await?);
            failovers[case].push(failover(&mut cluster).await?);
        }
    }
    println!("failovers: {failovers:.2?}");
    let ([near, far], [near_failover, far_failover]) = (commits.map(median), failovers.map(median));
    println!("commits: {near:.2?} near, {far:.2?} far");
    println!("failovers: {near_failover:.2?} near, {far_failover:.2?} far");
    ensure!(far < ROUND_TRIP, "a commit takes {far:?}");
    check_speed("a commit", far, near * 3 / 2)?;
    check_speed("a failover", far_failover, near_failover + ROUND_TRIP)?;

    distance.set(FARTHEST);
    cluster.wait_for_problem(DR.start, "round trip to site main exceeds 200 ms").await?;
    distance.set(ROUND_TRIP);
    cluster.wait_for_no_problem(DR.start).await?;
    cluster.check_logs()
}

fn median(mut times: Vec<Duration>) -> Duration {
    times.sort();
    times[times.len() / 2]
}

async fn commit_latencies(cluster: &Cluster) -> Result<Vec<Duration>> {
    let writer = Writer::rapid(cluster);
    wait_for_acks(&writer, 500).await?;
    Ok(writer.finish().await.iter().map(|ack| ack.acked - ack.sent).collect())
}

/// Kills all processes of the leader, and returns the pause of writes.
async fn failover(cluster: &mut Cluster) -> Result<Duration> {
    wait_for("two synchronous standbys", || async {
        ensure!(cluster.sync_standbys().await?.len() == 2, "one is missing");
        Ok(())
    })
    .await?;
    let (old, writer) = (supported_leader(cluster).await?, start_writer(cluster, 20).await?);
    let began = Instant::now();
    cluster.members[old].kill_processes();
    wait_for_acks_by(&writer, cluster.other_leader(old).await?, 1).await?;
    let pause = longest_gap(&writer.acks(), began, Instant::now());
    writer.finish().await;
    cluster.start(old)?;
    cluster.settle().await.map(|_| pause)
}
