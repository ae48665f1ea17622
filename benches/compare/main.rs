//! Measures for how long the same faults interrupt the same clients with Howdah and with its alternatives: `make compare`.
//!
//! Each system has three servers in network namespaces, of which one standby confirms each commit. Each of the `RUNS` (5)
//! creates a cluster, and injects each fault once. `SYSTEMS` and `FAULTS` select those whose names contain one of their
//! words, such as `Howdah,default`. Howdah and Patroni are also measured with an application that has a pool, and under
//! load, as "busy". The "faults" `maintenance` and `strength` have their own modules. The exit code is 1 if Howdah loses a write,
//! has two primaries, does not recover, or exceeds a limit, and if a failed run leaves a limit unchecked.

mod auto_failover;
mod by_hand;
mod client;
mod howdah;
mod load;
mod maintenance;
mod patroni;
mod report;
mod steps;
mod strength;
mod system;
mod trial;

use std::panic::resume_unwind;
use std::process::ExitCode;
use std::sync::RwLock;

use anyhow::Result;
use howdah_benches::{is_started_by_cargo_bench, number_from_env};

use crate::report::Results;
use crate::system::System;
use crate::trial::{Load, Run};

fn is_selected(variable: &str, name: &str) -> bool {
    std::env::var(variable)
        .map_or(true, |it| it.split_whitespace().any(|word| name.replace(' ', "").contains(word)))
}

fn measure<S: System>(runs: u32, results: &mut Results) {
    if let Some(name) = S::APPLICATION_NAME {
        measure_variant::<S>(S::NAME, Load::Idle, runs, results);
        measure_variant::<S>(name, Load::Application, runs, results);
    } else {
        measure_variant::<S>(S::NAME, Load::Application, runs, results);
    }
    if let Some(name) = S::BUSY_NAME {
        // A busy cluster needs the machine for itself, so runs that mostly wait for timers would take very long.
        measure_variant::<S>(
            name,
            Load::Busy,
            if S::RUNS_SIDE_BY_SIDE { 1 } else { runs },
            results,
        );
    }
}

/// Each run has a thread, because the thread enters the network of its clients.
fn measure_variant<S: System>(name: &'static str, load: Load, runs: u32, results: &mut Results) {
    if !is_selected("SYSTEMS", name) {
        return;
    }
    let mut faults = S::FAULTS.to_vec();
    faults.retain(|fault| is_selected("FAULTS", fault.name()));
    if faults.is_empty() {
        return;
    }
    let (machine, faults) = (&RwLock::new(()), &faults);
    let numbers: Vec<u32> = (0..runs).collect();
    for together in numbers.chunks(if S::RUNS_SIDE_BY_SIDE { 5 } else { 1 }) {
        std::thread::scope(|scope| {
            let start = |number: &u32| {
                let phase = f64::from(*number) / f64::from(runs);
                let run = Run { name, phase, load, machine };
                scope.spawn(move || {
                    let mut outcomes = Vec::new();
                    let mut parts = faults.chunks(S::FAULTS_PER_CLUSTER);
                    (parts.try_for_each(|part| run.inject::<S>(part, &mut outcomes)), outcomes)
                })
            };
            for thread in together.iter().map(start).collect::<Vec<_>>() {
                let (result, outcomes) = thread.join().unwrap_or_else(|it| resume_unwind(it));
                let result = result.inspect_err(|why| eprintln!("{name}: {why:#}"));
                results.add(name, outcomes, result.is_ok());
            }
        });
    }
}

fn count_errors<S: maintenance::Maintained + 'static>(results: &mut Results) {
    if is_selected("SYSTEMS", S::NAME) && is_selected("FAULTS", "maintenance") {
        let errors = std::thread::spawn(maintenance::errors::<S>)
            .join()
            .unwrap_or_else(|it| resume_unwind(it));
        results
            .errors
            .insert(S::NAME, errors.inspect_err(|why| eprintln!("{}: {why:#}", S::NAME)).ok());
    }
}

/// Returns whether the limits are met.
fn compare_strength() -> bool {
    fn of<S: strength::Recovering + 'static>() -> Option<Result<strength::Strength>> {
        is_selected("SYSTEMS", S::NAME).then(|| {
            let measured = std::thread::spawn(strength::measure::<S>).join();
            let measured = measured.unwrap_or_else(|it| resume_unwind(it));
            measured.inspect_err(|why| eprintln!("{}: {why:#}", S::NAME))
        })
    }
    if !is_selected("FAULTS", "strength") {
        return true;
    }
    match (of::<howdah::Howdah>(), of::<patroni::Patroni<false>>()) {
        (Some(Ok(own)), Some(Ok(of_patroni))) => strength::check(own, of_patroni),
        (own, of_patroni) => !matches!(own, Some(Err(_))) && !matches!(of_patroni, Some(Err(_))),
    }
}

fn main() -> Result<ExitCode> {
    if !is_started_by_cargo_bench() {
        return Ok(ExitCode::SUCCESS);
    }
    let (runs, mut results) = (u32::try_from(number_from_env("RUNS", 5)?)?, Results::default());
    measure::<howdah::Howdah>(runs, &mut results);
    measure::<by_hand::ByHand>(runs, &mut results);
    measure::<patroni::Patroni<false>>(runs, &mut results);
    measure::<patroni::Patroni<true>>(runs, &mut results);
    measure::<auto_failover::AutoFailover>(runs, &mut results);
    count_errors::<howdah::Howdah>(&mut results);
    count_errors::<patroni::Patroni<false>>(&mut results);
    results.print_steps();
    results.print();
    let are_met = results.check_limits();
    Ok(if compare_strength() && are_met { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
