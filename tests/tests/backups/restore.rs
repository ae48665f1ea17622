//! The targets of `howdah restore`, and the ways back.

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold, backed_up};
use howdah_tests::cluster::printed;
use howdah_tests::{Member, wait_for};

use super::{ROWS, cluster_with, files, insert, restore, sql};
use crate::ordinary::{refusal, superuser_gets};

#[tokio::test]
async fn a_time_is_unambiguous_after_restores_and_no_timeline_is_used_twice() -> Result<()> {
    let cluster = cluster_with("branches", 2, &[]).await?;
    let first = insert(&cluster, 1).await?;
    let on_first_branch = insert(&cluster, 2).await?;
    restore(&cluster, &["--at", &first], "1").await?;
    let on_second_branch = insert(&cluster, 3).await?;
    backed_up(&cluster).await?;
    // The newest backup belongs to the other branch.
    restore(&cluster, &["--at", &on_first_branch], "1 2").await?;
    restore(&cluster, &["--at", &on_second_branch], "1 3").await?;
    insert(&cluster, 4).await?;
    restore(&cluster, &["--undo"], "1 2").await?;
    ensure!(cluster.status().await?.timeline == 5);
    backed_up(&cluster).await?;
    ensure!(files(&backups::directory(&cluster), "*.history")?.len() == 4);
    cluster.howdah(&["backup", "verify"])?;
    // The result names a member that had the data, and not the member that was asked.
    let has_data = |member: &&Member| member.data.with_extension("diverged").exists();
    let keeper = cluster.members.iter().find(has_data).context("no previous data")?;
    let other = cluster
        .members
        .iter()
        .find(|member| member.name != keeper.name)
        .context("no other member")?;
    let text = printed(cluster.command().args([
        "--endpoint",
        &other.control(),
        "restore",
        "--discard",
        "--yes",
    ]))?;
    ensure!(text.contains(&format!("on {} is complete", keeper.name)), "{text}");
    cluster.check_logs()
}

// tier: gate deploy
// versions: deploy
#[tokio::test]
async fn an_idle_cluster_is_restored_to_a_recent_time_a_name_and_a_position() -> Result<()> {
    let cluster = cluster_with("targets", 1, &["archive_timeout: 1h"]).await?;
    insert(&cluster, 1).await?;
    sql(&cluster, "SELECT pg_create_restore_point('it''s 100%')").await?;
    // The commit is the next record.
    let lsn =
        sql(&cluster, "INSERT INTO t VALUES (9); SELECT pg_current_wal_insert_lsn() - 1").await?;
    let lsn = lsn.lines().last().unwrap_or_default();
    sql(&cluster, "DELETE FROM t WHERE id = 9").await?;
    insert(&cluster, 2).await?;
    let now = sql(&cluster, "SELECT clock_timestamp()").await?;
    let plan = cluster.howdah(&["restore", "--dry-run", "--at", &now])?;
    ensure!(plan.contains("Last commit:   20") && plan.contains("kept on n1"), "{plan}");
    for (args, text) in [
        (&["--at", "2999-01-01 00:00Z"][..], "the archive ends before this target"),
        (&["--at", "2001-01-01 00:00Z"], "no suitable backup"),
        (&["--at", "2030-01-01 00:00"], "with an offset"),
        (&["--undo"], "never restored"),
        (&["--to-name", "unknown"], "no restore point with this name"),
    ] {
        let refused = refusal(&cluster, &[&["restore", "--yes"], args].concat())?;
        ensure!(refused.contains(text), "{args:?}: {refused}");
    }
    ensure!(cluster.status().await?.timeline == 1, "a refused restore has stopped the cluster");
    let first =
        backups::list(&cluster)?["backups"][0]["label"].as_str().unwrap_or_default().to_owned();
    restore(&cluster, &["--at", &now], "1 2").await?;
    restore(&cluster, &["--to-lsn", lsn], "1").await?;
    insert(&cluster, 3).await?;
    restore(&cluster, &["--to-name", "it's 100%", "--from", &first], "1").await?;
    let kept = cluster.members[0].data.with_extension("diverged");
    ensure!(kept.join("PG_VERSION").exists());
    backed_up(&cluster).await?;
    cluster.howdah(&["restore", "--discard", "--yes"])?;
    ensure!(!kept.exists());
    cluster.check_logs()
}

#[tokio::test]
async fn a_restore_survives_its_agent_and_can_be_cancelled_when_its_member_is_lost() -> Result<()> {
    let mut cluster = cluster_with("cancel", 3, &[]).await?;
    let time = insert(&cluster, 1).await?;
    insert(&cluster, 2).await?;
    for (is_lost, rows) in [(true, "1 2"), (false, "1")] {
        let (leader, hold) = (cluster.settle().await?, Hold::new(&cluster, "restore")?);
        let mut command = cluster.howdah_command(&["restore", "--yes", "--at", &time]).spawn()?;
        let runner = &cluster.members[leader];
        wait_for("the restore", || async {
            ensure!(runner.processes().iter().any(|it| it.title.contains("\0restore\0--set")));
            Ok(())
        })
        .await?;
        if is_lost {
            cluster.members[leader].kill_processes();
            cluster.wait_for_problem((leader + 1) % 3, "howdah restore --cancel").await?;
            wait_for("the cancellation", || async { cluster.howdah(&["restore", "--cancel"]) })
                .await?;
            cluster.other_leader(leader).await?;
            cluster.start(leader)?;
        } else {
            runner.signal(runner.agent()?, nix::sys::signal::Signal::SIGKILL)?;
        }
        drop(hold);
        ensure!(command.wait()?.success() != is_lost);
        cluster.settle().await?;
        for member in &cluster.members {
            superuser_gets(member, ROWS, rows).await?;
        }
    }
    cluster.check_logs()
}
