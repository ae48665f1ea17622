//! Measures backup and restore beside `pg_basebackup`, the rate of archiving, and what the archive costs a switchover.
//!
//! `SCALE` (135, about 2 GB) is that of pgbench, and `RUNS` (10) the number of switchovers of each kind. The exit code is 1
//! if a hanging archive delays a switchover by more than 0.5 s.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_benches::number_from_env;
use howdah_tests::backups::{self, Hold, backed_up};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::cluster::printed;
use howdah_tests::writer::longest_gap;
use howdah_tests::{Cluster, Options, Writer, wait_for};

const LIMIT: Duration = Duration::from_secs(600);
const MAX_DELAY: Duration = Duration::from_millis(500);

fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<T> {
    printed(&mut std::process::Command::new("sync"))?;
    let began = Instant::now();
    let result = work()?;
    println!("{what:<44}{:>7.1} s", began.elapsed().as_secs_f64());
    Ok(result)
}

async fn start(members: u16, archives: bool) -> Result<Cluster> {
    let extra = "    - local replication all peer\n".to_owned();
    let mut cluster =
        Cluster::new("bench-backup", Options { members, extra, ..Options::default() })?;
    if archives {
        backups::configure(&mut cluster, &[])?;
    }
    cluster.start_all().await?;
    if archives {
        backed_up(&cluster).await?;
    }
    Ok(cluster)
}

fn waiting_segments(cluster: &Cluster) -> Result<u64> {
    Ok(backups::list(cluster)?["waiting_segments"].as_u64().unwrap_or(0))
}

async fn data(scale: u64) -> Result<()> {
    let cluster = start(1, true).await?;
    let (member, env) = (&cluster.members[0], &cluster.test_env);
    let client = |program: &str| {
        let mut command = env.postgres_command(program);
        command.arg("-h").arg(member.data.with_extension("sock")).args([
            "-U",
            "postgres",
            "-p",
            &member.pg_port.to_string(),
        ]);
        command
    };
    let hold = Hold::new(&cluster, "archive-push")?;
    printed(client("pgbench").args(["-i", "-q", "-s", &scale.to_string(), "postgres"]))?;
    member.psql("CHECKPOINT")?;
    let (segments, began) = (waiting_segments(&cluster)?, Instant::now());
    drop(hold);
    wait_for("the archive", LIMIT, || async {
        tokio::time::sleep(Duration::from_millis(500)).await;
        ensure!(waiting_segments(&cluster)? == 0);
        Ok(())
    })
    .await?;
    println!(
        "archiving: {:.1} segments/s ({segments} segments)",
        segments as f64 / began.elapsed().as_secs_f64()
    );
    println!("data: {}", member.psql("SELECT pg_size_pretty(pg_database_size('postgres'))")?);

    let (plain, copy) = (env.dir.join("plain"), env.dir.join("copy"));
    timed("pg_basebackup", || {
        printed(client("pg_basebackup").args(["-c", "fast", "-D"]).arg(&plain))
    })?;
    timed("copy of its files, as for a restore", || {
        printed(
            std::process::Command::new("sh")
                .args(["-c", "cp -a \"$0\" \"$1\" && sync"])
                .args([&plain, &copy]),
        )
    })?;
    [plain, copy].iter().try_for_each(std::fs::remove_dir_all)?;
    println!(
        "  {}",
        timed("howdah backup run --full", || cluster.howdah(&["backup", "run", "--full"]))?
            .lines()
            .last()
            .unwrap_or_default()
    );
    timed("howdah restore --latest, until it is writable", || {
        cluster.howdah(&["restore", "--yes", "--latest"])
    })?;
    cluster.check_logs()
}

/// Returns the median.
async fn switchovers(what: &str, cluster: &Cluster, runs: u64) -> Result<Duration> {
    let mut gaps = Vec::new();
    for _ in 0..runs.max(1) {
        let (leader, writer) = (cluster.settle_quietly(LIMIT).await?, Writer::eager(cluster, None));
        wait_for_acks(&writer, 500).await?;
        let began = Instant::now();
        cluster.switchover(&cluster.members[(leader + 1) % 3].name).await?;
        wait_for_ack_after(&writer, Instant::now()).await?;
        let ended = Instant::now();
        gaps.push(longest_gap(&writer.finish().await, began, ended));
    }
    gaps.sort_unstable();
    let (median, worst) = (gaps[gaps.len() / 2], gaps[gaps.len() - 1]);
    println!(
        "switchover, {what:<18} median {:>5} ms, worst {:>5} ms",
        median.as_millis(),
        worst.as_millis()
    );
    cluster.check_logs().map(|()| median)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    data(number_from_env("SCALE", 135)?).await?;
    let runs = number_from_env("RUNS", 10)?;
    let without = switchovers("no archive", &start(3, false).await?, runs).await?;
    let cluster = start(3, true).await?;
    switchovers("archive works", &cluster, runs).await?;
    let _hold = Hold::new(&cluster, "archive-push")?;
    let hanging = switchovers("archive hangs", &cluster, runs).await?;
    Ok(if hanging <= without + MAX_DELAY { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
