//! Users change the databases and roles that Howdah uses.

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Member, Options, wait_for};

use super::client_gets;

/// Runs SQL as the role `tester`, which is a superuser here.
fn administer(member: &Member, sql: &str) -> Result<()> {
    member.psql_as_client("app", sql).map(drop)
}

/// Like `Cluster::settle`, which needs the role and the database `postgres`.
async fn two_standbys_stream(cluster: &Cluster) -> Result<usize> {
    wait_for("two standbys stream", || async {
        let (leader, status) = (cluster.leader().await?, cluster.status().await?);
        let count = status.members.iter().filter(|member| member.state == "streaming").count();
        let senders = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'";
        ensure!(
            count == 2 && cluster.members[leader].psql_as_client("app", senders)? == "2",
            "{status:?}"
        );
        Ok(leader)
    })
    .await
}

#[tokio::test]
async fn dropped_database_and_changed_roles_do_not_prevent_a_failover() -> Result<()> {
    let mut cluster = Cluster::healthy("accounts", Options::synchronous("quorum", true)).await?;
    let (first, copies) = (cluster.leader().await?, cluster.copies());
    let primary = &cluster.members[first];
    primary.psql("ALTER ROLE tester SUPERUSER")?;
    primary.psql("CREATE DATABASE app")?;
    primary.psql(
        "ALTER ROLE postgres SET default_transaction_isolation = serializable; \
         ALTER ROLE postgres SET session_preload_libraries = not_installed; \
         ALTER ROLE replicator PASSWORD 'policy' CONNECTION LIMIT 0",
    )?;
    let limit = "SELECT rolconnlimit FROM pg_roles WHERE rolname = 'replicator'";
    client_gets(primary, "app", limit, "-1").await?;
    administer(primary, "DROP DATABASE postgres WITH (FORCE)")?;
    // The agent's sessions in template1 do not prevent this.
    administer(primary, "CREATE DATABASE other")?;
    wait_for("a switchover", || cluster.switchover(&cluster.members[(first + 1) % 3].name)).await?;
    let second = two_standbys_stream(&cluster).await?;

    // The agent has no session left now, and gets one through another database.
    let leader = &cluster.members[second];
    wait_for("a spare database is recorded", || async {
        Ok(std::fs::metadata(leader.data.join("howdah_database"))?)
    })
    .await?;
    administer(leader, "ALTER DATABASE template1 ALLOW_CONNECTIONS false")?;
    let is_open = "SELECT datallowconn FROM pg_database WHERE datname = 'template1'";
    client_gets(leader, "app", is_open, "t").await?;

    administer(&cluster.members[second], "ALTER ROLE postgres NOLOGIN")?;
    cluster.wait_for_problem(second, "cannot log in as the superuser").await?;
    let third = cluster.fail_leader().await?;
    two_standbys_stream(&cluster).await?;
    administer(&cluster.members[third], "ALTER ROLE postgres LOGIN")?;
    // The check of the databases logs in like a client, so it has the superuser's settings.
    cluster.wait_for_problem(third, "not_installed").await?;
    administer(&cluster.members[third], "ALTER ROLE postgres RESET session_preload_libraries")?;
    for index in 0..3 {
        cluster.wait_for_no_problem(index).await?;
    }
    ensure!(cluster.copies() == copies, "data was copied");
    cluster.check_logs()
}
