//! Measures the resource usage of an idle cluster: `make long RUN=idle`.
//!
//! Starts the demo with three members, and measures the memory (PSS), the CPU time and the log
//! lines of agent and guard, and for comparison the memory and the CPU time of PostgreSQL. If `etcd`
//! and `patroni` are installed, three nodes of them are measured in the same way, but without log
//! lines, and with the default timings of their packages. The exit code is 1 if Howdah exceeds a
//! limit.
//!
//! `IDLE_SECONDS` (600) sets the duration of each measurement.

mod howdah;
mod patroni;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use howdah_benches::{is_started_by_cargo_bench, number_from_env, usage};

/// After this time, the first base backups and checkpoints of a new cluster are complete.
const SETTLE: Duration = Duration::from_secs(20);

/// Limits for agent and guard of one member: memory, share of one core, and log lines.
const MAX_PSS_MIB: f64 = 50.0;
const MAX_CPU_PERCENT: f64 = 1.0;
const MAX_LINES_PER_MINUTE: f64 = 1.0;

/// The results of one member.
struct Node {
    name: String,
    role: String,
    /// The resource usage of agent and guard, or of etcd and Patroni.
    parts: Vec<(&'static str, usage::Usage)>,
    postgres: usage::Usage,
    log_lines_per_minute: Option<f64>,
}

impl Node {
    fn pss_mib(&self) -> f64 {
        self.parts.iter().map(|(_, usage)| usage.pss_mib).sum()
    }

    fn cpu_percent(&self) -> f64 {
        self.parts.iter().map(|(_, usage)| usage.cpu_percent).sum()
    }

    fn wakeups_per_second(&self) -> f64 {
        self.parts.iter().map(|(_, usage)| usage.wakeups_per_second).sum()
    }

    fn print(&self) {
        let lines = self.log_lines_per_minute.map_or("-".to_owned(), |n| format!("{n:.2}"));
        println!(
            "  {:<4} {:<8} {:>8.1} {:>8.2} {:>12} {:>14.1} {:>12.2}",
            self.name,
            self.role,
            self.pss_mib(),
            self.cpu_percent(),
            lines,
            self.postgres.pss_mib,
            self.postgres.cpu_percent
        );
        for (part, usage) in &self.parts {
            let (pss, cpu, wakeups) = (usage.pss_mib, usage.cpu_percent, usage.wakeups_per_second);
            let each = if wakeups > 0.0 { cpu * 10_000.0 / wakeups } else { 0.0 };
            println!(
                "       {part:<8} {pss:>8.1} {cpu:>8.2}   {wakeups:.0} wakeups per second, {each:.0} us each"
            );
        }
    }

    fn meets_limits(&self) -> bool {
        self.pss_mib() <= MAX_PSS_MIB
            && self.cpu_percent() <= MAX_CPU_PERCENT
            && self.log_lines_per_minute.is_none_or(|lines| lines <= MAX_LINES_PER_MINUTE)
    }
}

fn print(title: &str, nodes: &[Node]) {
    println!("{title}");
    println!(
        "  {:<13} {:>8} {:>8} {:>12} {:>14} {:>12}",
        "node", "MiB", "CPU %", "lines/min", "PostgreSQL MiB", "CPU %"
    );
    for node in nodes {
        node.print();
    }
}

fn mean(nodes: &[Node], value: impl Fn(&Node) -> f64) -> f64 {
    nodes.iter().map(value).sum::<f64>() / nodes.len().max(1) as f64
}

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let seconds = number_from_env("IDLE_SECONDS", 600)?;
    let time = Duration::from_secs(seconds);
    let ours = howdah::measure(time)?;
    print(&format!("Howdah, idle for {seconds} s, per member:"), &ours);
    match patroni::measure(time)? {
        Some(patroni) => {
            print("etcd and Patroni, per node:", &patroni);
            println!(
                "Howdah uses {:.2} times the memory and {:.2} times the CPU time of etcd and Patroni",
                mean(&ours, Node::pss_mib) / mean(&patroni, Node::pss_mib),
                mean(&ours, Node::cpu_percent) / mean(&patroni, Node::cpu_percent)
            );
        }
        None => println!("SKIPPED: the comparison, because etcd or Patroni is not installed"),
    }
    println!(
        "limits per member: {MAX_PSS_MIB} MiB, {MAX_CPU_PERCENT} % of a core, \
         {MAX_LINES_PER_MINUTE} log line per minute"
    );
    let (cpu, wakeups) = (mean(&ours, Node::cpu_percent), mean(&ours, Node::wakeups_per_second));
    println!(
        "{wakeups:.0} wakeups per second use {cpu:.2} % of a core; the limit corresponds to {:.0} wakeups, \
         and half the CPU time to {:.0}",
        wakeups * MAX_CPU_PERCENT / cpu,
        wakeups / 2.0
    );
    let met = ours.iter().all(Node::meets_limits);
    println!("{}", if met { "limits met" } else { "LIMIT EXCEEDED" });
    Ok(if met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
