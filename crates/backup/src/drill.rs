//! A restore drill: recovers a backup in a directory of its own, and checks the result with a private server.

use std::path::Path;
use std::time::Duration;

use howdah_core::Timeline;
use howdah_postgres::files;
use howdah_postgres::tool::Tool;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::plan::Plan;
use crate::recovery::{Site, Until, with_space};
use crate::{BackupError, Engine, Result, remove_dir, work_dir};

/// The member's own server needs the memory.
const SMALL: [&str; 3] =
    ["--shared_buffers=128MB", "--huge_pages=off", "--recovery_init_sync_method=fsync"];
/// The private server must not reach other systems through subscriptions, jobs of extensions or the archive.
const PRIVATE: [&str; 17] = [
    "--lc_messages=C",
    "--listen_addresses=",
    "--port=5432",
    "--ssl=off",
    "--archive_mode=off",
    "--autovacuum=off",
    "--max_worker_processes=0",
    "--max_logical_replication_workers=0",
    "--max_wal_senders=0",
    "--synchronous_standby_names=",
    "--logging_collector=off",
    "--log_destination=stderr",
    "--external_pid_file=/dev/null",
    "--fsync=off",
    "--restart_after_crash=off",
    "--unix_socket_permissions=0700",
    "--cluster_name=drill",
];
const START_LIMIT: Duration = Duration::from_secs(120);

pub struct Drilled {
    pub last_commit: Option<Timestamp>,
    pub recovery: Duration,
}

/// Removes what a drill has left.
pub async fn clean(data_dir: &Path) -> Result<()> {
    remove_dir(&work_dir(data_dir).join("drill")).await
}

pub async fn run(site: &Site<'_, impl Engine>, plan: &Plan, superuser: &str) -> Result<Drilled> {
    let root = work_dir(site.data_dir).join("drill");
    let (dir, label) = (root.join("restored"), &plan.backup.label);
    let mut tablespaces = site.engine.tablespaces(label).await?;
    site.check_tablespaces(label, &tablespaces)?;
    tablespaces.iter_mut().for_each(|it| it.location = root.join(it.oid.to_string()));
    clean(site.data_dir).await?;
    let drill = async {
        let began = Instant::now();
        site.write_files(label, &dir, &tablespaces).await?;
        let until = Until::Target(&plan.target, Timeline(plan.path.timeline.0.saturating_add(1)));
        let last_commit = site.recover(&dir, &plan.path, until, &SMALL).await?;
        let recovery = began.elapsed();
        check(site, &dir, superuser).await?;
        Ok(Drilled { last_commit, recovery })
    };
    let result = with_space(vec![root.clone()], drill).await;
    clean(site.data_dir).await?;
    result
}

async fn check(site: &Site<'_, impl Engine>, dir: &Path, superuser: &str) -> Result<()> {
    // The path of a socket must be short, so the programs use their working directory.
    let (hba, sockets) = (dir.join("drill_hba.conf"), "/proc/self/cwd");
    files::overwrite(&hba, b"local all all trust\n", 0o600)?;
    let server =
        Tool::new(site.install, "postgres").arg("-D").arg(dir).path_arg("--data_directory", dir);
    let server = server
        .path_arg("--hba_file", &hba)
        .arg("--ident_file=/dev/null")
        .arg(format!("--unix_socket_directories={sockets}"));
    let server = PRIVATE.iter().chain(&SMALL).fold(server, Tool::arg);
    let client = |name: &str| {
        let tool = Tool::new(site.install, name)
            .in_dir(dir)
            .env("PGHOST", sockets)
            .env("PGUSER", superuser);
        tool.env(
            "PGOPTIONS",
            "-c default_transaction_read_only=off -c statement_timeout=0 -c lock_timeout=0",
        )
    };
    let checks = async {
        let deadline = Instant::now() + START_LIMIT;
        while let Err(why) = client("pg_isready").arg("--dbname=template1").run(|_| ()).await {
            if Instant::now() >= deadline {
                return Err(why.into());
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let amcheck = client("pg_amcheck")
            .arg("--all")
            .arg("--install-missing")
            .run_unchecked(|_| ())
            .await?;
        // Some distributions have the extension in a separate package. Reading all rows also checks their checksums.
        if amcheck.message.contains("extension \"amcheck\" is not available") {
            let dump = client("pg_dumpall").arg("--file=/dev/null").arg("--no-sync");
            return Ok(dump.run(|_| ()).await.map(drop)?);
        }
        let findings = amcheck
            .stdout
            .lines()
            .take(2)
            .chain([amcheck.message.as_str()])
            .collect::<Vec<_>>()
            .join(" ");
        if amcheck.status.success() {
            Ok(())
        } else {
            Err(BackupError(format!("pg_amcheck has failed: {findings}")))
        }
    };
    // When its postmaster is killed, the server's other processes end, too.
    tokio::select! {
        result = checks => result,
        ended = server.run_unchecked(|line| tracing::debug!(line, "drill")) => {
            Err(BackupError(format!("the restored server has ended: {}", ended?.message)))
        }
    }
}
