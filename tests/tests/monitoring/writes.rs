//! A primary that admits clients, but refuses their writes.

// tier: deploy

use anyhow::{Result, ensure};
use howdah_tests::clients::rest::metric;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options};

use super::{json, until_shown};

/// PostgreSQL assigns no transaction ID of this age.
const STOP_AGE: u64 = (1 << 31) - 1 - 3_000_000;

async fn refuses_writes(cluster: &Cluster, why: &str) -> Result<()> {
    until_shown(why, || Ok(json(cluster, &["list"])?["not_writable_because"].to_string())).await?;
    ensure!(json(cluster, &["list"])?["summary"]["level"] == "error");
    ensure!(metric(&cluster.members[0], "howdah_writable").await? == 0.0);
    Ok(())
}

#[tokio::test]
async fn read_only_default_is_an_outage_that_prevents_no_switchover() -> Result<()> {
    let cluster =
        Cluster::healthy("read-only", Options { members: 2, ..Options::default() }).await?;
    let leader = &cluster.members[cluster.leader().await?];
    leader.psql("ALTER SYSTEM SET default_transaction_read_only = yes")?;
    leader.psql("SELECT pg_reload_conf()")?;
    refuses_writes(&cluster, "default_transaction_read_only").await?;
    // The setting applies only to this server.
    cluster.howdah(&["switchover", "--yes"])?;
    let leader = &cluster.members[cluster.settle().await?];
    leader.psql("ALTER ROLE ALL SET default_transaction_read_only = on")?;
    refuses_writes(&cluster, "default_transaction_read_only").await?;
    leader.psql("ALTER DATABASE template1 SET default_transaction_read_only = off")?;
    until_shown("Accepting writes", || cluster.howdah(&["list"])).await?;
    leader.psql("ALTER ROLE ALL RESET default_transaction_read_only")?;
    until_shown("refused writes", || cluster.howdah(&["history"])).await?;
    cluster.settle().await?;
    cluster.check_logs()
}

#[tokio::test]
async fn wraparound_is_announced_with_its_cause_and_ends_writability() -> Result<()> {
    let mut cluster = Cluster::new("wraparound", Options { members: 1, ..Options::default() })?;
    cluster.members[0].parameters =
        "    wal_level: logical\n    autovacuum_naptime: 1h\n".to_owned();
    cluster.configure()?;
    let (env, data) = (&cluster.test_env, &cluster.members[0].data);
    let (uid, gid) = env.user.unzip();
    std::os::unix::fs::chown(&cluster.members[0].dir, uid, gid)?;
    printed(
        env.postgres_command("initdb").args(["-U", "postgres", "-k", "--no-sync", "-D"]).arg(data),
    )?;
    let script = data.with_extension("sql");
    std::fs::write(
        &script,
        "SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')\n",
    )?;
    let mut single = env.postgres_command("postgres");
    printed(
        single
            .args(["--single", "-c", "wal_level=logical", "-D"])
            .arg(data)
            .arg("postgres")
            .stdin(std::fs::File::open(script)?),
    )?;
    let control = printed(env.postgres_command("pg_controldata").arg(data).env("LC_ALL", "C"))?;
    let oldest = control
        .lines()
        .find_map(|line| line.split_once("oldestXID:"))
        .map_or("", |(_, xid)| xid.trim());
    let next = oldest.parse::<u64>()? + STOP_AGE - 1000;
    printed(
        env.postgres_command("pg_resetwal").args(["-x", &next.to_string(), "-u", oldest]).arg(data),
    )?;
    let statuses = data.join(format!("pg_xact/{:04X}", next >> 20));
    std::fs::write(&statuses, vec![0; 256 << 10])?;
    std::os::unix::fs::chown(statuses, uid, gid)?;
    cluster.start(0)?;
    let problem = cluster.wait_for_problem(0, "more transaction IDs").await?;
    ensure!(problem.contains("drop the replication slot forgotten"), "{problem}");
    cluster.leader().await?;
    let burn =
        "DO $$ BEGIN FOR i IN 1..5000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$";
    ensure!(cluster.members[0].psql(burn).is_err(), "the limit was not reached");
    refuses_writes(&cluster, "wrap around").await?;
    cluster.check_logs()
}
