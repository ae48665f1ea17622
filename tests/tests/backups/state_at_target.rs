//! A restore returns the state at its target, and nothing else.

// tier: gate

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::wait_for;

use super::{ROWS, cluster_with, insert, query_private_server, restore, sql};

const IN_SHOP: &str = "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'";

#[tokio::test]
async fn a_database_is_back_whether_its_drop_had_begun_or_not() -> Result<()> {
    let cluster = cluster_with("dropped", 2, &[]).await?;
    sql(&cluster, "CREATE DATABASE shop").await?;
    let leader = &cluster.members[cluster.leader().await?];
    let in_shop = |query| printed(leader.psql_command(query).args(["-d", "shop"]));
    in_shop("CREATE TABLE orders AS SELECT generate_series(1, 5) id")?;
    let before = insert(&cluster, 1).await?;

    // The statement waits for a checkpoint after it has marked the database as invalid.
    let checkpointer =
        leader.psql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")?;
    let checkpointer = nix::unistd::Pid::from_raw(checkpointer.parse()?);
    nix::sys::signal::kill(checkpointer, nix::sys::signal::Signal::SIGSTOP)?;
    let mut dropping = leader.psql_command("DROP DATABASE shop").spawn()?;
    wait_for("the mark", || async {
        let waits = "SELECT count(*) FROM pg_stat_activity WHERE wait_event LIKE 'Checkpoint%' AND query LIKE 'DROP%'";
        ensure!(leader.psql(waits)? == "1");
        Ok(())
    }).await?;
    let during = insert(&cluster, 2).await?;
    nix::sys::signal::kill(checkpointer, nix::sys::signal::Signal::SIGCONT)?;
    ensure!(dropping.wait()?.success());
    let after = insert(&cluster, 3).await?;

    for (time, limit) in [(&before, "-1"), (&during, "-1"), (&after, "")] {
        let found = query_private_server(&cluster, &["--at", time], IN_SHOP)?;
        ensure!(found.trim() == limit, "at {time}, the limit is {found:?}");
    }
    restore(&cluster, &["--at", &during], "1 2").await?;
    ensure!(in_shop("SELECT count(*) FROM orders")?.trim() == "5");
    cluster.check_logs()
}

#[tokio::test]
async fn restored_data_has_its_subscriptions_disabled_until_an_operator_decides() -> Result<()> {
    let cluster = cluster_with("subscribed", 1, &[]).await?;
    let create = "CREATE SUBSCRIPTION orders CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false)";
    sql(&cluster, create).await?;
    sql(&cluster, "ALTER SUBSCRIPTION orders ENABLE").await?;
    let time = insert(&cluster, 1).await?;
    insert(&cluster, 2).await?;

    let text = cluster.howdah(&["restore", "--yes", "--at", &time])?;
    ensure!(text.contains("The last restored commit is from 20"), "{text}");
    cluster.settle().await?;
    ensure!(sql(&cluster, ROWS).await? == "1");
    ensure!(sql(&cluster, "SELECT subenabled FROM pg_subscription").await? == "f");
    cluster.wait_for_problem(0, "a restore has disabled the subscription orders").await?;

    sql(&cluster, "ALTER SUBSCRIPTION orders ENABLE").await?;
    wait_for("the end of the problem", || async {
        ensure!(!cluster.howdah(&["list"])?.contains("subscription"));
        Ok(())
    })
    .await
}
