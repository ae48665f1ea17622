//! Measures interruptions of writes on a busy cluster, as a part of `make perf`: a crash of the postmaster with one and
//! with four clients, and a switchover with an archive that works and with one that hangs.
//!
//! `RUNS` (10) is the number of events of each kind. The exit code is 1 if an interruption exceeds its limit.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::Result;
use howdah_benches::limit::at_most;
use howdah_benches::{is_started_by_cargo_bench, number_from_env};
use howdah_tests::checks::{wait_for_ack_after, wait_for_acks};
use howdah_tests::clients::writer::longest_gap;
use howdah_tests::{Cluster, Options, Writer};
use nix::sys::signal::Signal;

/// Four clients may wait this much longer than one, because their attempts to log in use the server's CPU cores.
const TOLERANCE: Duration = Duration::from_millis(200);
const SWITCHOVER_LIMIT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
enum Event {
    Crash { clients: usize },
    Switchover { archive_hangs: bool },
}

async fn interruption(cluster: &Cluster, event: Event) -> Result<Duration> {
    let leader = cluster.settle().await?;
    // The same member restarts. Clients of the standbys would only log in again and again, and take its CPU time.
    let writers: Vec<Writer> = match event {
        Event::Crash { clients } => {
            (0..clients).map(|_| Writer::eager(cluster, Some(leader))).collect()
        }
        Event::Switchover { .. } => vec![Writer::eager(cluster, None)],
    };
    for writer in &writers {
        wait_for_acks(writer, 100).await?;
    }
    let (began, primary) = (Instant::now(), &cluster.members[leader]);
    let hangs = cluster.test_env.dir.join("hangs");
    match event {
        Event::Crash { .. } => {
            primary.signal(primary.postmaster()?, Signal::SIGKILL)?;
            // Sessions of the old server can still get acknowledgements for a moment.
            wait_for_ack_after(&writers[0], began + Duration::from_millis(300)).await?;
        }
        Event::Switchover { archive_hangs } => {
            if archive_hangs {
                std::fs::write(&hangs, "")?;
            }
            cluster.switchover(&cluster.members[(leader + 1) % 3].name).await?;
            wait_for_ack_after(&writers[0], Instant::now()).await?;
            let _ = std::fs::remove_file(&hangs);
        }
    }
    cluster.settle().await?;
    let (ended, mut acks) = (Instant::now(), Vec::new());
    for writer in writers {
        acks.extend(writer.finish().await);
    }
    Ok(longest_gap(&acks, began, ended))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let runs = number_from_env("RUNS", 10)?;
    let mut cluster = Cluster::new("busy", Options::asynchronous())?;
    let hangs = cluster.test_env.dir.join("hangs");
    for member in &mut cluster.members {
        member.parameters = format!(
            "    archive_mode: 'on'\n    archive_command: 'while test -e {}; do sleep 0.1; done'\n",
            hangs.display()
        );
    }
    cluster.configure()?;
    cluster.start_all().await?;
    let mut results = Vec::new();
    for (name, event) in [
        ("crash, one client", Event::Crash { clients: 1 }),
        ("crash, four clients", Event::Crash { clients: 4 }),
        ("switchover, archive works", Event::Switchover { archive_hangs: false }),
        ("switchover, archive hangs", Event::Switchover { archive_hangs: true }),
    ] {
        let mut times = Vec::new();
        for _ in 0..runs.max(1) {
            times.push(interruption(&cluster, event).await?);
        }
        times.sort_unstable();
        let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
        println!("  {name:<28} median {:>6}  worst {:>6}", median.as_millis(), worst.as_millis());
        results.push((median, worst));
    }
    cluster.passed();
    let added = results[1].0.saturating_sub(results[0].0).as_secs_f64();
    let mut passed =
        at_most("seconds that three more clients add to a crash", added, TOLERANCE.as_secs_f64());
    let longest = results[3].1.as_secs_f64();
    passed &= at_most(
        "longest switchover while the archive hangs",
        longest,
        SWITCHOVER_LIMIT.as_secs_f64(),
    );
    Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
