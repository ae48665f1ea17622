//! Stores that fail, hang, are full or are damaged.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, S3, SECRET, backed_up};
use howdah_tests::faults::volume::Volume;
use howdah_tests::{Cluster, Options};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::{SEGMENTS, files, insert, insert_in_segments, options, restore, sql, start};
use crate::ordinary::refusal;

const NOT_ARCHIVING: &str = "WAL cannot be archived";

/// Damages the newest file that matches, and checks that this is noticed and that a restore changes nothing.
async fn damage(cluster: &Cluster, store: &Path, pattern: &str) -> Result<()> {
    let file = files(store, pattern)?.pop().context("no such file")?;
    let (intact, rows) = (fs::read(&file)?, sql(cluster, super::ROWS).await?);
    fs::write(
        &file,
        intact
            .iter()
            .enumerate()
            .map(|(nth, byte)| if nth > 32 { !byte } else { *byte })
            .collect::<Vec<_>>(),
    )?;
    let text = refusal(cluster, &["backup", "verify"])?;
    ensure!(text.contains("damaged or missing files"), "{text}");
    cluster.wait_for_problem(cluster.leader().await?, "howdah backup verify").await?;
    refusal(cluster, &["restore", "--yes", "--latest"])?;
    cluster.settle().await?;
    ensure!(sql(cluster, super::ROWS).await? == rows);
    Ok(fs::write(file, intact)?)
}

/// Rows 1 to 3 exist.
async fn use_all_commands(cluster: &Cluster, store: &Path) -> Result<()> {
    cluster.wait_for_no_problem(cluster.leader().await?).await?;
    for args in [&["run"][..], &["verify"], &["expire"]] {
        cluster.howdah(&[&["backup"], args].concat())?;
    }
    let list = backed_up(cluster).await?;
    ensure!(
        list["backups"][0]["type"] == "full" && list["backups"][1]["type"] == "incremental",
        "{list:#}"
    );
    insert_in_segments(cluster, 4..=4).await?;
    cluster.howdah(&["restore", "--latest", "--dry-run"])?;
    damage(cluster, store, SEGMENTS).await?;
    damage(cluster, store, "*F/bundle/1").await?;
    restore(cluster, &["--latest"], "1 2 3 4").await
}

// needs: backups
#[tokio::test]
async fn an_s3_server_that_hangs_fails_or_returns_damaged_objects_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::new("s3", Options { members: 2, ..Options::default() })?;
    let (s3, lines) = (S3::start(&cluster).await?, S3::lines(&cluster)?);
    let lines: Vec<&str> = lines
        .iter()
        .map(String::as_str)
        .chain(["encryption: AES256", "compression: gzip"])
        .collect();
    start(&mut cluster, &lines).await?;
    cluster.howdah(&["backup", "key"])?;
    let leader = cluster.leader().await?;
    kill(Pid::from_raw(s3.server.0.id().try_into()?), Signal::SIGSTOP)?;
    insert_in_segments(&cluster, 1..=2).await?;
    cluster.wait_for_problem(leader, NOT_ARCHIVING).await?;
    drop(s3);
    insert(&cluster, 3).await?;
    let text = refusal(&cluster, &["backup", "list"])?;
    ensure!(text.contains("Store error") && text.contains("the store cannot be read"), "{text}");
    let s3 = S3::start(&cluster).await?;
    use_all_commands(&cluster, &s3.bucket).await?;
    ensure!(fs::read(&files(&s3.bucket, "*/backup.info")?[0])?.starts_with(b"Salted__"));
    ensure!(cluster.members.iter().all(|it| !it.log().contains(SECRET)));
    cluster.check_logs()
}

#[tokio::test]
async fn a_directory_that_is_full_unreadable_or_damaged_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::new("directory", options(1))?;
    let store = backups::directory(&cluster);
    let volume = Volume::new(&store, 64, cluster.test_env.user)?;
    start(&mut cluster, &[]).await?;
    fs::set_permissions(&store, fs::Permissions::from_mode(0o000))?;
    insert_in_segments(&cluster, 1..=2).await?;
    cluster.wait_for_problem(0, "Permission denied").await?;
    fs::set_permissions(&store, fs::Permissions::from_mode(0o700))?;
    cluster.wait_for_no_problem(0).await?;
    volume.iter().try_for_each(Volume::fill)?;
    // The segment must not fit in the last blocks.
    sql(&cluster, "CREATE TABLE noise AS SELECT md5(n::text) FROM generate_series(1, 10000) n")
        .await?;
    insert_in_segments(&cluster, 3..=3).await?;
    if let Some(volume) = &volume {
        cluster.wait_for_problem(0, "No space left").await?;
        ensure!(refusal(&cluster, &["backup", "run"])?.contains("No space left"));
        cluster.wait_for_problem(0, "the last incremental backup failed").await?;
        volume.free()?;
        howdah_tests::wait_for("a backup", || async { cluster.howdah(&["backup", "run"]) }).await?;
    }
    use_all_commands(&cluster, &store).await?;
    cluster.check_logs()
}
