//! The WAL archive during changes of leader.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, check_speed, wait_for};
use nix::sys::signal::Signal;

use super::{
    ROWS, SEGMENTS, cluster_with, files, insert, insert_in_segments, options, query_private_server,
    restore, sql, start,
};
use crate::ordinary::{refusal, superuser_gets};

/// Lets all servers remove the WAL that they do not keep for the archive.
async fn checkpoints(cluster: &Cluster) -> Result<()> {
    for _ in 0..2 {
        sql(cluster, "CHECKPOINT").await?;
        cluster.members.iter().try_for_each(|member| member.psql("CHECKPOINT").map(drop))?;
    }
    Ok(())
}

async fn all_archived(cluster: &Cluster) -> Result<()> {
    wait_for("the archive is complete", || async {
        cluster.howdah(&["restore", "--latest", "--dry-run"])
    })
    .await
    .map(drop)
}

// tier: gate deploy
#[tokio::test]
async fn the_next_leader_archives_what_a_failed_one_has_left() -> Result<()> {
    let dcs = ", postgresql: { parameters: { wal_keep_size: 0 } }".to_owned();
    let mut cluster = Cluster::new("left", Options { dcs, ..options(3) })?;
    start(&mut cluster, &[]).await?;
    let hold = Hold::new(&cluster, "archive-push")?;
    insert_in_segments(&cluster, 1..=4).await?;
    checkpoints(&cluster).await?;
    // This needs an answer from each archiver: on the leader now, and on the standbys during the failover.
    sql(&cluster, "CREATE DATABASE dropped").await?;
    sql(&cluster, "DROP DATABASE dropped").await?;
    let old = cluster.leader().await?;
    cluster.members[old].kill_processes();
    let new = cluster.other_leader(old).await?;
    // A member that was copied recently lacks such segments, so a standby must archive them.
    let waiting = files(&cluster.members[new].data.join("pg_wal"), "*/00000001*.ready")?;
    let second =
        waiting.get(1).and_then(|it| it.file_stem()).context("too few segments are waiting")?;
    fs::remove_file(cluster.members[new].data.join("pg_wal").join(second))?;
    drop(hold);
    insert(&cluster, 5).await?;
    cluster.start(old)?;
    restore(&cluster, &["--latest"], "1 2 3 4 5").await?;
    ensure!(!cluster.howdah(&["events"])?.contains("gap"));
    cluster.check_logs()
}

#[tokio::test]
async fn a_rewind_fetches_the_wal_since_the_last_common_checkpoint() -> Result<()> {
    let dcs = ", postgresql: { parameters: { wal_keep_size: 0 } }".to_owned();
    let mut cluster = Cluster::new("rewind", Options { dcs, ..options(3) })?;
    start(&mut cluster, &[]).await?;
    let (old, copies) = (cluster.leader().await?, cluster.copies());
    let name =
        sql(&cluster, "CHECKPOINT; SELECT pg_walfile_name(redo_lsn) FROM pg_control_checkpoint()")
            .await?;
    insert_in_segments(&cluster, 1..=2).await?;
    all_archived(&cluster).await?;
    let standbys = (0..3).filter(|it| *it != old).map(|it| &cluster.members[it]);
    for standby in standbys {
        superuser_gets(standby, ROWS, "1 2").await?;
    }
    // The standbys do not get the next checkpoint, after which PostgreSQL may remove the segment.
    let primary = &cluster.members[old];
    for pid in primary.psql("SELECT pid FROM pg_stat_replication")?.lines() {
        primary.signal(pid.parse()?, Signal::SIGSTOP)?;
    }
    primary.psql("CHECKPOINT")?;
    let file = primary.data.join("pg_wal").join(name);
    cluster.members[old].kill_processes();
    if file.exists() {
        fs::remove_file(file)?;
    }
    cluster.other_leader(old).await?;
    cluster.start(old)?;
    cluster.settle().await?;
    ensure!(
        cluster.members[old].log().contains("rewinding the data") && cluster.copies() == copies
    );
    cluster.check_logs()
}

#[tokio::test]
async fn a_switchover_does_not_wait_for_a_hanging_archive() -> Result<()> {
    let cluster = cluster_with("hanging", 2, &[]).await?;
    let hold = Hold::new(&cluster, "archive-push")?;
    for id in 1..=2 {
        insert_in_segments(&cluster, id..=id).await?;
        let (leader, began) = (cluster.settle().await?, Instant::now());
        wait_for("a switchover", || cluster.switchover(&cluster.members[1 - leader].name)).await?;
        check_speed("the switchover", began.elapsed(), Duration::from_secs(8))?;
    }
    // If the archiver did not give up, the agent would kill it after half a second.
    let logs = files(&cluster.test_env.dir, "*/log/*")?;
    let has_given_up =
        |log| fs::read_to_string(log).is_ok_and(|it| it.contains("the next leader archives"));
    ensure!(logs.iter().any(has_given_up), "{logs:?}");
    drop(hold);
    restore(&cluster, &["--latest"], "1 2").await?;
    cluster.check_logs()
}

#[tokio::test]
async fn complete_segments_are_archived_while_postgresql_is_down() -> Result<()> {
    let cluster = cluster_with("down", 1, &[]).await?;
    let hold = Hold::new(&cluster, "archive-push")?;
    insert_in_segments(&cluster, 1..=6).await?;
    cluster.fence_via(0, "n1", true).await?;
    drop(hold);
    wait_for("the archive", || async {
        let rows = query_private_server(&cluster, &["--latest"], ROWS)?;
        ensure!(rows == "1 2 3 4 5 6", "it has {rows}");
        Ok(())
    })
    .await?;
    cluster.check_own_logs()
}

#[tokio::test]
async fn a_segment_that_no_member_has_is_a_gap_after_which_a_backup_follows() -> Result<()> {
    let cluster = cluster_with("gap", 1, &[]).await?;
    let hold = Hold::new(&cluster, "archive-push")?;
    insert_in_segments(&cluster, 1..=1).await?;
    let name = sql(&cluster, "SELECT pg_walfile_name(pg_current_wal_lsn() + 1)").await?;
    insert_in_segments(&cluster, 2..=3).await?;
    fs::remove_file(cluster.members[0].data.join("pg_wal").join(name))?;
    drop(hold);
    cluster.wait_for_problem(0, "the archive lacks WAL").await?;
    cluster.wait_for_no_problem(0).await?;
    restore(&cluster, &["--latest"], "1 2 3").await?;
    cluster.check_logs()
}

#[tokio::test]
async fn a_segment_of_another_writer_is_reported_and_a_missing_one_stops_a_restore() -> Result<()> {
    let cluster = cluster_with("writer", 1, &["archive_timeout: 1h"]).await?;
    insert_in_segments(&cluster, 1..=2).await?;
    all_archived(&cluster).await?;
    let segments = files(&backups::directory(&cluster), SEGMENTS)?;
    let last = segments.last().context("no segment")?;
    let next = sql(&cluster, "SELECT pg_walfile_name(pg_current_wal_lsn() + 1)").await?;
    let foreign = last.with_file_name(format!("{next}-{}.zst", "0".repeat(40)));
    fs::copy(last, &foreign)?;
    insert_in_segments(&cluster, 3..=3).await?;
    cluster.wait_for_problem(0, "another server writes to this archive").await?;
    ensure!(fs::read(last)? == fs::read(&foreign)?);
    fs::remove_file(foreign)?;
    cluster.wait_for_no_problem(0).await?;

    let of_row_3 = files(&backups::directory(&cluster), &format!("*/{next}-*"))?;
    let of_row_3 = of_row_3.first().context("the segment is not archived")?;
    fs::remove_file(of_row_3)?;
    // The leader checks the store after each task, and still has the segment.
    cluster.howdah(&["backup", "expire"])?;
    all_archived(&cluster).await?;

    fs::remove_file(cluster.members[0].data.join("pg_wal").join(&next))?;
    fs::remove_file(of_row_3)?;
    ensure!(refusal(&cluster, &["restore", "--yes", "--latest"])?.contains(&next));
    ensure!(refusal(&cluster, &["backup", "verify"])?.contains("has failed"));
    restore(&cluster, &["--latest", "--accept-gap"], "1 2").await?;
    cluster.check_logs()
}

#[tokio::test]
async fn without_howdah_a_recovery_to_the_latest_timeline_passes_unused_numbers() -> Result<()> {
    let cluster = cluster_with("numbers", 1, &[]).await?;
    // A restore that fails has reserved a number.
    let bundles = files(&backups::directory(&cluster), "*/bundle/*")?;
    let bundle = bundles.first().context("the backup has no files")?;
    fs::rename(bundle, bundle.with_extension("away"))?;
    refusal(&cluster, &["restore", "--yes", "--latest"])?;
    fs::rename(bundle.with_extension("away"), bundle)?;
    cluster.settle().await?;
    insert(&cluster, 1).await?;
    ensure!(cluster.status().await?.timeline == 3);
    all_archived(&cluster).await?;

    let (env, archive) = (
        &cluster.test_env,
        backups::list(&cluster)?["archive"].as_str().unwrap_or_default().to_owned(),
    );
    let (data, mut command) =
        (env.dir.join("by-hand"), Command::new(backups::pgbackrest(&cluster)?));
    if let Some((uid, gid)) = env.user {
        command.uid(uid).gid(gid);
    }
    command
        .args(["restore", "--log-level-file=off", "--archive-mode=off", "--stanza", &archive])
        .arg("--pg1-path")
        .arg(&data);
    printed(
        command
            .arg("--repo1-path")
            .arg(backups::directory(&cluster))
            .arg("--lock-path")
            .arg(env.dir.join("lock")),
    )?;
    // The steps of docs/backups.md.
    let port = env.port + 9;
    fs::write(
        data.join("howdah.conf"),
        format!(
            "port = {port}\nunix_socket_directories = '{}'\nmax_connections = 40\n",
            env.dir.display()
        ),
    )?;
    fs::write(data.join("pg_hba.conf"), "local all all trust\n")?;
    let _server = howdah_tests::process::KillOnDrop(
        env.postgres_command("postgres").arg("-D").arg(&data).spawn()?,
    );
    wait_for("the recovery", || async {
        let rows = printed(&mut env.psql_command(
            &env.dir,
            port,
            &format!("{ROWS} WHERE NOT pg_is_in_recovery()"),
        ))?;
        ensure!(rows == "1", "the rows are `{rows}`");
        Ok(())
    })
    .await?;
    cluster.check_logs()
}
