//! Backups, the WAL archive and restores.

// tier: deploy
// needs: pgbackrest

mod applications;
mod archive;
mod history;
mod locked;
mod objects;
mod promise;
mod proofs;
mod quiet;
mod random;
mod restore;
mod schedules;
mod state_at_target;
mod stores;
mod tasks;
mod two_stores;
mod worst_day;

use std::path::{Path, PathBuf};

use anyhow::Result;
use howdah_tests::backups::{self, backed_up};
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options};

use crate::ordinary::superuser_gets;

/// Small segments make the tests faster.
fn options(members: u16) -> Options {
    let extra = "  initdb: [data-checksums, { wal-segsize: 1 }]\n".to_owned();
    Options {
        members,
        extra,
        ..Options::synchronous(if members > 1 { "quorum" } else { "off" }, false)
    }
}

/// Starts a cluster with these lines in `backup`, and waits for its first backup.
async fn cluster_with(test: &str, members: u16, lines: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::new(test, options(members))?;
    start(&mut cluster, lines).await?;
    Ok(cluster)
}

async fn start(cluster: &mut Cluster, lines: &[&str]) -> Result<()> {
    backups::configure(cluster, lines)?;
    cluster.start_all().await?;
    // The end of a backup is known to a second.
    let since = backed_up(cluster).await?["recoverable_since"].to_string().replace('"', "'");
    sql(cluster, &format!("SELECT pg_sleep_until({since})")).await.map(drop)
}

async fn sql(cluster: &Cluster, sql: &str) -> Result<String> {
    cluster.members[cluster.leader().await?].psql(sql)
}

/// Commits a row, and returns a time after it.
async fn insert(cluster: &Cluster, id: u32) -> Result<String> {
    sql(cluster, &format!("INSERT INTO t VALUES ({id})")).await?;
    sql(cluster, "SELECT clock_timestamp()").await
}

/// Commits each row in a segment of its own.
async fn insert_in_segments(cluster: &Cluster, ids: std::ops::RangeInclusive<u32>) -> Result<()> {
    for id in ids {
        insert(cluster, id).await?;
        sql(cluster, "SELECT pg_switch_wal()").await?;
    }
    Ok(())
}

const ROWS: &str = "SELECT string_agg(id::text, ' ' ORDER BY id) FROM t";

/// Restores the cluster, and checks the rows on all members.
async fn restore(cluster: &Cluster, target: &[&str], rows: &str) -> Result<()> {
    cluster.howdah(&[&["restore", "--yes"], target].concat())?;
    cluster.settle().await?;
    for member in &cluster.members {
        superuser_gets(member, ROWS, rows).await?;
    }
    Ok(())
}

/// Restores to a private server, and returns the result of a query there.
fn query_private_server(cluster: &Cluster, target: &[&str], query: &str) -> Result<String> {
    let (env, file) = (&cluster.test_env, cluster.members[0].dir.join("howdah.yml"));
    let dir = env.dir.join("a b");
    let mut command = cluster.howdah_command(&[&["restore"], target].concat());
    printed(command.arg("--to-dir").arg(&dir).arg("-c").arg(file))?;
    let result = printed(&mut env.psql_command(&dir, 5432, query));
    printed(env.postgres_command("pg_ctl").args(["stop", "-D"]).arg(dir.join("data")))?;
    std::fs::remove_dir_all(dir)?;
    result
}

/// Creates an empty directory for a tablespace.
fn location(cluster: &Cluster, name: &str) -> Result<PathBuf> {
    let (dir, (uid, gid)) = (cluster.test_env.dir.join(name), cluster.test_env.user.unzip());
    std::fs::create_dir_all(&dir)?;
    std::os::unix::fs::chown(&dir, uid, gid)?;
    Ok(dir)
}

/// The files below `dir` whose path matches the pattern, in order.
fn files(dir: &Path, pattern: &str) -> Result<Vec<PathBuf>> {
    let found = printed(
        std::process::Command::new("find").arg(dir).args(["-type", "f", "-path", pattern]),
    )?;
    let mut files: Vec<PathBuf> = found.lines().map(PathBuf::from).collect();
    files.sort();
    Ok(files)
}

/// The pattern for archived segments.
const SEGMENTS: &str = "*/archive/*/0000????????????????????-*[!p]";
