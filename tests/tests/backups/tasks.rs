//! Backups during faults, and members that get their data from a backup.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold, backed_up, backup_process};
use howdah_tests::process::{KillOnDrop, alive};
use howdah_tests::{Cluster, wait_for};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::{ROWS, cluster_with, insert_in_segments, sql};
use crate::ordinary::{refusal, superuser_gets};

fn tasks(cluster: &Cluster) -> Result<Vec<Value>> {
    backups::list(cluster)?["tasks"].as_array().cloned().context("no tasks")
}

async fn ended(pid: i32) -> Result<()> {
    wait_for("the end of the process", || async {
        (!alive(pid)).then_some(()).context("it is running")
    })
    .await
}

#[tokio::test]
async fn a_scheduled_backup_is_repeated_after_a_failover_and_no_process_outlives_its_agent()
-> Result<()> {
    let mut cluster = cluster_with("slots", 3, &["schedule: '*/10 * * * * *'"]).await?;
    let hold = Hold::new(&cluster, "backup")?;
    // A backup that has begun earlier can end.
    let (runner, pid) = wait_for("a backup that hangs", || async {
        let (runner, pid) = backup_process(&cluster).await?;
        ensure!(
            cluster.members[runner]
                .processes()
                .iter()
                .any(|it| it.parent == pid && it.title.starts_with("sleep"))
        );
        Ok((runner, pid))
    })
    .await?;
    ensure!(runner != cluster.leader().await?);
    cluster.members[runner].signal(cluster.members[runner].agent()?, Signal::SIGKILL)?;
    ended(pid).await?;

    let (_, pid) = backup_process(&cluster).await?;
    cluster.fail_leader().await?;
    ended(pid).await?;
    drop(hold);
    backed_up(&cluster).await?;
    let tasks = tasks(&cluster)?;
    ensure!(tasks.iter().any(|it| it["text"] == "the leader has changed"), "{tasks:#?}");
    let slots: Vec<&str> = tasks.iter().filter_map(|it| it["scheduled"].as_str()).collect();
    ensure!(!slots.is_empty() && slots.is_sorted_by(|one, next| one < next), "{slots:?}");
    cluster.check_logs()
}

#[tokio::test]
async fn a_member_is_built_from_a_backup_and_the_archive_on_another_member() -> Result<()> {
    let cluster = cluster_with("host", 3, &["host: n3", "use_for_copies: always"]).await?;
    sql(&cluster, "ALTER SYSTEM SET wal_keep_size = 0").await?;
    sql(&cluster, "SELECT pg_reload_conf()").await?;
    // The creation of the archive takes the same lock, so the first segment may have been sent twice.
    let collisions = || -> usize {
        cluster.members.iter().map(|it| it.log().matches("unable to acquire lock").count()).sum()
    };
    let at_start = collisions();
    let hold = Hold::new(&cluster, "archive-push")?;
    insert_in_segments(&cluster, 1..=3).await?;
    drop(hold);
    cluster.howdah(&["restore", "--latest", "--dry-run"])?;
    ensure!(collisions() == at_start, "segments were sent at the same time");
    sql(&cluster, "CHECKPOINT").await?;
    let member = &cluster.members[usize::from(cluster.leader().await? == 0)];
    let copies = member.copies();
    cluster.reinit(&member.name).await?;
    cluster.settle().await?;
    superuser_gets(member, ROWS, "1 2 3").await?;
    ensure!(member.log().contains("restoring a backup instead") && member.copies() == copies);
    let drilled = cluster.howdah(&["backup", "drill", "--member", &member.name])?;
    ensure!(drilled.contains("the data is intact"), "{drilled}");

    // With the store on the leader, no standby can take a backup. The settings of its role must not end one.
    if cluster.leader().await? != 2 {
        cluster.make_leader(2).await?;
    }
    ensure!(refusal(&cluster, &["backup", "run", "--member", "n1"])?.contains("omit --member"));
    sql(&cluster, "ALTER ROLE postgres SET idle_session_timeout = 50").await?;
    cluster.howdah(&["backup", "run"])?;
    cluster.check_logs()
}

/// The leader writes a new index at once, whereas a standby keeps it in its buffers until the next restartpoint.
#[tokio::test]
async fn an_incremental_backup_has_what_a_standby_had_not_written_for_the_previous_one()
-> Result<()> {
    let cluster = cluster_with("incremental", 2, &[]).await?;
    let mut backup = cluster.howdah_command(&["backup", "run", "--full"]);
    let mut backup = KillOnDrop(backup.stdout(Stdio::null()).spawn()?);
    let mut tables = 0;
    while backup.0.try_wait()?.is_none() {
        tables += 1;
        sql(&cluster, &format!("CREATE TABLE new_{tables} (id int PRIMARY KEY)")).await?;
    }
    ensure!(backup.0.wait()?.success());
    cluster.howdah(&["backup", "run"])?;
    let drilled = cluster.howdah(&["backup", "drill"])?;
    ensure!(drilled.contains("the data is intact"), "{drilled}");
    cluster.check_logs()
}
