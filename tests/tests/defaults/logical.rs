//! Logical replication in both directions misses nothing in a failover, although no setting mentions it.

use anyhow::{Result, ensure};
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::process::{KillOnDrop, alive};
use howdah_tests::{Cluster, Options, wait_for};
use nix::sys::signal::Signal;

use super::signal_receivers;
use crate::ordinary::superuser_gets;

const COMMITS_OF_FEED: &str = "SELECT subsynccommit FROM pg_subscription";

// versions: deploy
#[tokio::test]
async fn a_subscriber_and_a_subscription_miss_nothing() -> Result<()> {
    let options = Options::default().and(", postgresql: {parameters: {wal_level: logical}}");
    let mut cluster = Cluster::healthy("default-slots", options).await?;
    let index = cluster.leader().await?;
    let old = &cluster.members[index];
    old.psql(&subscriber::publication("t"))?;
    old.psql("SELECT pg_create_logical_replication_slot('cdc', 'pgoutput')")?;
    let other = Subscriber::start(&cluster, "t", "id").await?;
    other.publish_feed(old)?;
    superuser_gets(old, COMMITS_OF_FEED, "on").await?;
    superuser_gets(old, "SELECT srsubstate FROM pg_subscription_rel", "r").await?;
    subscriber::wait_for_copies(&cluster).await?;
    cluster.settle().await?;

    // The standbys get neither these rows nor more WAL than fits into their sockets.
    signal_receivers(&cluster, index, Signal::SIGSTOP)?;
    let sql = "SELECT pg_logical_emit_message(false, '', repeat('x', 12000000)); INSERT INTO t SELECT generate_series(1001, 2000)";
    let _lost = KillOnDrop(old.psql_command(sql).stdout(std::process::Stdio::null()).spawn()?);
    other.psql("INSERT INTO feed SELECT generate_series(1, 100)")?;
    superuser_gets(
        old,
        "SELECT count(*) >= 2 FROM pg_stat_activity WHERE wait_event = 'SyncRep'",
        "t",
    )
    .await?;
    if !howdah_pgdata::versions::has_slot_sync(cluster.test_env.major()?) {
        wait_for("the subscriber is ahead of the standbys", || async {
            ensure!(other.psql("SELECT count(*) FROM t")? == "1000");
            Ok(())
        })
        .await?;
    }
    // The worker outlives its postmaster, and must not confirm the rows then.
    let worker = old.psql("SELECT pid FROM pg_stat_subscription WHERE relid IS NULL")?.parse()?;
    old.signal(old.postmaster()?, Signal::SIGKILL)?;
    wait_for("the worker ends", || async {
        ensure!(!alive(worker));
        Ok(())
    })
    .await?;
    cluster.members[index].kill_processes();

    // The agents of the standbys end the suspended receivers.
    let new = &cluster.members[cluster.other_leader(index).await?];
    new.psql("INSERT INTO t SELECT generate_series(1, 20)")?;
    other.has_at_least_rows_of(|sql| new.psql(sql)).await?;
    superuser_gets(new, "SELECT count(*) FROM feed", "100").await?;

    cluster.set("asynchronous_subscriptions=[feed]")?;
    new.psql("ALTER SUBSCRIPTION feed SET (synchronous_commit = off)")?;
    // The standbys forget a slot that its user has dropped, also one that was down meanwhile.
    drop(other);
    superuser_gets(new, "SELECT pg_drop_replication_slot('cdc')", "").await?;
    cluster.start(index)?;
    for member in &cluster.members {
        let usable = "SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'cdc' AND wal_status <> 'lost'";
        superuser_gets(member, usable, "0").await?;
    }
    ensure!(cluster.members[cluster.leader().await?].psql(COMMITS_OF_FEED)? == "off");
    cluster.check_logs()
}
