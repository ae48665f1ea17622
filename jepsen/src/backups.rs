//! Backups during a run: their configuration, their faults, and the restore at the end.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_tests::backups::{self, Hold};
use howdah_tests::{Cluster, wait_up_to};
use nix::sys::signal::Signal;

use crate::check::{Anomaly, Verdict};
use crate::consistency::DIGEST;
use crate::nemesis::RECOVERY_LIMIT;

/// The first member has the store, so its faults are faults of the store, too.
pub(crate) async fn start(cluster: &mut Cluster) -> Result<()> {
    let host = format!("host: {}", cluster.members[0].name);
    backups::configure(
        cluster,
        &[&host, "schedule: '* * * * *'", "full_schedule: '*/10 * * * *'", "archive_timeout: 20s"],
    )?;
    cluster.start_all().await?;
    backups::backed_up(cluster).await.map(drop)
}

/// Kills the server of the store again and again.
pub(crate) async fn kill_store(cluster: &Cluster, length: Duration) -> Result<()> {
    let (host, end) = (&cluster.members[0], Instant::now() + length);
    while Instant::now() < end {
        for process in host.processes().iter().filter(|it| it.title.contains("--tls-server-auth")) {
            // The process may have ended.
            let _ = host.signal(process.pid, Signal::SIGKILL);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// Kills all processes of a member while it takes a backup. If a scheduled one is running, its member is killed instead.
pub(crate) async fn kill_runner(
    cluster: &mut Cluster,
    index: usize,
    length: Duration,
) -> Result<()> {
    let hold = Hold::new(cluster, "backup")?;
    let mut command = cluster.howdah_command(&[
        "backup",
        "run",
        "--full",
        "--member",
        &cluster.members[index].name,
    ]);
    let command =
        howdah_tests::process::KillOnDrop(command.stdout(std::process::Stdio::null()).spawn()?);
    let (runner, _) = backups::backup_process(cluster).await?;
    drop((hold, command));
    // The fault comes at any stage of the backup, depending on its random length.
    tokio::time::sleep(length / 10).await;
    cluster.members[runner].kill_processes();
    tokio::time::sleep(length).await;
    cluster.start(runner)
}

/// Restores the first backup and all WAL since. The rows must not change.
pub(crate) async fn check(cluster: &Cluster) -> Verdict {
    let restore = async {
        let before = cluster.members[cluster.leader().await?].psql(DIGEST)?;
        // A scheduled backup can be running.
        wait_up_to("a verification", RECOVERY_LIMIT, || async {
            cluster.howdah(&["backup", "verify"])
        })
        .await?;
        let list = backups::list(cluster)?;
        let all = list["backups"].as_array().context("the store lists no backup")?;
        let first =
            all.first().and_then(|it| it["label"].as_str()).context("the store lists no backup")?;
        cluster.howdah(&["restore", "--yes", "--latest", "--from", first])?;
        let after = cluster.members[cluster.settle_quietly().await?].psql(DIGEST)?;
        ensure!(after == before, "the restored rows differ");
        Ok(format!(
            "{} backups are intact; the first one and the archive give the same rows",
            all.len()
        ))
    };
    match restore.await {
        Ok(text) => Verdict::Good(text),
        Err::<_, anyhow::Error>(why) => Verdict::Bad(vec![Anomaly {
            kind: "restore",
            text: format!("{why:#}"),
            events: Vec::new(),
        }]),
    }
}
