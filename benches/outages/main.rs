//! Compares the outages in the demo's tour with their limits. `make perf` starts this program; nothing else may run
//! on the machine.
//!
//! `RUNS` (10) is the number of tours with each profile and replication mode. The exit code is 1 if an outage
//! exceeds its limit. There are limits for the death of all processes of the leader, for a crash of the postmaster,
//! and for a switchover (median and maximum).

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result, ensure};
use howdah_benches::limit::at_most;
use howdah_benches::{binary, is_started_by_cargo_bench, number_from_env};
use serde_json::Value;

/// Longest permitted outages in milliseconds. The other steps have no limit.
fn limits(node_death: u64) -> [(&'static str, u64); 3] {
    [
        ("switchover", 1500),
        ("kill -9 of the postmaster", 1500),
        ("kill -9 of the whole node", node_death),
    ]
}

/// The profile, `synchronous_mode`, and the limit for the death of all processes of the leader.
const CLUSTERS: [(&str, &str, u64); 3] =
    [("default", "quorum", 2500), ("default", "off", 6000), ("fast", "off", 3000)];

/// With synchronous replication, the new leader also waits for a standby.
fn switchover_median_ms(mode: &str) -> u64 {
    if mode == "off" { 500 } else { 1000 }
}

fn tour(howdah: &Path, profile: &str, mode: &str) -> Result<Value> {
    let output = Command::new(howdah)
        .args(["demo", "--tour", "--synchronous-mode", mode, "--profile", profile, "-o", "json"])
        .output()
        .with_context(|| format!("run {}", howdah.display()))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{profile}: {stdout}{stderr}");
    serde_json::from_str(&stdout).context("cannot read the report of the tour")
}

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let runs = number_from_env("RUNS", 10)?;
    let howdah = binary()?;
    let mut passed = true;
    for (profile, mode, node_death) in CLUSTERS {
        let mut outages: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        let mut rejoin_times: Vec<u64> = Vec::new();
        for run in 1..=runs {
            let report = tour(&howdah, profile, mode)?;
            for step in report["steps"].as_array().context("the report has no steps")? {
                let name = step["step"].as_str().context("a step has no name")?.to_owned();
                outages
                    .entry(name)
                    .or_default()
                    .push(step["outage_ms"].as_u64().context("a step has no outage")?);
                rejoin_times
                    .push(step["old_primary_back_ms"].as_u64().context("a step has no time")?);
            }
            eprintln!("{profile}, {mode}: run {run} of {runs} completed");
        }
        println!("profile {profile}, synchronous_mode {mode}, outages in ms over {runs} runs:");
        for (step, times) in &mut outages {
            times.sort_unstable();
            let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
            println!("  {step:<28} median {median:>6}  worst {worst:>6}");
        }
        let times_of = |step: &str| {
            outages
                .get(step)
                .with_context(|| format!("the tour has no step `{step}`, whose outage has a limit"))
        };
        for (step, limit) in limits(node_death) {
            let worst = times_of(step)?.last().copied().unwrap_or_default();
            passed &= at_most(&format!("  {step}, worst"), worst as f64, limit as f64);
        }
        let times = times_of("switchover")?;
        let (median, limit) = (times[times.len() / 2], switchover_median_ms(mode));
        passed &= at_most("  switchover, median", median as f64, limit as f64);
        println!(
            "  the old primary rejoined within {} ms",
            rejoin_times.iter().max().unwrap_or(&0)
        );
    }
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
