//! A restore returns the state at its target, and nothing else.

// tier: gate

use std::os::unix::fs::FileExt as _;

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, backups, wait_for};

use super::{ROWS, cluster_with, insert, options, query_private_server, restore, sql, start};

const IN_SHOP: &str = "SELECT datconnlimit FROM pg_database WHERE datname = 'shop'";

// tier: deploy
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

// tier: deploy
#[tokio::test]
async fn a_closed_cluster_admits_no_client_until_it_is_resumed() -> Result<()> {
    let cluster = cluster_with("closed", 2, &[]).await?;
    let time = insert(&cluster, 1).await?;
    insert(&cluster, 2).await?;
    let leader = &cluster.members[cluster.leader().await?];
    let mut application = leader.client_command("postgres", "SELECT pg_sleep(600)").spawn()?;
    let plan = wait_for("the application in the plan", || async {
        let plan = cluster.howdah(&["restore", "--at", &time, "--dry-run"])?;
        ensure!(plan.contains("psql as tester in postgres"), "{plan}");
        Ok(plan)
    })
    .await?;
    ensure!(plan.contains("--keep-closed"), "{plan}");

    restore(&cluster, &["--at", &time, "--keep-closed"], "1").await?;
    application.wait()?;
    cluster.make_leader(1 - cluster.leader().await?).await?;
    cluster.wait_for_problem(cluster.settle().await?, "admits no clients").await?;
    for member in &cluster.members {
        let refusal = member.psql_as_client("postgres", ROWS).err().map(|why| why.to_string());
        ensure!(
            refusal.is_some_and(|why| why.contains("rejects")),
            "{} admits a client",
            member.name
        );
    }

    cluster.howdah(&["resume"])?;
    for member in &cluster.members {
        wait_for("a client", || async { member.psql_as_client("postgres", ROWS) }).await?;
    }
    cluster.check_logs()
}

// tier: deploy
#[tokio::test]
async fn a_copy_runs_no_jobs_and_leaves_out_what_its_machine_lacks() -> Result<()> {
    let old = cluster_with("original", 1, &[]).await?;
    sql(&old, "CREATE DATABASE jobs").await?;
    let create = "CREATE SCHEMA cron; CREATE TABLE cron.job AS SELECT id::int8 jobid, id > 1 active FROM generate_series(1, 3) id";
    printed(old.members[0].psql_command(create).args(["-d", "jobs"]))?;
    for statement in [
        "ALTER SYSTEM SET shared_buffers = '8000GB'",
        "ALTER SYSTEM SET shared_preload_libraries = absent, pg_stat_statements",
        "ALTER SYSTEM SET work_mem = '7MB'",
        "SELECT pg_reload_conf()",
    ] {
        sql(&old, statement).await?;
    }
    old.wait_for_problem(0, "postgresql.auto.conf").await?;
    ensure!(!old.howdah(&["list"])?.contains("need a restart"), "a restart is advised");
    old.howdah(&["backup", "run"])?;

    let mut new = Cluster::new("copy", options(1))?;
    let destination = format!("destination_path: {}", backups::directory(&old).display());
    backups::configure(&mut new, &[&destination, "bootstrap: { time: latest }"])?;
    new.start(0)?;
    new.settle().await?;
    let values = "SELECT current_setting('shared_preload_libraries'), current_setting('work_mem')";
    ensure!(sql(&new, values).await? == "\"pg_stat_statements\"|7MB");
    ensure!(
        new.members[0]
            .log()
            .contains("shared_buffers in the copied postgresql.auto.conf is left out")
    );
    new.howdah(&["edit-config", "--yes", "-p", "cron.database_name=jobs"])?;
    new.wait_for_problem(0, "WHERE jobid IN (2, 3)").await?;
    old.passed();
    new.check_logs()
}

// tier: deploy
#[tokio::test]
async fn more_replication_origins_than_by_default_are_restored() -> Result<()> {
    let cluster = cluster_with("origins", 1, &[]).await?;
    let major = cluster.test_env.major()?;
    let raise = format!("{}=40", howdah_pgdata::versions::origins_parameter(major));
    cluster.howdah(&["edit-config", "--yes", "-p", &raise])?;
    cluster.howdah(&["restart", "n1", "--yes"])?;
    let advance = "SELECT pg_replication_origin_create('o' || id), pg_replication_origin_advance('o' || id, '1/0') FROM generate_series(1, 30) id";
    sql(&cluster, advance).await?;
    insert(&cluster, 1).await?;
    let count = query_private_server(
        &cluster,
        &["--latest"],
        "SELECT count(*) FROM pg_replication_origin_status",
    )?;
    ensure!(count.trim() == "30", "{count}");
    cluster.check_logs()
}

#[tokio::test]
async fn empty_pages_are_found_in_a_backup_and_in_a_member() -> Result<()> {
    let mut cluster = cluster_with("empty", 2, &[]).await?;
    sql(&cluster, "INSERT INTO t SELECT generate_series(1, 2000)").await?;
    sql(&cluster, "VACUUM FREEZE t").await?;
    let (leader, standby) = (cluster.leader().await?, 1 - cluster.leader().await?);
    let names = [leader, standby].map(|index| cluster.members[index].name.clone());
    let file = cluster.members[standby]
        .data
        .join(sql(&cluster, "SELECT pg_relation_filepath('t')").await?);
    cluster.howdah(&["backup", "run", "--member", &names[1]])?;

    cluster.fence(&names[1], true).await?;
    std::fs::File::options().write(true).open(file)?.write_all_at(&[0; 8192], 8192)?;
    cluster.fence(&names[1], false).await?;
    cluster.settle().await?;
    cluster.howdah(&["backup", "run", "--full", "--member", &names[1]])?;
    let failure = cluster
        .howdah(&["backup", "drill", "--member", &names[0]])
        .err()
        .map(|why| format!("{why:#}"));
    ensure!(failure.as_ref().is_some_and(|why| why.contains("lacks rows")), "{failure:?}");
    ensure!(
        query_private_server(&cluster, &["--latest"], "SELECT count(*) FROM t")?.trim() == "2000"
    );

    // An earlier version has not compared the data.
    cluster.members[standby].kill_processes();
    std::fs::remove_file(
        cluster.members[standby].data.with_added_extension("backup").join("compared-pages.json"),
    )?;
    cluster.start(standby)?;
    cluster.wait_for_problem(standby, "its data lacks rows").await?;
    wait_for("the tag", || async {
        ensure!(cluster.howdah(&["list", "-e"])?.contains("damaged_pages"));
        Ok(())
    })
    .await?;
    cluster.reinit(&names[1]).await?;
    cluster.wait_for_no_problem(standby).await?;
    cluster.check_logs()
}

// tier: deploy
#[tokio::test]
async fn a_drill_does_not_wait_for_a_prepared_transaction() -> Result<()> {
    let dcs = ", postgresql: { parameters: { max_prepared_transactions: 1 } }".to_owned();
    let mut cluster = Cluster::new("prepared", Options { dcs, ..options(1) })?;
    start(&mut cluster, &[]).await?;
    sql(&cluster, "BEGIN; ALTER TABLE t ADD note text; PREPARE TRANSACTION 'open'").await?;
    cluster.howdah(&["backup", "drill"])?;
    cluster.check_logs()
}
