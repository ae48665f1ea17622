//! The heavy cluster is upgraded to the newest version under load, with a tablespace and a subscriber.

// needs: pg-newest pgbackrest

use anyhow::{Result, ensure};
use howdah_pgdata::versions::NEWEST;
use howdah_tests::backups::{self, NEW_PGBACKREST, PGBACKREST, backed_up};
use howdah_tests::clients::subscriber::{self, Subscriber};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Disks, Member, Options, ask, heavy, versions};

use super::{
    DATA, DIGEST, WORK, all_give, check_soundness, client, expect, leader, pg_checksums,
    prepare_tablespace, script,
};

const FROM: u32 = 17;

#[tokio::test]
async fn the_heavy_cluster_keeps_its_rows_and_its_way_back() -> Result<()> {
    let options = Options::synchronous("quorum", false)
        .and(", postgresql: {parameters: {wal_level: logical}}");
    let mut cluster = versions::cluster("major-heavy", FROM, options)?;
    if cluster.test_env.user.is_none() {
        return howdah_tests::skip("a tablespace for each member needs root");
    }
    let (tablespace, mut disks) =
        (prepare_tablespace(&mut cluster)?, Disks::prepare(&mut cluster)?);
    backups::configure(&mut cluster, &[])?;
    backups::install(&cluster, PGBACKREST)?;
    cluster.start_all().await?;
    backed_up(&cluster).await?;
    script(
        leader(&cluster).await?,
        &format!("{DATA}{WORK}{tablespace}{};", subscriber::publication("t")),
    )?;
    cluster.set(&format!("slots={}", subscriber::SLOTS))?;
    let subscriber = Subscriber::start(&cluster, "t", "id").await?;
    subscriber::wait_for_copies(&cluster).await?;
    let load = heavy::make_heavy(&cluster, disks.as_mut()).await?;
    let digest = leader(&cluster).await?.psql(DIGEST)?;

    versions::install(&cluster, NEWEST)?;
    expect(&cluster, &["--to", &NEWEST.to_string()], 1, "install a newer pgBackRest")?;
    backups::install(&cluster, NEW_PGBACKREST)?;
    let upgraded = versions::upgrade(&cluster, NEWEST, &["--max-pause", "10min"]).await?;
    println!("{}", upgraded.output);
    load.wait_for_round().await?;
    drop(load);
    all_give(&cluster, DIGEST, &digest).await?;
    backed_up(&cluster).await?;
    subscriber::wait_for_copies(&cluster).await?;
    ask!(cluster, members_have_the_same_sound_rows);

    let new = cluster.fail_leader().await?;
    cluster.members[new].psql("INSERT INTO t VALUES (-1)")?;
    ensure!(subscriber.has_rows_of(|sql| cluster.members[new].psql(sql)).await? > 1);
    drop(subscriber);
    ask!(cluster, checksums_are_valid, a_dropped_table_is_restored);

    expect(&cluster, &["--undo"], 0, &format!("accepts writes with PostgreSQL {FROM}"))?;
    cluster.settle().await?;
    all_give(&cluster, DIGEST, &digest).await?;
    all_give(&cluster, subscriber::HAS_SLOT, "f").await?;
    cluster.check_logs()
}

/// A standby has no rows of unlogged tables, and its sequences are ahead.
fn dumped_rows(member: &Member) -> Result<Vec<String>> {
    let options = [
        "--data-only",
        "--no-unlogged-table-data",
        "--exclude-database=scratch",
        "--restrict-key=test",
    ];
    let dump = printed(client(member, NEWEST, "pg_dumpall")?.args(options))?;
    Ok(dump.lines().filter(|line| !line.contains("setval")).map(str::to_owned).collect())
}

async fn members_have_the_same_sound_rows(cluster: &mut Cluster) -> Result<()> {
    let leader = leader(cluster).await?;
    all_give(
        cluster,
        "SELECT count(*) FROM pg_stat_activity WHERE usename = 'tester' AND datname = 'heavy'",
        "0",
    )
    .await?;
    printed(client(leader, NEWEST, "psql")?.args([
        "-d",
        "heavy",
        "-c",
        "CREATE EXTENSION amcheck",
    ]))?;
    let end = leader.psql("SELECT pg_current_wal_flush_lsn()")?;
    all_give(
        cluster,
        &format!("SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{end}'"),
        "t",
    )
    .await?;
    let rows = dumped_rows(leader)?;
    for member in &cluster.members {
        ensure!(dumped_rows(member)? == rows, "{} has other rows", member.name);
        let found = printed(client(member, NEWEST, "pg_amcheck")?.args([
            "--heapallindexed",
            "-d",
            "postgres",
            "-d",
            "heavy",
        ]))?;
        ensure!(found.is_empty(), "pg_amcheck on {}: {found}", member.name);
    }
    check_soundness(leader, NEWEST)
}

async fn checksums_are_valid(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    for nth in [1, 2] {
        pg_checksums(cluster, &cluster.members[(leader + nth) % 3], "--check").await?;
    }
    cluster.make_leader((leader + 1) % 3).await?;
    cluster.settle().await?;
    pg_checksums(cluster, &cluster.members[leader], "--check").await
}

async fn a_dropped_table_is_restored(cluster: &mut Cluster) -> Result<()> {
    let leader = leader(cluster).await?;
    // pgBackRest takes such a file of an extension for a damaged relation.
    leader
        .psql(&format!("COPY (SELECT 1) TO '{}/global/extension.stat'", leader.data.display()))?;
    cluster.howdah(&["backup", "run", "--full"])?;
    let digest = leader.psql(DIGEST)?;
    script(leader, "SELECT pg_create_restore_point('whole'); DROP TABLE far;")?;
    cluster.howdah(&["restore", "--to-name", "whole", "--yes"])?;
    cluster.settle().await?;
    backed_up(cluster).await?;
    all_give(cluster, subscriber::HAS_SLOT, "f").await?;
    all_give(cluster, DIGEST, &digest).await
}
