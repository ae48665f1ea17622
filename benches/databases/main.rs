//! Measures what the check of the databases costs a member, and how long it needs at worst to find a fault.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_benches::is_started_by_cargo_bench;
use howdah_benches::limit::at_most;
use howdah_benches::usage;
use howdah_tests::test_env::wait_up_to;
use howdah_tests::{Cluster, Options};

const MAX_PERCENT: f64 = 1.0;
/// The number of databases, and the time in which a fault must be found.
const SIZES: [(u32, Duration); 2] =
    [(10, Duration::from_secs(60)), (1000, Duration::from_secs(600))];

/// Waits until a problem names a database, or until none does. That happens at the end of a round of the check.
async fn until_reported(cluster: &Cluster, is_reported: bool) -> Result<()> {
    let log = || cluster.members[0].whole_log();
    wait_up_to("the result of the check", Duration::from_secs(1200), || async {
        let log = log();
        let last = log.lines().rfind(|line| line.contains("database d2 cannot be used"));
        ensure!(last.is_some_and(|line| !line.contains("resolved")) == is_reported, "{last:?}");
        Ok(())
    })
    .await
}

/// The time from the end of a round until a fault that begins then is reported, and the share of a core, in percent, that the agent
/// and all sessions that have ended have used meanwhile.
async fn measure(cluster: &Cluster) -> Result<(Duration, f64)> {
    let member = &cluster.members[0];
    let oid = member.psql("SELECT oid FROM pg_database WHERE datname = 'd2'")?;
    let [file, away] =
        ["PG_VERSION", "away"].map(|name| member.data.join("base").join(&oid).join(name));
    std::fs::rename(&file, &away)?;
    cluster.howdah(&["restart", "--yes", &member.name])?;
    until_reported(cluster, true).await?;
    std::fs::rename(&away, &file)?;
    until_reported(cluster, false).await?;
    let pids = [member.agent()?, member.postmaster()?];
    let (began, before) = (Instant::now(), usage::cpu_seconds(&pids));
    std::fs::rename(&file, &away)?;
    until_reported(cluster, true).await?;
    let (time, used) = (began.elapsed(), usage::cpu_seconds(&pids) - before);
    std::fs::rename(&away, &file).context("repair the database")?;
    until_reported(cluster, false).await?;
    Ok((time, 100.0 * used / time.as_secs_f64()))
}

#[tokio::main]
async fn main() -> Result<()> {
    if !is_started_by_cargo_bench() {
        return Ok(());
    }
    let mut cluster =
        Cluster::new("bench-databases", Options { members: 1, ..Options::of_new_cluster() })?;
    // Its workers would count as sessions.
    cluster.members[0].parameters = "    autovacuum: off\n".to_owned();
    cluster.configure()?;
    cluster.start_all().await?;
    let (mut created, mut percents, mut is_met) = (1, Vec::new(), true);
    for (count, limit) in SIZES {
        for number in created + 1..=count {
            cluster.members[0].psql(&format!("CREATE DATABASE d{number}"))?;
        }
        created = count;
        let (time, percent) = measure(&cluster).await?;
        println!(
            "{count} databases: the agent and its short sessions use {percent:.2} % of a core"
        );
        is_met &=
            at_most("seconds until a fault is found", time.as_secs_f64(), limit.as_secs_f64());
        percents.push(percent);
    }
    is_met &= at_most(
        "percent of a core with the most databases",
        percents[1],
        MAX_PERCENT + percents[0],
    );
    cluster.passed();
    ensure!(is_met, "a limit is missed");
    Ok(())
}
