//! `howdah backup enable`.

use anyhow::{Result, ensure};
use howdah_tests::backups::{self, S3, SECRET};
use howdah_tests::{Cluster, Options};

use super::{refusal, run_in};

#[tokio::test]
async fn backups_begin_and_move_without_a_restart_of_postgres() -> Result<()> {
    let extra = "  initdb: [{ wal-segsize: 1 }, { set: archive_mode=always }, { set: archive_command=true }]\n".to_owned();
    let mut cluster =
        Cluster::new("objects-enable", Options { members: 1, extra, ..Options::asynchronous() })?;
    cluster.start_all().await?;
    let started = "SELECT pg_postmaster_start_time()";
    let first_start = run_in(&cluster, "postgres", started).await?;
    ensure!(
        refusal(&cluster, &["restore", "--database", "shop"])?.contains("howdah backup enable")
    );

    let program = backups::install(&cluster, backups::pgbackrest(&cluster)?)?;
    let common = format!(
        "backup:\n  program: {}\n  port: {}\n  encryption: AES256\n",
        program.display(),
        S3::port(&cluster) - 1
    );
    let file = backups::private_file(&cluster, "common.yml", &common, 0o600)?.display().to_string();
    let text = refusal(&cluster, &["backup", "enable", "/proc/backups", "--file", &file, "--yes"])?;
    ensure!(text.contains("/proc"), "{text}");
    let directory = backups::directory(&cluster).display().to_string();
    cluster.howdah(&["backup", "enable", &directory, "--file", &file, "--yes"])?;
    ensure!(backups::list(&cluster)?["backups"].as_array().is_some_and(|all| all.len() == 1));
    let unmounted = format!("{directory}/archive.unmounted");
    let backups_dir = format!("{directory}/backup");
    std::fs::rename(&backups_dir, &unmounted)?;
    let text = refusal(&cluster, &["backup", "enable", &directory, "--file", &file, "--yes"])?;
    ensure!(text.contains("no longer has the archive"), "{text}");
    std::fs::remove_dir_all(&backups_dir)?;
    std::fs::rename(&unmounted, &backups_dir)?;

    let s3 = S3::start(&cluster).await?;
    let lines = S3::lines(&cluster)?
        .join("\n  ")
        .replace(&format!("{}/", cluster.test_env.dir.display()), "");
    let file = backups::private_file(&cluster, "s3.yml", &format!("backup:\n  {lines}\n"), 0o600)?
        .display()
        .to_string();
    backups::private_file(&cluster, "s3.secret", "wrong", 0o600)?;
    ensure!(
        refusal(&cluster, &["backup", "enable", "--file", &file, "--yes"])?
            .contains("cannot use s3://pg/backups")
    );
    backups::private_file(&cluster, "s3.secret", SECRET, 0o600)?;
    cluster.howdah(&["backup", "enable", "--file", &file, "--yes"])?;
    std::fs::remove_file(cluster.test_env.dir.join("s3.secret"))?;
    ensure!(
        crate::backups::files(&s3.bucket, "*howdah-trial*")?.is_empty(),
        "the trial remains in the store"
    );
    // The encryption of the first command still applies.
    cluster.howdah(&["backup", "key"])?;
    ensure!(
        run_in(&cluster, "postgres", started).await? == first_start,
        "PostgreSQL has restarted"
    );

    cluster.members[0].kill_processes();
    cluster.start(0)?;
    cluster.settle().await?;
    run_in(&cluster, "postgres", "CREATE TABLE orders AS SELECT 7 id").await?;
    run_in(&cluster, "postgres", "DROP TABLE orders").await?;
    cluster.howdah(&["restore", "--database", "postgres", "--table", "orders"])?;
    ensure!(run_in(&cluster, "postgres", "TABLE orders").await? == "7");
    let seen = cluster.howdah(&["audit"])? + &cluster.members[0].whole_log();
    ensure!(!seen.contains(SECRET), "{seen}");
    cluster.check_logs()
}
