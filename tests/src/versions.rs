//! Clusters that have several major versions of PostgreSQL.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::clients::proxy_clients::{
    check_rows, longest_gaps, read_write_config, unjustified_errors,
};
use crate::{Cluster, Options, ProxyClients};

/// The programs that `tools/needs pg-MAJOR` installs.
pub fn programs(major: u32) -> Result<PathBuf> {
    let named = std::env::var_os(format!("HOWDAH_TEST_PG{major}_BIN")).map(PathBuf::from);
    let usual = [
        format!("/var/tmp/howdah-postgresql/{major}/bin"),
        format!("/usr/lib/postgresql/{major}/bin"),
    ];
    let found =
        named.into_iter().chain(usual.map(PathBuf::from)).find(|dir| dir.join("postgres").exists());
    found.with_context(|| {
        format!("PostgreSQL {major} is not installed; run `tools/needs pg-{major}`")
    })
}

/// A cluster whose members have only this version so far.
pub fn cluster(test: &str, major: u32, options: Options) -> Result<Cluster> {
    let mut cluster = Cluster::new(test, options)?;
    restrict_to(&mut cluster, major)?;
    Ok(cluster)
}

/// The members, which have not started yet, have only this version until [`install`] adds another.
pub fn restrict_to(cluster: &mut Cluster, major: u32) -> Result<()> {
    let pattern = format!("{}/pg/{{major}}", cluster.test_env.dir.display());
    cluster.options.env.insert("HOWDAH_POSTGRESQL_BIN_DIR".to_owned(), pattern);
    install(cluster, major).map(drop)
}

/// Installs a version on all members, or repairs it. Returns its directory, in which a test may replace a program.
pub fn install(cluster: &Cluster, major: u32) -> Result<PathBuf> {
    let dir = cluster.test_env.dir.join(format!("pg/{major}"));
    fs::create_dir_all(&dir)?;
    for entry in fs::read_dir(programs(major)?)? {
        let (entry, fresh) = (entry?, dir.join("fresh"));
        symlink(entry.path(), &fresh)?;
        fs::rename(fresh, dir.join(entry.file_name()))?;
    }
    Ok(dir)
}

/// Each has a primary key and a TOAST table.
pub fn tables(count: u64) -> String {
    format!(
        "DO $$ BEGIN FOR i IN 1..{count} LOOP
            EXECUTE format('CREATE TABLE table_%s (id int PRIMARY KEY, body text); INSERT INTO table_%1$s VALUES (1)', i);
            COMMIT;
        END LOOP; END $$"
    )
}

pub struct Upgraded {
    /// What the command has printed.
    pub output: String,
    /// The longest time without a commit.
    pub pause: Duration,
    /// From the end of the command until all standbys stream.
    pub until_streaming: Duration,
}

/// Runs `howdah upgrade` while a client writes through each proxy. No row may be lost, no connection refused, and no member
/// copied.
pub async fn upgrade(cluster: &Cluster, to: u32, options: &[&str]) -> Result<Upgraded> {
    let (copies, members) = (cluster.copies(), Vec::from_iter(0..cluster.members.len()));
    let configs = members.iter().map(|index| read_write_config(cluster, *index));
    let clients = ProxyClients::with_configs(configs, Duration::from_millis(50));
    clients.wait_for_writes(5).await?;
    let began = Instant::now();
    let mut command =
        cluster.howdah_command(&[&["upgrade", "--yes", "--to", &to.to_string()], options].concat());
    let output =
        tokio::task::spawn_blocking(move || crate::cluster::printed(&mut command)).await??;
    let ended = Instant::now();
    cluster.settle().await?;
    let until_streaming = ended.elapsed();
    clients.wait_for_writes(5).await?;
    let attempts = clients.finish().await;
    check_rows(&read_write_config(cluster, 0), &attempts).await?;
    let pause = longest_gaps(&attempts, &[began]).pop().context("no write")?;
    let refused = unjustified_errors(&attempts, pause);
    ensure!(refused.is_empty(), "connections were refused: {refused:?}");
    ensure!(cluster.copies() == copies, "a member was copied: {output}");
    check_version(cluster, to)?;
    Ok(Upgraded { output, pause, until_streaming })
}

/// The major version that all members run.
pub fn version(cluster: &Cluster) -> Result<u32> {
    let of = |member: &crate::Member| {
        Ok(member.psql("SHOW server_version_num")?.parse::<u32>()? / 10_000)
    };
    let all = cluster.members.iter().map(of).collect::<Result<Vec<u32>>>()?;
    ensure!(all.iter().all(|major| *major == all[0]), "the members run {all:?}");
    Ok(all[0])
}

pub fn check_version(cluster: &Cluster, major: u32) -> Result<()> {
    let found = version(cluster)?;
    ensure!(found == major, "the cluster runs {found}, not {major}");
    Ok(())
}
