//! The source is in production: it is busy, has subscribers and dumps, and can fail over.

// tier: deploy

use std::fs;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::process::KillOnDrop;
use howdah_tests::wait_for;

use super::failures::complete;
use super::source::Source;
use super::{cluster, finish, here};

const COUNTERS: &str = "CREATE TABLE counters (id int PRIMARY KEY, n int, at timestamptz DEFAULT now()); CREATE INDEX ON counters (n); \
    INSERT INTO counters SELECT g, 0 FROM generate_series(1, 100000) g";
const WRONG_ROW: &str = "BEGIN READ WRITE; SET session_replication_role = replica; UPDATE counters SET n = 7 WHERE id = 99; COMMIT";
/// Some transaction always writes to the table, and none waits for it.
const WRITER: &str = "BEGIN;\nSET LOCAL lock_timeout = 1;\nUPDATE counters SET n = n + 1, at = now() WHERE id = :client_id + 1;\n\
    SELECT pg_sleep(0.02);\nCOMMIT;\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_is_never_quiet_is_compared_unnoticed() -> Result<()> {
    let cluster = cluster("migrate-busy", 1).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", COUNTERS)?;
    source.as_superuser("shop", "CREATE PUBLICATION everything FOR ALL TABLES")?;
    let published = "SELECT count(*) FROM pg_publication_tables WHERE pubname = 'everything'";
    let dump = || source.dump(&cluster, "shop", &["--schema-only", "--no-publications"]);
    let before = (source.sql("shop", published)?, dump()?);
    let script = source.server.dir.join("writer.sql");
    fs::write(&script, WRITER)?;
    let mut pgbench = cluster.test_env.postgres_command("pgbench");
    pgbench.args(["-n", "-c4", "-T3600", "-U", "postgres", "-p", &source.server.port.to_string()]);
    pgbench.arg("-h").arg(&source.server.dir).arg("-f").arg(script).arg("shop");
    let mut writers = KillOnDrop(pgbench.stdout(Stdio::null()).spawn()?);
    printed(&mut source.migrate(&cluster, "shop"))?;
    ensure!((source.sql("shop", published)?, dump()?) == before, "others see Howdah's objects");
    ensure!(!cluster.members[0].whole_log().contains("because they differ"));

    // Without its proof, the table is compared again.
    here(&cluster, "shop", WRONG_ROW).await?;
    let clients = "SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'";
    ensure!(
        source.server.psql(clients)? == "4" && writers.0.try_wait()?.is_none(),
        "a writer has waited"
    );
    here(&cluster, "shop", "BEGIN READ WRITE; DELETE FROM howdah_migration.compared; COMMIT")
        .await?;
    wait_for("the wrong row is replaced", || async {
        ensure!(here(&cluster, "shop", "SELECT n FROM counters WHERE id = 99").await? == "0");
        Ok(())
    })
    .await?;
    drop(writers);
    complete(&cluster, "shop").await?;
    source.check_moved(&cluster, "shop").await?;
    ensure!(source.sql("shop", published)? == before.0);
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_of_the_source_voids_the_comparison() -> Result<()> {
    let cluster = cluster("migrate-timeline", 1).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    source.create("shop", COUNTERS)?;
    printed(&mut source.migrate(&cluster, "shop"))?;
    // The standby has a copy of the slot, and lacks the last commits.
    let (dir, standby) = (&source.server.dir.join("data"), source.server.dir.join("standby"));
    source.server.pg_ctl(&["stop"])?;
    printed(Command::new("cp").arg("-a").args([dir, &standby]))?;
    source.server.pg_ctl(&["start"])?;
    source.sql("shop", "UPDATE counters SET n = 1")?;
    wait_for("the lost commit here", || async {
        ensure!(here(&cluster, "shop", "SELECT min(n) FROM counters").await? == "1");
        Ok(())
    })
    .await?;
    source.server.pg_ctl(&["stop"])?;
    fs::remove_dir_all(dir)?;
    fs::rename(standby, dir)?;
    fs::write(dir.join("standby.signal"), "")?;
    source.server.pg_ctl(&["start"])?;
    source.server.pg_ctl(&["promote"])?;
    source.sql("shop", "UPDATE counters SET n = 2 WHERE id < 20")?;
    wait_for("the end of the migration", || async { printed(&mut finish(&cluster, "shop")) })
        .await?;
    source.check_moved(&cluster, "shop").await?;
    cluster.passed();
    Ok(())
}
