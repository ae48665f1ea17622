//! Measures the latency that Howdah adds to commits in quorum mode: `make long RUN=commit-latency`.
//!
//! Starts the demo with three members. A client writes alternately with and without Howdah. To
//! measure without Howdah, the benchmark switches maintenance mode on, so that the guards have no
//! deadline, and suspends all agents and guards. Servers, settings, disks and
//! `synchronous_standby_names` are the same in both cases. Prints the ratio of the median latencies
//! with its 95 % bootstrap interval. The exit code is 1 if the upper end of the interval reaches
//! the limit.
//!
//! `COMMIT_RUNS` (60) sets the number of runs, `COMMIT_SECONDS` (2) the duration of each of their
//! two measurements.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use howdah_benches::demo::Demo;
use howdah_benches::limit::at_most;
use howdah_benches::{is_started_by_cargo_bench, newest_bin, number_from_env};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Limit for the ratio of the latencies with and without Howdah.
const MAX_RATIO: f64 = 1.05;
const RESAMPLES: usize = 10_000;
const RECOVERY_LIMIT: Duration = Duration::from_secs(60);

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let runs = number_from_env("COMMIT_RUNS", 60)?;
    let seconds = number_from_env("COMMIT_SECONDS", 2)?;
    let dir = tempfile::Builder::new().prefix("commit-").tempdir_in("/var/tmp")?;
    let demo = Demo::start(&["--synchronous-mode", "quorum"])?;
    let client = Client::new(&demo, dir.path())?;
    client.prepare()?;
    let (mut with, mut without) = (Vec::new(), Vec::new());
    for run in 1..=runs {
        // The order alternates, so that neither case has an advantage.
        for with_howdah in if run % 2 == 0 { [false, true] } else { [true, false] } {
            if with_howdah {
                let median = client.median(seconds)?;
                println!("run {run}, with Howdah: median {median} us");
                with.push(median);
            } else {
                let median = median_without_howdah(&demo, &client, seconds)?;
                println!("run {run}, without Howdah: median {median} us");
                without.push(median);
            }
        }
    }
    let ratio = median_of(&with) / median_of(&without);
    let (low, high) = interval(&with, &without);
    println!(
        "commit in quorum mode: {:.0} us with Howdah, {:.0} us without; ratio {ratio:.3}, 95 % interval \
         {low:.3} to {high:.3}, limit {MAX_RATIO}",
        median_of(&with),
        median_of(&without)
    );
    let met = at_most("upper end of that interval", high, MAX_RATIO);
    Ok(if met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The median latency while all agents and guards are suspended.
fn median_without_howdah(demo: &Demo, client: &Client, seconds: u64) -> Result<u64> {
    demo.command(&["pause"])?;
    let members = demo.members()?;
    let pids: Vec<i32> = members.iter().flat_map(|member| [member.agent, member.guard]).collect();
    for pid in &pids {
        kill(Pid::from_raw(*pid), Signal::SIGSTOP)?;
    }
    let median = client.median(seconds);
    for pid in pids.iter().rev() {
        kill(Pid::from_raw(*pid), Signal::SIGCONT)?;
    }
    let began = Instant::now();
    // The command fails until the Raft group has elected a leader.
    while let Err(why) = demo.command(&["resume"]) {
        ensure!(began.elapsed() < RECOVERY_LIMIT, "cannot end maintenance mode: {why:#}");
        std::thread::sleep(Duration::from_millis(200));
    }
    while !is_healthy(demo)? {
        ensure!(began.elapsed() < RECOVERY_LIMIT, "the cluster does not recover");
        std::thread::sleep(Duration::from_millis(200));
    }
    median
}

/// Whether maintenance mode is off, and both standbys are synchronous.
fn is_healthy(demo: &Demo) -> Result<bool> {
    let status = demo.command(&["list"])?;
    let members = status["members"].as_array().context("howdah list printed no members")?;
    let synchronous = members.iter().filter(|member| member["role"] == "Quorum Standby").count();
    Ok(status["pause"] != true && synchronous == 2)
}

/// Runs pgbench and psql as user `demo`.
struct Client {
    pgbench: PathBuf,
    psql: PathBuf,
    dir: PathBuf,
    passfile: String,
    port: String,
}

impl Client {
    fn new(demo: &Demo, dir: &Path) -> Result<Self> {
        let status = demo.command(&["list"])?;
        let leader = status["leader"].as_str().context("the cluster has no leader")?;
        let members = status["members"].as_array().context("howdah list printed no members")?;
        let member = members.iter().find(|member| member["name"] == leader);
        let member = member.context("the leader is not in the list of members")?;
        let host = member["host"].as_str().context("the leader has no address")?;
        let port = host.rsplit_once(':').context("the leader's address has no port")?.1.to_owned();
        let dsn = demo.access["dsn"].as_str().context("the demo printed no connection string")?;
        let passfile = dsn.split("passfile=").nth(1);
        let passfile = passfile.context("the connection string has no password file")?.to_owned();
        let bin = newest_bin()?;
        Ok(Self {
            pgbench: bin.join("pgbench"),
            psql: bin.join("psql"),
            dir: dir.to_owned(),
            passfile,
            port,
        })
    }

    fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.args(["-h", "127.0.0.1", "-p", &self.port, "-U", "demo"]);
        command.env("PGPASSFILE", &self.passfile).current_dir(&self.dir).stdin(Stdio::null());
        command
    }

    fn prepare(&self) -> Result<()> {
        let sql = "CREATE TABLE commits (id bigserial PRIMARY KEY, at timestamptz DEFAULT now())";
        let output =
            self.command(&self.psql).args(["-X", "-q", "-d", "demo", "-c", sql]).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        std::fs::write(self.dir.join("commit.sql"), "INSERT INTO commits DEFAULT VALUES;\n")?;
        Ok(())
    }

    /// Median latency of a commit, in microseconds.
    fn median(&self, seconds: u64) -> Result<u64> {
        for old in pgbench_logs(&self.dir)? {
            std::fs::remove_file(old)?;
        }
        let time = seconds.to_string();
        let output = self
            .command(&self.pgbench)
            .args(["-n", "-c", "1", "-M", "prepared", "-T", &time])
            .args(["-f", "commit.sql", "-l", "demo"])
            .output()
            .context("run pgbench")?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let mut latencies = Vec::new();
        for log in pgbench_logs(&self.dir)? {
            for line in std::fs::read_to_string(log)?.lines() {
                // The columns are client, transaction, latency in microseconds, and others.
                latencies.extend(line.split(' ').nth(2).and_then(|us| us.parse::<u64>().ok()));
            }
        }
        ensure!(latencies.len() > 100, "pgbench made only {} commits", latencies.len());
        latencies.sort_unstable();
        Ok(latencies[latencies.len() / 2])
    }
}

fn pgbench_logs(dir: &Path) -> Result<Vec<PathBuf>> {
    let names = std::fs::read_dir(dir)?.flatten().map(|entry| entry.path());
    Ok(names.filter(|path| path.to_string_lossy().contains("pgbench_log")).collect())
}

fn median_of(values: &[u64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_unstable();
    let middle = sorted.len() / 2;
    match sorted.len() % 2 {
        1 => sorted[middle] as f64,
        _ => (sorted[middle - 1] + sorted[middle]) as f64 / 2.0,
    }
}

/// The 95 % bootstrap interval of the ratio of the medians.
fn interval(with: &[u64], without: &[u64]) -> (f64, f64) {
    // The same figures always give the same interval, because the generator has a fixed seed.
    let mut random = 0x9E37_79B9_7F4A_7C15_u64;
    let mut resample = |values: &[u64]| -> Vec<u64> {
        values
            .iter()
            .map(|_| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                values[usize::try_from(random >> 33).unwrap_or(0) % values.len()]
            })
            .collect()
    };
    let mut ratios: Vec<f64> = (0..RESAMPLES)
        .map(|_| median_of(&resample(with)) / median_of(&resample(without)))
        .collect();
    ratios.sort_by(f64::total_cmp);
    (ratios[RESAMPLES * 25 / 1000], ratios[RESAMPLES * 975 / 1000])
}
