//! Measures archiving and restores beside pgBackRest by hand, a backup beside `pg_basebackup`, a very long archive, and
//! what the archive costs a switchover.
//!
//! `SCALE` (135, about 2 GB) is that of pgbench, `SEGMENTS` (5000000) the length of the long archive, `RUNS` (10) the
//! number of switchovers of each kind, and `PUSHES` (30) that of the segments with one store and with two; 0 omits a part.
//! The exit code is 1 if a limit is missed.

mod by_hand;
mod long_archive;
mod second_store;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use howdah_benches::limit::{at_least, at_most};
use howdah_benches::number_from_env;
use howdah_rpc::control::BackupsRequest;
use howdah_tests::backups::{self, Hold, backed_up};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::cluster::printed;
use howdah_tests::{Cluster, Options, Writer};

const LIMIT: Duration = Duration::from_secs(600);
const MAX_DELAY: Duration = Duration::from_millis(500);

/// Of the rate of archiving, and of the time of a restore, compared with pgBackRest by hand.
const MIN_RATE: f64 = 0.8;
const MAX_TIME: f64 = 1.25;

/// Returns the seconds.
fn timed<T>(what: &str, work: impl FnOnce() -> Result<T>) -> Result<f64> {
    printed(&mut std::process::Command::new("sync"))?;
    let began = Instant::now();
    work()?;
    let seconds = began.elapsed().as_secs_f64();
    println!("{what:<50}{seconds:>7.1} s");
    Ok(seconds)
}

async fn start(members: u16, archives: bool) -> Result<Cluster> {
    let extra = "    - local replication all peer\n".to_owned();
    let mut cluster =
        Cluster::new("bench-backup", Options { members, extra, ..Options::asynchronous() })?;
    if archives {
        backups::configure(&mut cluster, &[])?;
    }
    cluster.start_all().await?;
    if archives {
        backed_up(&cluster).await?;
    }
    Ok(cluster)
}

async fn waiting_segments(cluster: &Cluster) -> Result<u64> {
    let answer = cluster.client(0)?.backups(BackupsRequest { tasks_only: true }).await?;
    Ok(answer.into_inner().waiting_segments)
}

/// Returns whether the limit holds.
async fn archive(cluster: &Cluster, hold: Hold) -> Result<bool> {
    let segments = waiting_segments(cluster).await?;
    let backlog = by_hand::Backlog::copy(cluster, segments)?;
    let by_hand = timed(&format!("pgBackRest archives {segments} segments"), || backlog.push())?;
    backlog.remove()?;
    printed(&mut std::process::Command::new("sync"))?;
    let began = Instant::now();
    drop(hold);
    while waiting_segments(cluster).await? > 0 {
        ensure!(began.elapsed() < LIMIT, "the archive does not catch up");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("{:<50}{seconds:>7.1} s", "Howdah archives them");
    Ok(at_least("rate of archiving, relative to that by hand", by_hand / seconds, MIN_RATE))
}

/// Restores the newest backup and all WAL after it. Returns whether the limit holds.
async fn restore(cluster: &Cluster, what: &str) -> Result<bool> {
    let plan = cluster.howdah(&["restore", "--latest", "--dry-run"])?;
    plan.lines().filter(|it| it.starts_with(['D', 'O'])).for_each(|line| println!("  {line}"));
    let by_hand = timed(&format!("pgBackRest restores {what}"), || by_hand::restore(cluster))?;
    by_hand::remove_restored(cluster)?;
    let seconds = timed("howdah restore, until the cluster is writable", || {
        cluster.howdah(&["restore", "--yes", "--latest"])
    })?;
    backed_up(cluster).await?;
    cluster.howdah(&["restore", "--discard", "--yes"])?;
    Ok(at_most(
        &format!("time to restore {what}, relative to that by hand"),
        seconds / by_hand,
        MAX_TIME,
    ))
}

async fn data(scale: u64) -> Result<bool> {
    let cluster = start(1, true).await?;
    let (member, env) = (&cluster.members[0], &cluster.test_env);
    let client = |program: &str| {
        let mut command = env.postgres_command(program);
        command.arg("-h").arg(member.data.with_extension("sock"));
        command.args(["-U", "postgres", "-p", &member.pg_port.to_string()]);
        command
    };
    let hold = Hold::new(&cluster, "archive-push")?;
    printed(client("pgbench").args(["-i", "-q", "-s", &scale.to_string(), "postgres"]))?;
    member.psql("CHECKPOINT")?;
    println!("data: {}", member.psql("SELECT pg_size_pretty(pg_database_size('postgres'))")?);
    let mut holds = archive(&cluster, hold).await?;
    holds &= restore(&cluster, "the data from WAL").await?;

    let plain = env.dir.join("plain");
    timed("pg_basebackup", || {
        printed(client("pg_basebackup").args(["-c", "fast", "-D"]).arg(&plain))
    })?;
    std::fs::remove_dir_all(plain)?;
    timed("howdah backup run --full", || cluster.howdah(&["backup", "run", "--full"]))?;
    holds &= restore(&cluster, "the data from a backup").await?;
    cluster.check_logs().map(|()| holds)
}

/// Returns the median.
async fn switchovers(what: &str, cluster: &Cluster, runs: u64) -> Result<Duration> {
    let mut gaps = Vec::new();
    for _ in 0..runs.max(1) {
        let (leader, writer) = (cluster.settle_quietly().await?, Writer::eager(cluster, None));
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

/// Returns whether a hanging archive delays a switchover by no more than [`MAX_DELAY`].
async fn hanging_archive(runs: u64) -> Result<bool> {
    let without = switchovers("no archive", &start(3, false).await?, runs).await?;
    let cluster = start(3, true).await?;
    switchovers("archive works", &cluster, runs).await?;
    let _hold = Hold::new(&cluster, "archive-push")?;
    let delay = switchovers("archive hangs", &cluster, runs).await?.saturating_sub(without);
    Ok(at_most("seconds that a hanging archive adds", delay.as_secs_f64(), MAX_DELAY.as_secs_f64()))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let (scale, runs) = (number_from_env("SCALE", 135)?, number_from_env("RUNS", 10)?);
    let segments = number_from_env("SEGMENTS", 5_000_000)?;
    let pushes = number_from_env("PUSHES", 30)?;
    let holds = [
        scale == 0 || Box::pin(data(scale)).await?,
        segments == 0 || long_archive::run(&start(1, true).await?, segments)?,
        runs == 0 || hanging_archive(runs).await?,
        pushes == 0 || second_store::run(pushes).await?,
    ];
    Ok(if holds.contains(&false) { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
