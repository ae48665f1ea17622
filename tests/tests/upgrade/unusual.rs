//! A cluster with large WAL segments, an archive of its own, and other things that `pg_upgrade` does not consider.

use anyhow::{Context as _, Result, ensure};
use howdah_tests::{Cluster, Options, ask, versions, wait_for};

use super::{all_give, expect, leader, pg_checksums, script};

const DRY_RUN: [&str; 7] = ["--to", "17", "--dry-run", "--keep-old", "none", "--max-pause", "5min"];
/// Since version 17, `ANALYZE` calls the function of the index without the user's `search_path`.
const TABLES: &str = "CREATE EXTENSION unaccent; CREATE EXTENSION file_fdw;
    CREATE FUNCTION plain(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN unaccent($1); END';
    CREATE TABLE names AS SELECT 'name' AS name; CREATE INDEX ON names (plain(name));
    CREATE TABLE numbers AS SELECT generate_series(1, 1000) n;
    CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
    CREATE FOREIGN TABLE version (major int) SERVER files OPTIONS (filename 'PG_VERSION'); ANALYZE version;";

#[tokio::test]
async fn all_is_kept_or_named() -> Result<()> {
    let extra = "  initdb: [data-checksums, { wal-segsize: 64 }]\n".to_owned();
    let mut cluster = versions::cluster(
        "major-unusual",
        16,
        Options { members: 2, extra, ..Options::default() },
    )?;
    cluster.options.dcs = format!(
        ", postgresql: {{parameters: {{max_locks_per_transaction: 10, max_connections: 30, archive_mode: on, \
         archive_command: 'sleep 2; touch {}/archived-$(cat PG_VERSION)-%f'}}}}",
        cluster.test_env.dir.display()
    );
    cluster.configure()?;
    cluster.start_all().await?;
    versions::install(&cluster, 17)?;
    ask!(
        cluster,
        other_checksums_are_refused,
        a_dump_must_leave_locks_for_clients,
        wal_and_statistics_are_complete
    );
    cluster.check_logs()
}

async fn other_checksums_are_refused(cluster: &mut Cluster) -> Result<()> {
    let standby = &cluster.members[1 - cluster.leader().await?];
    pg_checksums(cluster, standby, "--disable").await?;
    wait_for("doctor names the difference", || async {
        let output = String::from_utf8(cluster.howdah_command(&["doctor"]).output()?.stdout)?;
        ensure!(output.contains("its data checksums are off"), "{output}");
        Ok(())
    })
    .await?;
    expect(cluster, &DRY_RUN, 1, "pg_checksums --enable")?;
    pg_checksums(cluster, standby, "--enable").await
}

async fn a_dump_must_leave_locks_for_clients(cluster: &mut Cluster) -> Result<()> {
    let leader = leader(cluster).await?;
    script(
        leader,
        "CREATE DATABASE many;\n\\c many\nSELECT format('CREATE TABLE t%s ()', generate_series(1, 2000)) \\gexec",
    )?;
    expect(cluster, &DRY_RUN, 1, "howdah edit-config -p max_locks_per_transaction=")?;
    leader.psql("DROP DATABASE many").map(drop)
}

async fn wal_and_statistics_are_complete(cluster: &mut Cluster) -> Result<()> {
    let index = cluster.leader().await?;
    let leader = &cluster.members[index];
    script(leader, TABLES)?;
    expect(cluster, &DRY_RUN, 0, "ANALYZE public.version")?;
    let segment = leader.psql("SELECT pg_walfile_name(pg_current_wal_lsn())")?;
    expect(
        cluster,
        &[&DRY_RUN[..2], &DRY_RUN[3..]].concat(),
        0,
        "accepts writes with PostgreSQL 17",
    )?;
    cluster
        .test_env
        .dir
        .join(format!("archived-16-{segment}"))
        .metadata()
        .context("the last WAL is not archived")?;
    cluster.wait_for_problem(index, "statistics of public.names").await?;
    all_give(
        cluster,
        "SELECT cardinality(histogram_bounds) FROM pg_stats WHERE tablename = 'numbers'",
        "101",
    )
    .await
}
