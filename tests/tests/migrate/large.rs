//! Many tables, and much data.

// tier: deploy

use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use howdah_tests::cluster::printed;
use howdah_tests::process::status_line;
use howdah_tests::seeded_rng::number;
use howdah_tests::{Cluster, Options, check_speed, heavy, versions};

use super::application::Application;
use super::source::Source;
use super::{cluster, finish, here};

const TABLES: u64 = 20;
const ROWS_IN_MEGABYTE: u64 = 3500;

#[tokio::test(flavor = "multi_thread")]
async fn the_pause_with_few_and_with_many_tables() -> Result<()> {
    let cluster = cluster("migrate-heavy", 3).await?;
    let source = Source::start(&cluster, &cluster.test_env)?;
    for (database, tables) in [
        ("few", versions::tables(9)),
        ("many", versions::tables(2000)),
        ("heavy", heavy::TABLES.to_owned()),
    ] {
        source.create(database, &tables)?;
        let application = Application::start(&cluster, &source, database).await?;
        let began = Instant::now();
        printed(&mut source.migrate(&cluster, database))?;
        let (copy, ending) =
            (began.elapsed(), printed(finish(&cluster, database).args(["--max-pause", "2min"]))?);
        let prediction =
            ending.lines().find(|line| line.contains("will pause")).context("no prediction")?;
        println!(
            "{database}: copied in {copy:?}; paused for {:?}; {prediction}",
            application.check_moved(&cluster).await?
        );
        source.check_moved(&cluster, database).await?;
    }
    cluster.passed();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_copy_takes_at_most_twice_as_long_as_a_dump() -> Result<()> {
    let cluster =
        Cluster::healthy("migrate-large", Options { members: 1, ..Options::of_new_cluster() })
            .await?;
    let (source, leader) = (Source::start(&cluster, &cluster.test_env)?, &cluster.members[0]);
    source.create("large", "SELECT")?;
    let rows = number("MEGABYTES").unwrap_or(100) * ROWS_IN_MEGABYTE / TABLES;
    for table in 0..TABLES {
        let columns = "g AS id, g % 1000 AS n, now() AS at, repeat(md5(g::text), 7) AS body";
        source.sql("large", &format!("CREATE TABLE t{table} AS SELECT {columns} FROM generate_series(1, {rows}) g; ALTER TABLE t{table} ADD PRIMARY KEY (id)"))?;
    }
    source.sql("large", "VACUUM")?;
    here(&cluster, "postgres", "CREATE DATABASE restored").await?;
    let began = Instant::now();
    let mut dump = source
        .program("pg_dump", "large")
        .args(["-Fc", "-Z0", "-t", "t*"])
        .stdout(Stdio::piped())
        .spawn()?;
    let mut restore = cluster.test_env.postgres_command("pg_restore");
    restore
        .args(["-U", "postgres", "-O", "-d", "restored", "-p", &leader.pg_port.to_string(), "-h"])
        .arg(leader.socket_dir());
    printed(restore.stdin(dump.stdout.take().context("no output")?))?;
    ensure!(dump.wait()?.success());
    let by_dump = began.elapsed();
    here(&cluster, "postgres", "DROP DATABASE restored WITH (FORCE)").await?;
    let (before, began) = (status_line(leader.agent()?, "VmHWM")?, Instant::now());
    let output = printed(&mut source.migrate(&cluster, "large"))?;
    let (took, after) = (began.elapsed(), status_line(leader.agent()?, "VmHWM")?);
    println!(
        "{output}\npg_dump | pg_restore: {by_dump:?}; migrate: {took:?}; the agent's peak memory: {before} before, {after} after"
    );
    check_speed("the copy and the comparison", took, by_dump * 2)?;
    cluster.passed();
    Ok(())
}
