//! Restores when much has changed since the backup, or little is left.

use std::fs;

use anyhow::{Result, ensure};
use howdah_tests::backups::{self, backed_up};
use howdah_tests::seeded_rng::{SeededRng, number};
use howdah_tests::{Cluster, wait_for};

use super::{
    ROWS, cluster_with, files, insert, insert_in_segments, location, query_private_server, restore,
    sql,
};

async fn set_parameter(cluster: &Cluster, assignment: &str) -> Result<()> {
    cluster.howdah(&["edit-config", "--yes", "-p", assignment])?;
    let (name, value) = assignment.split_once('=').unwrap_or_default();
    wait_for("the new value", || async {
        // It is refused until the change is pending.
        let _ = cluster.howdah(&["restart", "--pending", "--yes"]);
        ensure!(sql(cluster, &format!("SHOW {name}")).await? == value);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_restore_needs_no_data_no_particular_database_and_no_room_for_its_wal() -> Result<()> {
    let mut cluster = cluster_with("worst", 1, &[]).await?;
    set_parameter(&cluster, "max_prepared_transactions=5").await?;
    for statement in [
        "BEGIN; INSERT INTO t VALUES (100); PREPARE TRANSACTION 'open'",
        "ALTER DATABASE template1 IS_TEMPLATE false",
        "DROP DATABASE template1",
    ] {
        sql(&cluster, statement).await?;
    }
    let end_segments =
        "BEGIN; PREPARE TRANSACTION 'short'; COMMIT PREPARED 'short'; SELECT pg_switch_wal()";
    for _ in 0..40 {
        let mut psql = cluster.members[0].psql_command("SELECT");
        howdah_tests::cluster::printed(
            psql.args(end_segments.split("; ").flat_map(|it| ["-c", it])),
        )?;
    }
    let time = insert(&cluster, 1).await?;
    insert_in_segments(&cluster, 2..=2).await?;
    cluster.howdah(&["restore", "--dry-run", "--latest"])?;
    cluster.members[0].kill_processes();
    let data = cluster.members[0].data.clone();
    fs::remove_dir_all(&data)?;
    cluster.start(0)?;
    wait_for("the agent", || async { cluster.howdah(&["restore", "--dry-run", "--latest"]) })
        .await?;

    let mut command = cluster.howdah_command(&["restore", "--yes", "--at", &time]).spawn()?;
    let (wal, mut most) = (data.with_extension("new").join("pg_wal"), 0);
    let status = wait_for("the restore", || {
        most = most.max(files(&wal, "*/0000????????????????????").map_or(0, |it| it.len()));
        std::future::ready(
            command
                .try_wait()
                .map_err(Into::into)
                .and_then(|it| it.ok_or_else(|| anyhow::anyhow!("it is running"))),
        )
    })
    .await?;
    ensure!(status.success() && (1..15).contains(&most), "{status}, with {most} segments");
    sql(&cluster, "COMMIT PREPARED 'open'").await?;
    ensure!(sql(&cluster, ROWS).await? == "1 100");
    cluster.check_own_logs()
}

// versions: deploy
#[tokio::test]
async fn a_dropped_table_is_read_from_a_private_server_and_its_tablespace_returns() -> Result<()> {
    let cluster = cluster_with("private", 1, &[]).await?;
    let dir = location(&cluster, "space")?;
    sql(&cluster, &format!("CREATE TABLESPACE space LOCATION '{}'", dir.display())).await?;
    sql(&cluster, "ALTER TABLE t SET TABLESPACE space").await?;
    let time = insert(&cluster, 1).await?;
    sql(&cluster, "TRUNCATE t; CHECKPOINT").await?;
    let before = files(&dir, "*")?;
    ensure!(query_private_server(&cluster, &["--at", &time], ROWS)? == "1");
    cluster.howdah(&["backup", "drill"])?;
    ensure!(files(&dir, "*")? == before, "a recovery has written to the cluster's tablespace");

    sql(&cluster, "ALTER TABLE t SET TABLESPACE pg_default; INSERT INTO t VALUES (2)").await?;
    sql(&cluster, "DROP TABLESPACE space").await?;
    cluster.howdah(&["backup", "run"])?;
    restore(&cluster, &["--at", &time], "1").await?;
    ensure!(!files(&dir, "*/PG_*")?.is_empty());
    // The new timeline has a copy of the record that creates the tablespace.
    let first = backups::list(&cluster)?["backups"][0]["label"].as_str().map(str::to_owned);
    let place = "SELECT count(*) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'";
    let target = ["--latest", "--from", &first.unwrap_or_default()];
    ensure!(query_private_server(&cluster, &target, place)? == "1");
    restore(&cluster, &["--undo"], "2").await?;
    sql(&cluster, &format!("CREATE TABLESPACE again LOCATION '{}'", dir.display())).await?;
    cluster.check_logs()
}

/// The roles, databases, tablespaces and rows.
const OBJECTS: &str = "SELECT string_agg(name, ' ' ORDER BY name) FROM (\
    SELECT 'role ' || rolname FROM pg_roles UNION ALL \
    SELECT 'database ' || datname || dattablespace FROM pg_database UNION ALL \
    SELECT 'tablespace ' || spcname FROM pg_tablespace UNION ALL \
    SELECT 'row ' || id FROM t) AS objects (name)";

async fn toggle(cluster: &Cluster, catalog: &str, create: &str, drop: &str) -> Result<()> {
    let exists = sql(cluster, &format!("SELECT count(*) FROM {catalog}")).await? == "1";
    sql(cluster, if exists { drop } else { create }).await.map(std::mem::drop)
}

async fn change_at_random(cluster: &Cluster, rng: &mut SeededRng) -> Result<()> {
    let nth = rng.below(2);
    let space = format!("pg_tablespace WHERE spcname = 's{nth}'");
    match rng.below(6) {
        0 => {
            let names =
                ["max_prepared_transactions", "max_locks_per_transaction", "max_worker_processes"];
            let assignment = format!("{}={}", names[rng.below(3)], 40 + rng.below(80));
            set_parameter(cluster, &assignment).await
        }
        1 => {
            let create = format!("CREATE ROLE r{nth} LOGIN PASSWORD 'secret'");
            toggle(
                cluster,
                &format!("pg_roles WHERE rolname = 'r{nth}'"),
                &create,
                &format!("DROP ROLE r{nth}"),
            )
            .await
        }
        2 => {
            let catalog = format!("pg_database WHERE datname = 'd{nth}'");
            toggle(
                cluster,
                &catalog,
                &format!("CREATE DATABASE d{nth}"),
                &format!("DROP DATABASE d{nth}"),
            )
            .await
        }
        3 => {
            let setting = ["statement_timeout = '1h'", "session_preload_libraries = missing"][nth];
            sql(cluster, &format!("ALTER DATABASE template1 SET {setting}")).await.map(drop)
        }
        _ => {
            sql(cluster, "ALTER TABLE t SET TABLESPACE pg_default").await?;
            let dir = location(cluster, &format!("space{nth}"))?;
            let create = format!("CREATE TABLESPACE s{nth} LOCATION '{}'", dir.display());
            toggle(cluster, &space, &create, &format!("DROP TABLESPACE s{nth}")).await?;
            toggle(cluster, &space, "SELECT", &format!("ALTER TABLE t SET TABLESPACE s{nth}")).await
        }
    }
}

/// `make long RUN=restores` runs it with more changes and restores. Members on one machine cannot share a tablespace.
// versions: deploy
#[tokio::test]
async fn restores_to_random_moments_pass_changed_parameters_roles_databases_and_tablespaces()
-> Result<()> {
    let cluster = cluster_with("changes", 1, &[]).await?;
    let (mut rng, mut moments) = (SeededRng(number("SEED").unwrap_or(1)), Vec::new());
    let changes = 3 * u32::try_from(number("FAULTS").unwrap_or(3))?;
    for id in 0..changes {
        change_at_random(&cluster, &mut rng).await?;
        moments.push((insert(&cluster, id).await?, sql(&cluster, OBJECTS).await?));
        if id == changes / 2 {
            cluster.howdah(&["backup", "run"])?;
        }
    }
    for _ in 0..number("RESTORES").unwrap_or(2) {
        let (time, expected) = &moments[rng.below(moments.len())];
        cluster.howdah(&["restore", "--yes", "--at", time])?;
        let found = sql(&cluster, OBJECTS).await?;
        ensure!(found == *expected, "at {time}: {found}, instead of {expected}");
        backed_up(&cluster).await?;
    }
    cluster.howdah(&["backup", "verify"])?;
    cluster.check_logs()
}
