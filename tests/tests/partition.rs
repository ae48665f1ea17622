//! Members that are cut off from the others. Each member has its own network namespace, and the router between them
//! discards packets. The tests need root.

use std::time::Instant;

use anyhow::{Result, ensure};
use howdah_tests::checks::{
    check_single_writer, lost, start_writer, wait_for_ack_after, wait_for_acks_by,
};
use howdah_tests::net::Net;
use howdah_tests::{Cluster, Options, ask};

use crate::proxy::proxy_of_a_primary_that_is_cut_off_returns_nothing_after_a_failover;

#[tokio::test]
async fn members_are_cut_off() -> Result<()> {
    let Some(net) = Net::or_skip()? else { return Ok(()) };
    let mut cluster = Cluster::in_network("isolated", Options::default(), &net)?;
    cluster.start_all().await?;
    ask!(cluster with &net, cut_off_standby_does_not_interrupt_writes, cut_off_primary_acknowledges_nothing_after_a_failover);
    // Only the lease stops the old primary now.
    cluster.set("synchronous_mode=off")?;
    cluster.wait_for_sync_standbys(&[]).await?;
    ask!(cluster with &net, cut_off_primary_acknowledges_nothing_after_a_failover, proxy_of_a_primary_that_is_cut_off_returns_nothing_after_a_failover);
    cluster.check_logs()
}

async fn cut_off_primary_acknowledges_nothing_after_a_failover(
    cluster: &Cluster,
    net: &Net,
) -> Result<()> {
    let leader = cluster.leader().await?;
    // Each member has a client in its own namespace, so that there is also one on the side of the old primary.
    let writer = start_writer(cluster, 50).await?;
    let node = u16::try_from(leader + 1)?;
    net.isolate(node)?;
    let new = cluster.other_leader(leader).await?;
    wait_for_acks_by(&writer, new, 100).await?;
    net.heal(node)?;
    ensure!(cluster.settle().await? == new, "the leader changed again");
    let acks = writer.finish().await;
    ensure!(acks.iter().any(|ack| ack.member == leader), "the old primary acknowledged no write");
    check_single_writer(&acks)?;
    Ok(())
}

async fn cut_off_standby_does_not_interrupt_writes(cluster: &Cluster, net: &Net) -> Result<()> {
    let leader = cluster.leader().await?;
    let before = cluster.status().await?;
    let writer = start_writer(cluster, 50).await?;
    for index in (0..3).filter(|index| *index != leader) {
        let node = u16::try_from(index + 1)?;
        net.isolate(node)?;
        cluster.wait_until_unreachable(index, leader).await?;
        ensure!(cluster.status_of(leader).await?.quorum, "the leader has no quorum");
        wait_for_ack_after(&writer, Instant::now()).await?;
        net.heal(node)?;
        cluster.settle().await?;
    }
    let acks = writer.finish().await;
    ensure!(cluster.status().await?.epoch == before.epoch, "the leader changed");
    ensure!(lost(cluster, &acks).await?.is_empty(), "acknowledged writes are missing");
    Ok(())
}
