//! Members that are cut off from the others. Each member has its own network namespace, and the router between them
//! discards packets. The tests need root.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_tests::checks::{
    check_single_writer, lost, start_writer, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Options};

const SETTLE: Duration = Duration::from_secs(60);

#[tokio::test]
async fn cut_off_primary_acknowledges_nothing_after_a_failover() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("isolated", Options::default(), &net)?;
    cluster.start_all().await?;
    let leader = cluster.leader().await?;
    // Each member has a client in its own namespace, so that there is also one on the side of the old primary.
    let writer = start_writer(&cluster, 50).await?;
    let node = u16::try_from(leader + 1)?;
    net.isolate(node)?;
    let new = cluster.other_leader(leader, Duration::from_secs(30)).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    net.heal(node)?;
    ensure!(cluster.settle(SETTLE).await? == new, "the leader changed again");
    let acks = writer.finish().await;
    ensure!(acks.iter().any(|ack| ack.member == leader), "the old primary acknowledged no write");
    check_single_writer(&acks)?;
    cluster.check_logs()
}

#[tokio::test]
async fn cut_off_standby_does_not_interrupt_writes() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("standby-cut", Options::default(), &net)?;
    cluster.start_all().await?;
    let before = cluster.status().await?;
    let leader = cluster.index(&before.leader)?;
    let writer = start_writer(&cluster, 50).await?;
    for index in (0..3).filter(|index| *index != leader) {
        let node = u16::try_from(index + 1)?;
        net.isolate(node)?;
        cluster.wait_until_unreachable(index, leader, Duration::from_secs(30)).await?;
        ensure!(cluster.status_of(leader).await?.quorum, "the leader has no quorum");
        wait_for_ack_after(&writer, Instant::now()).await?;
        net.heal(node)?;
        cluster.settle(SETTLE).await?;
    }
    let acks = writer.finish().await;
    ensure!(cluster.status().await?.epoch == before.epoch, "the leader changed");
    ensure!(lost(&cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    cluster.check_logs()
}
