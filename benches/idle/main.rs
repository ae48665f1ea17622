//! Measures the resource usage of an idle cluster: `make idle`.
//!
//! Measures the memory (PSS), the CPU time, the disk writes and the log lines of agent and guard in a demo with three members
//! and quorum commit, and those of PostgreSQL. Three nodes of etcd and Patroni are then measured in the same way, with their
//! default timings. The CPU time includes PostgreSQL's, because it answers the probes. The exit code is 1 if Howdah exceeds
//! a limit.
//!
//! `IDLE_SECONDS` (600) sets the duration of each measurement.

mod howdah;
mod patroni;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Result;
use howdah_benches::limit::{Limit, at_most};
use howdah_benches::usage::Usage;
use howdah_benches::{is_started_by_cargo_bench, limit, number_from_env};

/// After this time, the first base backups and checkpoints of a new cluster are complete.
const SETTLE: Duration = Duration::from_secs(20);

type Figure = fn(&Node) -> f64;

// The recorded ratios to etcd and Patroni.
const MEMORY: f64 = 0.253;
/// The middle of its range, 0.62 to 0.94: etcd's CPU time depends on the machine more than Howdah's.
const CPU_TIME: f64 = 0.78;

/// Memory hardly varies between runs. The CPU time must stay below that of etcd and Patroni.
const LIMITS: [(&str, Figure, Limit); 2] = [
    ("memory", |node| node.sum(|it| it.pss_mib), limit!(MEMORY, 1.2)),
    (
        "CPU time",
        |node| node.sum(|it| it.cpu_percent) + node.postgres.cpu_percent,
        limit!(CPU_TIME, 1.25),
    ),
];
/// A renewal writes two pages a second on any machine, and a third would exceed this limit. The writes of etcd and Patroni
/// vary too much for a ratio.
const MAX_WRITTEN_KB_PER_SECOND: f64 = 12.0;
const MAX_LINES_PER_MINUTE: f64 = 1.0;

/// The results of one member.
struct Node {
    name: String,
    role: String,
    /// The resource usage of agent and guard, or of etcd and Patroni.
    parts: Vec<(&'static str, Usage)>,
    postgres: Usage,
    log_lines_per_minute: Option<f64>,
}

impl Node {
    /// The sum of the parts, without PostgreSQL.
    fn sum(&self, figure: fn(&Usage) -> f64) -> f64 {
        self.parts.iter().map(|(_, usage)| figure(usage)).sum()
    }
}

fn print(title: &str, nodes: &[Node]) {
    println!("{title:<44} {:>6} {:>6} {:>6} {:>10}", "MiB", "CPU %", "kB/s", "wakeups/s");
    for node in nodes {
        for (part, it) in node.parts.iter().chain([&("PostgreSQL", node.postgres)]) {
            println!(
                "  {:<4} {:<16} {part:<20} {:>6.1} {:>6.2} {:>6.1} {:>10.0}",
                node.name,
                node.role,
                it.pss_mib,
                it.cpu_percent,
                it.written_kb_per_second,
                it.wakeups_per_second
            );
        }
    }
}

fn mean(nodes: &[Node], figure: Figure) -> f64 {
    nodes.iter().map(figure).sum::<f64>() / nodes.len().max(1) as f64
}

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let seconds = number_from_env("IDLE_SECONDS", 600)?;
    let ours = howdah::measure(Duration::from_secs(seconds))?;
    print(&format!("Howdah, idle for {seconds} s"), &ours);
    let theirs = patroni::measure(Duration::from_secs(seconds))?;
    print("etcd and Patroni", &theirs);
    let lines = ours.iter().filter_map(|node| node.log_lines_per_minute).fold(0.0, f64::max);
    let mut is_met = at_most("log lines a minute", lines, MAX_LINES_PER_MINUTE);
    let written = mean(&ours, |node| node.sum(|it| it.written_kb_per_second));
    is_met &= at_most("disk writes in kB/s", written, MAX_WRITTEN_KB_PER_SECOND);
    for (name, figure, limit) in LIMITS {
        let (own, other) = (mean(&ours, figure), mean(&theirs, figure));
        is_met &= limit.check(&format!("{name}, {own:.2} beside {other:.2}"), own / other);
    }
    Ok(if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
