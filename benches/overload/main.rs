//! Checks that causes which a standby would inherit lead to no failover: `make long RUN=overload`.
//!
//! Each cause lasts for `MINUTES` (20), in a new cluster with the settings of `howdah init`. `CAUSES` selects some of them. The
//! exit code is 1 if the leader changes, or if its PostgreSQL is restarted.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use howdah_benches::{is_started_by_cargo_bench, number_from_env};
use howdah_tests::cluster::printed;
use howdah_tests::gray::{Clients, TABLE};
use howdah_tests::process::KillOnDrop;
use howdah_tests::{Cluster, Disks, Member, Options, heavy};

const CAUSES: [&str; 4] = ["clients", "connections", "lock", "bulk"];
/// The clients that one CPU can serve before their commits take longer.
const CLIENTS_PER_CPU: usize = 10;
const SLOW_FSYNC: Duration = Duration::from_millis(50);
/// About 300 MB of WAL. The standby's connection ends in the middle, so that it must catch up.
const BULK_LOAD: &str = "CREATE TABLE bulk AS SELECT i, repeat('x', 500) FROM generate_series(1, 500000) i; \
    SELECT pg_terminate_backend(pid) FROM pg_stat_replication; CREATE INDEX ON bulk (i); DROP TABLE bulk";

fn pgbench(primary: &Member, arguments: &[&str]) -> Command {
    let mut command = primary.pgbench_command();
    command.args(["-n", "-T", "1000000"]).args(arguments);
    command
}

/// The programs that make up the cause. Each is started again when it ends.
fn programs(cause: &str, primary: &Member) -> Result<Vec<Command>> {
    let sleeps = |sql: &str| primary.psql_command(&format!("{sql}; SELECT pg_sleep(1000000)"));
    Ok(match cause {
        "clients" => {
            let count = std::thread::available_parallelism()?.get() * CLIENTS_PER_CPU * 10;
            vec![
                pgbench(primary, &["-c", &count.to_string()]),
                pgbench(primary, &["-c", "20", "-C"]),
            ]
        }
        // Superusers also take the reserved connections.
        "connections" => (0..45).map(|_| sleeps("SELECT")).collect(),
        "lock" => vec![sleeps("BEGIN; LOCK pg_class")],
        "bulk" => vec![primary.psql_command(BULK_LOAD)],
        other => bail!("there is no cause `{other}`; choose from {CAUSES:?}"),
    })
}

async fn check(cause: &str, length: Duration) -> Result<()> {
    let mut options = Options::of_new_cluster();
    match cause {
        "bulk" => (options.members, options.witness) = (2, true),
        "connections" => options.has_small_servers = true,
        _ => options = options.and(", postgresql: { parameters: { max_connections: 2000 } }"),
    }
    let mut cluster = Cluster::new("overload", options)?;
    let mut disks = if cause == "bulk" { Disks::prepare(&mut cluster)? } else { None };
    cluster.start_all().await?;
    let primary = &cluster.members[cluster.leader().await?];
    primary.psql(&format!(
        "GRANT ALL ON SCHEMA public TO tester; {TABLE}; ALTER ROLE tester RESET ALL"
    ))?;
    printed(primary.pgbench_command().args(["-i", "-s", "20", "-q"]))?;
    let mut _load = None;
    if cause == "bulk" {
        _load = Some(heavy::make_heavy(&cluster, disks.as_mut()).await?);
        disks.iter_mut().try_for_each(|disks| disks.set_usual_delay(SLOW_FSYNC))?;
    }
    let (epoch, postmaster) = (cluster.status().await?.epoch, primary.postmaster()?);
    let _clients = Clients::start(vec![(primary.host.clone(), primary.write_port)])?;
    let mut programs: Vec<(Command, Option<KillOnDrop>)> =
        programs(cause, primary)?.into_iter().map(|command| (command, None)).collect();
    let began = Instant::now();
    while began.elapsed() < length {
        for (command, running) in &mut programs {
            if running.as_mut().is_none_or(|child| !matches!(child.0.try_wait(), Ok(None))) {
                *running =
                    Some(KillOnDrop(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?));
            }
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
        let is_same = primary.postmaster().is_ok_and(|pid| pid == postmaster);
        ensure!(is_same, "{cause}: PostgreSQL has ended:\n{}", cluster.howdah(&["events"])?);
    }
    ensure!(cluster.status().await?.epoch == epoch, "{cause}: {}", cluster.howdah(&["explain"])?);
    let summary = cluster.howdah(&["list"])?;
    println!(
        "{cause}: no failover in {length:?}; {}",
        summary.rsplit("\n\n").next().unwrap_or_default()
    );
    cluster.check_logs()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    if !is_started_by_cargo_bench() {
        return Ok(());
    }
    let length = Duration::from_secs(number_from_env("MINUTES", 20)? * 60);
    for cause in std::env::var("CAUSES").unwrap_or(CAUSES.join(" ")).split_whitespace() {
        Box::pin(check(cause, length)).await?;
    }
    Ok(())
}
