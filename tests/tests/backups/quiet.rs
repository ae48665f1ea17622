//! A warning must mean something, so a healthy cluster logs none.

use anyhow::{Result, ensure};
use howdah_tests::clients::pgbench::Pgbench;
use howdah_tests::seeded_rng::number;
use tokio::time::{Duration, Instant};

use super::{cluster_with, sql};

/// Runs for `MINUTES`, and at least until each kind of work was done once.
#[tokio::test]
async fn a_busy_cluster_with_backups_logs_no_warning() -> Result<()> {
    let cluster = cluster_with("quiet", 3, &[]).await?;
    let load =
        Pgbench::start(&cluster, cluster.members[0].write_port, &["-c", "2", "-R", "50"]).await?;
    let end = Instant::now() + Duration::from_secs(60 * number("MINUTES").unwrap_or(0));
    loop {
        for command in [&["backup", "run", "--full"][..], &["backup", "run"], &["backup", "verify"]]
        {
            cluster.howdah(command)?;
        }
        sql(&cluster, "CREATE DATABASE scratch").await?;
        sql(&cluster, "DROP DATABASE scratch").await?;
        if Instant::now() >= end {
            break;
        }
    }
    load.finish().await?;
    for member in &cluster.members {
        let log = member.whole_log();
        let warnings: Vec<&str> = log
            .lines()
            .filter(|line| line.contains(" WARN ") || line.contains(" ERROR "))
            .collect();
        ensure!(warnings.is_empty(), "{}:\n{}", member.name, warnings.join("\n"));
    }
    cluster.check_logs()
}
