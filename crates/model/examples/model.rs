//! `make long RUN=model`: explores the states of a lease with inaccurate clocks, with larger limits than the tests. Then it
//! repeats events such as a switchover with two deviations in each run (faults, requests, failures or delays), until
//! MINUTES (60 by default) have passed. If something fails, the program prints the steps that lead to
//! the failure, and its exit code is 1.

#![allow(clippy::expect_used, reason = "a tool for developers")]

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use howdah_core::Settings;
use howdah_core::cluster::sync::Mode;
use howdah_core::member::Random;
use howdah_model::explore::explore;
use howdah_model::{Budget, Clocks};
use howdah_testkit::sim::explore::{Explorer, Scenario};

/// Time limit for each exploration of the clocks.
const EACH: Duration = Duration::from_secs(240);
/// After each first deviation, only one in this number of the possible second deviations is tried, so that one
/// exploration takes some minutes.
const SECOND_ONE_IN: u64 = 1000;

const CLOCKS: Budget = Budget {
    members: 2,
    ticks: 7,
    epochs: 1,
    renewals: 2,
    suspensions: 0,
    ttl_reductions: 0,
    agent_restarts: 0,
};

/// Returns false if an invariant is violated, such as that two members never write at the same time.
fn clocks() -> bool {
    let budgets = [
        ("renewals out of order", CLOCKS),
        ("suspended", Budget { suspensions: 1, ticks: 6, ..CLOCKS }),
        ("an agent restarts", Budget { agent_restarts: 1, ticks: 6, ..CLOCKS }),
        ("a shorter ttl", Budget { ttl_reductions: 1, ticks: 6, ..CLOCKS }),
        ("two changes of leader", Budget { epochs: 2, ticks: 11, renewals: 1, ..CLOCKS }),
        ("three members", Budget { members: 3, renewals: 1, ticks: 6, ..CLOCKS }),
    ];
    budgets.into_iter().all(|(what, budget)| {
        let explored = explore(Clocks::new(budget), EACH);
        println!("clocks, {what}: {explored}");
        for (name, trace) in &explored.violations {
            println!("VIOLATED: {name}\n{trace}");
        }
        explored.violations.is_empty()
    })
}

/// Explores the scenarios in turn until `end`. Each time, another sample of the second deviations is tried.
fn scenarios(end: Instant, next: &AtomicU64, failed: &AtomicBool) {
    let modes = [(Mode::Quorum, true), (Mode::On, true), (Mode::Quorum, false), (Mode::Off, false)];
    while Instant::now() < end && !failed.load(Ordering::Relaxed) {
        let nth = next.fetch_add(1, Ordering::Relaxed);
        let index = usize::try_from(nth).unwrap_or(0);
        let scenario = Scenario::ALL[index % Scenario::ALL.len()];
        let (synchronous_mode, synchronous_mode_strict) =
            modes[index / Scenario::ALL.len() % modes.len()];
        let settings =
            Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() };
        let (deviations, one_in, random) = (2, SECOND_ONE_IN, Random(nth));
        let mut explorer = Explorer { deviations, one_in, random, runs: 0 };
        if let Err(trace) = explorer.explore(scenario, settings) {
            println!("FAILED: {scenario:?} in mode {synchronous_mode}\n{trace}");
            failed.store(true, Ordering::Relaxed);
        }
        println!("{scenario:?} in mode {synchronous_mode}: {} runs", explorer.runs);
    }
}

fn main() -> ExitCode {
    let minutes = std::env::var("MINUTES").ok();
    let minutes: u64 = minutes.map_or(60, |text| text.parse().expect("MINUTES is a number"));
    let end = Instant::now() + Duration::from_secs(minutes * 60);
    let (next, failed) = (AtomicU64::new(0), AtomicBool::new(!clocks()));
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| scenarios(end, &next, &failed));
        }
    });
    if failed.into_inner() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}
