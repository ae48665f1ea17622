//! Unlogged tables survive planned work, and no client reads an index that would give wrong results.

use anyhow::{Result, ensure};
use howdah_tests::{Cluster, Options, ask, wait_for};
use nix::sys::signal::Signal;

use crate::ordinary::superuser_gets;

const TABLE: &str = "CREATE UNLOGGED TABLE u (id serial PRIMARY KEY, place point, tags int[], note text); \
    CREATE INDEX ON u USING gist (place); CREATE INDEX ON u USING gin (tags); GRANT ALL ON u, u_id_seq TO tester";
/// Some rows need TOAST.
const INSERT: &str = "INSERT INTO u (place, tags, note) SELECT point(i, i), ARRAY[i % 7], CASE WHEN i % 100 = 0 THEN \
    (SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 200) j) END FROM generate_series(1, 2000) i";
const CONTENTS: &str = "SET enable_seqscan = off; SELECT count(*), sum(hashtext(note)), max(id), \
    (SELECT count(*) FROM u WHERE place <@ box '(0,0),(500,500)'), (SELECT count(*) FROM u WHERE tags @> '{3}') FROM u";

// versions: deploy
#[tokio::test]
async fn unlogged_tables_survive() -> Result<()> {
    let mut cluster = Cluster::healthy("unlogged", Options::default()).await?;
    cluster.members[cluster.leader().await?].psql(TABLE)?;
    ask!(cluster, a_switchover, a_stop_of_the_leader, a_fence_of_the_leader, a_stop_of_all_members);
    ask!(cluster, large_ones_are_not_moved_by_a_rolling_restart);
    cluster.check_logs()
}

/// Adds rows, and returns the leader and what a client reads.
async fn write(cluster: &Cluster) -> Result<(usize, String)> {
    let index = cluster.settle().await?;
    cluster.members[index].psql_as_client("postgres", INSERT)?;
    Ok((index, cluster.members[index].psql_as_client("postgres", CONTENTS)?))
}

/// The first answer that a client gets must be right.
async fn is_unchanged(cluster: &Cluster, expected: &str) -> Result<()> {
    let found = wait_for("a client can read the table", || async {
        cluster.members[cluster.leader().await?].psql_as_client("postgres", CONTENTS)
    });
    let found = found.await?;
    ensure!(found == expected, "{found} instead of {expected}");
    // With its old page numbers, a GiST index would let this run until the memory is used up.
    let sql = format!("SET statement_timeout = '20s'; BEGIN; {INSERT}; ROLLBACK");
    cluster.members[cluster.leader().await?].psql_as_client("postgres", &sql).map(drop)
}

async fn a_switchover(cluster: &Cluster) -> Result<()> {
    let (leader, contents) = write(cluster).await?;
    cluster.make_leader((leader + 1) % 3).await?;
    is_unchanged(cluster, &contents).await
}

async fn stop(cluster: &mut Cluster, members: &[usize]) -> Result<()> {
    for member in members.iter().map(|index| &cluster.members[*index]) {
        member.signal(member.guard()?, Signal::SIGTERM)?;
    }
    for index in members {
        cluster.members[*index].ended().await?;
    }
    Ok(())
}

async fn a_stop_of_the_leader(cluster: &mut Cluster) -> Result<()> {
    let (leader, contents) = write(cluster).await?;
    stop(cluster, &[leader]).await?;
    is_unchanged(cluster, &contents).await?;
    cluster.start(leader)
}

async fn a_fence_of_the_leader(cluster: &Cluster) -> Result<()> {
    let (leader, contents) = write(cluster).await?;
    let name = &cluster.members[leader].name;
    cluster.fence(name, true).await?;
    cluster.other_leader(leader).await?;
    is_unchanged(cluster, &contents).await?;
    cluster.fence(name, false).await
}

async fn a_stop_of_all_members(cluster: &mut Cluster) -> Result<()> {
    let (leader, contents) = write(cluster).await?;
    stop(cluster, &[(leader + 1) % 3, (leader + 2) % 3, leader]).await?;
    for nth in 0..3 {
        cluster.start((leader + nth) % 3)?;
    }
    is_unchanged(cluster, &contents).await
}

async fn large_ones_are_not_moved_by_a_rolling_restart(cluster: &Cluster) -> Result<()> {
    let (leader, contents) = write(cluster).await?;
    let large = "CREATE UNLOGGED TABLE large WITH (fillfactor = 10) AS SELECT repeat('x', 500) FROM generate_series(1, 14000)";
    cluster.members[leader].psql(large)?;
    wait_for("a switchover names the longer pause", || async {
        let text = cluster.howdah(&["switchover", "--dry-run"])?;
        ensure!(text.contains("1 s longer while unlogged tables"), "{text}");
        Ok(())
    })
    .await?;
    cluster.howdah(&["restart", "--rolling", "--yes"])?;
    ensure!(cluster.settle().await? == leader, "the leader has changed");
    cluster.make_leader((leader + 1) % 3).await?;
    ensure!(cluster.members[(leader + 1) % 3].psql("SELECT count(*) FROM large")? == "14000");
    is_unchanged(cluster, &contents).await
}

/// The catalog claims another version, as it would after an upgrade of all machines' libraries.
// tier: deploy
#[tokio::test]
async fn a_new_leader_rebuilds_indexes_of_another_collation_before_it_opens_their_database()
-> Result<()> {
    let cluster = Cluster::healthy(
        "collation",
        Options::default().and(", postgresql: {parameters: {max_prepared_transactions: 1}}"),
    )
    .await?;
    let index = cluster.leader().await?;
    let [old, new] = [0, 1].map(|nth| &cluster.members[(index + nth) % 3]);
    old.psql("CREATE DATABASE other")?;
    // The rebuild of the second index waits until the test releases a lock.
    old.psql(
        "CREATE COLLATION aged (provider = icu, locale = 'de', version = '1'); \
         CREATE TABLE names (name text COLLATE aged PRIMARY KEY); INSERT INTO names VALUES ('a'); \
         CREATE FUNCTION waits(text) RETURNS text IMMUTABLE LANGUAGE plpgsql AS \
           'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN $1; END'; \
         CREATE INDEX ON names (waits(name)); \
         CREATE TYPE pair AS (name text COLLATE aged); CREATE TABLE pairs (pair pair PRIMARY KEY, id int UNIQUE)",
    )?;
    old.psql("CREATE SUBSCRIPTION s CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false); ALTER SUBSCRIPTION s ENABLE")?;
    old.psql("BEGIN; SELECT pg_advisory_xact_lock(1); PREPARE TRANSACTION 'lock'")?;
    let rebuilt = "SELECT string_agg(relname, ' ' ORDER BY relname) FROM pg_class \
                   WHERE relkind = 'i' AND relnamespace = 'public'::regnamespace AND relfilenode <> oid";
    cluster.howdah(&["reload"])?;
    cluster.wait_for_problem((index + 1) % 3, "collation aged").await?;

    cluster.howdah(&[
        "switchover",
        "--yes",
        "--allow-collation-change",
        "--candidate",
        &new.name,
    ])?;
    cluster.wait_for_problem((index + 1) % 3, "clients cannot use database postgres").await?;
    ensure!(new.psql_as_client("postgres", "SELECT 1").is_err(), "a client was admitted");
    new.psql_as_client("other", "SELECT 1")?;
    wait_for("the standbys close the database", || async {
        ensure!(
            old.psql_as_client("other", "SELECT 1").is_ok()
                && old.psql_as_client("postgres", "SELECT 1").is_err()
        );
        Ok(())
    })
    .await?;
    let log = "SELECT string_agg(pg_read_file('log/' || name), '') LIKE '%is closed until Howdah has%' FROM pg_ls_logdir()";
    superuser_gets(new, log, "t").await?;
    new.psql("ALTER SUBSCRIPTION s DISABLE")?;
    new.psql("ROLLBACK PREPARED 'lock'")?;
    let after =
        wait_for("a client is admitted", || async { new.psql_as_client("postgres", rebuilt) })
            .await?;
    ensure!(after == "names_pkey names_waits_idx pairs_pkey", "{after}");
    for member in 0..3 {
        cluster.wait_for_no_problem(member).await?;
    }
    cluster.check_logs()
}
