//! `howdah restore --database`, and `howdah backup enable`.

mod enable;
mod mistakes;
mod random;
mod schema;

use anyhow::{Result, bail};
use howdah_tests::Cluster;
use howdah_tests::cluster::printed;

/// Runs statements on the leader, as the superuser.
async fn run_in(cluster: &Cluster, database: &str, sql: &str) -> Result<String> {
    let leader = &cluster.members[cluster.leader().await?];
    let mut psql = cluster.test_env.postgres_command("psql");
    psql.args([
        "-XAtq",
        "-v",
        "ON_ERROR_STOP=1",
        "-U",
        "postgres",
        "-p",
        &leader.pg_port.to_string(),
        "-h",
    ]);
    printed(
        psql.arg(leader.socket_dir())
            .env("PGDATABASE", database)
            .env("PGCLIENTENCODING", "UTF8")
            .args(["-c", sql]),
    )
}

/// The message of a command that must fail.
fn refusal(cluster: &Cluster, args: &[&str]) -> Result<String> {
    let output = cluster.howdah_command(args).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() {
        bail!("{args:?} has succeeded: {text}");
    }
    Ok(text.split_whitespace().collect::<Vec<_>>().join(" "))
}

/// Fails if a private server, a draft of a database or a role remains.
async fn nothing_remains(cluster: &Cluster) -> Result<()> {
    let drafts = "SELECT datname FROM pg_database WHERE datname ~ '^howdah_restore' UNION SELECT rolname FROM pg_roles WHERE rolname ~ '^howdah_restore'";
    howdah_tests::wait_for("the removal of the private server", || async {
        for member in &cluster.members {
            let dir = member.data.with_added_extension("backup").join("objects");
            anyhow::ensure!(!dir.exists(), "{} exists", dir.display());
        }
        let left = run_in(cluster, "postgres", drafts).await?;
        anyhow::ensure!(left.is_empty(), "{left} exists");
        Ok(())
    })
    .await
}
