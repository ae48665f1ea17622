//! A full backup that is interrupted after it has copied the files, and is then resumed. On a standby, it begins just before a
//! `VACUUM FULL`, whose pages that standby has not written yet when they are copied.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold, backup_process};
use howdah_tests::{Cluster, Member, wait_for};
use nix::sys::signal::Signal;

use super::history::{History, create_table};
use crate::backups::{files, sql};
use crate::ordinary::superuser_gets;

const WAITS_FOR_CHECKPOINT: &str = "SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'pgBackRest%' AND wait_event LIKE 'Checkpoint%'";

pub(super) async fn back_up(history: &History) -> Result<()> {
    let cluster = &history.cluster;
    let leader = cluster.settle().await?;
    let (leader, runner) =
        (&cluster.members[leader], &cluster.members[(leader + 1) % cluster.members.len()]);
    // pgBackRest resumes only files of more than 2 MB.
    leader.psql(&create_table("large", 2500))?;
    leader.psql("ALTER TABLE large SET (autovacuum_enabled = off)")?;
    until_replayed(leader, runner).await?;
    let command = ["backup", "run", "--full", "--member", &runner.name];

    // pgBackRest lists the files after a checkpoint on its member.
    let checkpointer = runner
        .psql("SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")?
        .parse()?;
    runner.signal(checkpointer, Signal::SIGSTOP)?;
    let mut first =
        cluster.howdah_command(&command).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    superuser_gets(runner, WAITS_FOR_CHECKPOINT, "1").await?;
    let (_, pgbackrest) = backup_process(cluster).await?;
    runner.signal(pgbackrest, Signal::SIGSTOP)?;
    until_replayed(leader, runner).await?;
    runner.signal(checkpointer, Signal::SIGCONT)?;
    superuser_gets(runner, WAITS_FOR_CHECKPOINT, "0").await?;
    leader.psql("VACUUM FULL large")?;
    until_archived(leader).await?;
    until_replayed(leader, runner).await?;

    // Without the last WAL, the backup cannot end.
    let hold = Hold::new(cluster, "archive-push")?;
    runner.signal(pgbackrest, Signal::SIGCONT)?;
    until_copied(cluster, &leader.psql("SELECT pg_relation_filepath('large')")?).await?;
    runner.signal(pgbackrest, Signal::SIGKILL)?;
    drop(hold);
    ensure!(!first.wait()?.success(), "the backup was not interrupted");

    // The processes of the first attempt may still have its lock.
    wait_for("the second attempt", || async { cluster.howdah(&command) }).await?;
    // The end of a backup is known to a second.
    sql(cluster, "SELECT pg_sleep_until(date_trunc('second', now()) + '1 s')").await.map(drop)
}

pub(super) async fn until_replayed(leader: &Member, standby: &Member) -> Result<()> {
    let end = leader.psql("SELECT pg_current_wal_flush_lsn()")?;
    superuser_gets(
        standby,
        &format!("SELECT NOT pg_is_in_recovery() OR pg_last_wal_replay_lsn() >= '{end}'"),
        "t",
    )
    .await
}

async fn until_archived(leader: &Member) -> Result<()> {
    let segment = leader.psql("SELECT pg_walfile_name(pg_switch_wal())")?;
    superuser_gets(
        leader,
        &format!("SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver"),
        "t",
    )
    .await
}

/// Waits until the unfinished backup has recorded the checksum of this file.
async fn until_copied(cluster: &Cluster, file: &str) -> Result<()> {
    wait_for("the copy of the table", || async {
        let manifest = files(&backups::directory(cluster), "*F/backup.manifest.copy")?
            .pop()
            .context("no manifest")?;
        let text = std::fs::read_to_string(manifest)?;
        let is_copied = |line: &str| {
            line.starts_with(&format!("pg_data/{file}=")) && line.contains("\"checksum\"")
        };
        ensure!(
            text.lines().any(is_copied) && text.contains("backrest-checksum"),
            "it is not in the manifest"
        );
        Ok(())
    })
    .await
}
