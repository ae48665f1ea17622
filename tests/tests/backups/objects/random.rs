//! Draws schemas and mistakes, and restores without a time.
//!
//! `CASES` cases run on one cluster, with the seeds from `SEED` on.

// tier: deploy
// versions: deploy

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use howdah_core::text::sql_name;
use howdah_tests::Cluster;
use howdah_tests::backups::backed_up;
use howdah_tests::cluster::printed;
use howdah_tests::seeded_rng::{SeededRng, number, seed};

use super::schema::Schema;
use super::{nothing_remains, run_in};
use crate::backups::cluster_with;

/// The dump without the values of its sequences, and these values.
async fn dump(cluster: &Cluster, database: &str) -> Result<(String, Vec<u64>)> {
    let leader = &cluster.members[cluster.leader().await?];
    let mut pg_dump = cluster.test_env.postgres_command("pg_dump");
    pg_dump
        .args(["--create", "-U", "postgres", "-p", &leader.pg_port.to_string(), "-h"])
        .arg(leader.socket_dir());
    let text = printed(pg_dump.env("PGDATABASE", database))?;
    let lines = text.lines().filter(|line| !line.contains("restrict "));
    let (values, mut rest): (Vec<_>, Vec<_>) =
        lines.partition(|line| line.starts_with("SELECT pg_catalog.setval("));
    // The order of the rows depends on the free space in the pages.
    let is_row = |line: &&str| line.starts_with(|c: char| c.is_ascii_digit());
    rest.chunk_by_mut(|one, next| is_row(one) && is_row(next)).for_each(<[_]>::sort_unstable);
    let value = |line: &&str| line.rsplit(", ").nth(1)?.parse().ok();
    Ok((rest.join("\n"), values.iter().filter_map(value).collect()))
}

/// The statement, and the table that the operator names.
fn draw_mistake(rng: &mut SeededRng, schema: &Schema) -> (String, Option<String>) {
    let (sql, table) = match rng.below(8) {
        0 => return (format!("DROP DATABASE {} WITH (FORCE)", sql_name(&schema.database)), None),
        1 => ("TRUNCATE @T CASCADE", "@T"),
        2 => ("TRUNCATE @T RESTART IDENTITY CASCADE", "@T"),
        3 | 4 if schema.is_partitioned => ("DROP TABLE @S.low CASCADE", "@S.low"),
        5 => (
            "BEGIN; SAVEPOINT s; DELETE FROM @S.customers WHERE false; DROP TABLE @T CASCADE; COMMIT",
            "@T",
        ),
        _ => ("DROP TABLE @T CASCADE", "@T"),
    };
    (schema.named(sql), Some(schema.named(table)))
}

/// Kills the leader after the command has printed this many lines.
async fn restore(cluster: &mut Cluster, args: &[&str], fails_after: Option<usize>) -> Result<()> {
    let mut child = cluster.howdah_command(args).stdout(Stdio::piped()).spawn()?;
    for (index, line) in
        BufReader::new(child.stdout.take().context("no output")?).lines().enumerate()
    {
        eprintln!("{}", line?);
        if fails_after == Some(index) {
            cluster.fail_leader().await?;
        }
    }
    ensure!(child.wait()?.success(), "{args:?} has failed");
    Ok(())
}

/// Creates the database, and gives it a history.
async fn fill(cluster: &Cluster, rng: &mut SeededRng, schema: &Schema) -> Result<()> {
    let (name, database) = (sql_name(&schema.database), &schema.database);
    run_in(cluster, "postgres", &format!("CREATE DATABASE {name} CONNECTION LIMIT 50")).await?;
    run_in(
        cluster,
        "postgres",
        &format!("ALTER DATABASE {name} SET search_path = {}", schema.schema),
    )
    .await?;
    // The backup can be older than the database or the table.
    let backup_at = rng.below(schema.creation.len() * 2);
    for (index, sql) in schema.creation.iter().enumerate() {
        if index == backup_at {
            cluster.howdah(&["backup", "run"])?;
        }
        run_in(cluster, database, sql).await?;
    }
    for earlier in ["VACUUM FULL", "TRUNCATE @T CASCADE"] {
        if rng.below(4) == 0 {
            run_in(cluster, database, &schema.named(earlier)).await?;
        }
    }
    run_in(cluster, database, &schema.writes(1 + rng.below(30))).await?;
    Ok(())
}

async fn case(cluster: &mut Cluster, seed: u64) -> Result<()> {
    let rng = &mut SeededRng(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let schema = Schema::draw(rng, seed);
    fill(cluster, rng, &schema).await?;
    let (name, database) = (sql_name(&schema.database), &schema.database);
    let (before, sequences) = dump(cluster, database).await?;

    let (mistake, table) = draw_mistake(rng, &schema);
    eprintln!("---- SEED={seed}: {mistake}");
    run_in(cluster, if table.is_some() { database } else { "postgres" }, &mistake).await?;
    run_in(cluster, "postgres", &format!("INSERT INTO t VALUES ({seed})")).await?;
    let later = schema.named(
        "INSERT INTO @S.customers VALUES (99); CREATE TABLE @S.later (id int); DROP TABLE @S.later",
    );
    if table.is_some() {
        run_in(cluster, database, &later).await?;
        run_in(cluster, database, ["SELECT", "VACUUM FULL", "ANALYZE"][rng.below(3)]).await?;
    }
    let failure = rng.below(12);
    if failure == 2 {
        cluster.fail_leader().await?;
        cluster.settle().await?;
    }
    let options = [
        Some(format!("--database={database}")),
        table.as_ref().map(|table| format!("--table={table}")),
    ];
    let args =
        Vec::from_iter(["restore"].into_iter().chain(options.iter().flatten().map(String::as_str)));
    restore(cluster, &args, Some(failure).filter(|lines| *lines < 2)).await?;
    cluster.settle().await?;

    ensure!(
        run_in(cluster, "postgres", &format!("SELECT count(*) FROM t WHERE id = {seed}")).await?
            == "1"
    );
    if table.is_some() {
        let removed = run_in(
            cluster,
            database,
            &schema.named("DELETE FROM @S.customers WHERE id = 99 RETURNING id"),
        )
        .await?;
        ensure!(removed == "99", "a later commit is lost");
    }
    let (after, advanced) = dump(cluster, database).await?;
    let difference =
        before.lines().zip(after.lines()).position(|(one, other)| one != other).unwrap_or(0);
    let from = |dump: &str| {
        Vec::from_iter(dump.lines().skip(difference).take(6).map(|line| format!("{line:.200}")))
            .join("\n")
    };
    ensure!(
        before == after,
        "before the mistake:\n{}\nafter the restore:\n{}",
        from(&before),
        from(&after)
    );
    ensure!(
        sequences.iter().zip(&advanced).all(|(old, new)| old <= new),
        "{sequences:?} {advanced:?}"
    );
    nothing_remains(cluster).await?;
    run_in(cluster, "postgres", &format!("DROP DATABASE {name} WITH (FORCE)")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_state_before_a_mistake_returns() -> Result<()> {
    let mut cluster = cluster_with("objects-random", 3, &[]).await?;
    run_in(&cluster, "postgres", "CREATE ROLE reader").await?;
    // The WAL then does not show the name of a dropped database.
    if seed().is_multiple_of(2) {
        cluster.set("postgresql.parameters.wal_compression=on")?;
    }
    for seed in seed()..seed() + number("CASES").unwrap_or(6) {
        backed_up(&cluster).await?;
        case(&mut cluster, seed).await.with_context(|| format!("SEED={seed} CASES=1"))?;
    }
    cluster.check_logs()
}
