//! Tests of the guard with a real PostgreSQL server.
//!
//! This program runs as the tests, as the guard (`run-guard`) and as the agent (`run-agent`). Guard
//! and agent must be separate processes, and a guard must have only one thread. The program
//! therefore has its own `main` instead of the usual test harness, and supports the options of the
//! harness that cargo and nextest use.

// versions: deploy

// The agent duplicates a descriptor that it knows only by its number.
#![allow(unsafe_code)]
// Without the usual harness, clippy does not recognize these functions as tests.
#![allow(clippy::unwrap_used)]

mod agent;
mod authority;
mod deadline;
mod member;
mod shutdown;

use std::process::ExitCode;

type Test = (&'static str, fn());

macro_rules! tests {
    ($($module:ident: $($name:ident),+;)+) => {
        &[$($((concat!(stringify!($module), "::", stringify!($name)), $module::$name)),+),+]
    };
}

const TESTS: &[Test] = tests! {
    deadline: kills_busy_backends_with_the_control_group,
        kills_busy_backends_by_their_parents,
        keeps_the_deadline_when_the_agent_is_killed,
        kills_postgres_while_the_agent_is_suspended,
        kills_postgres_without_an_agent,
        can_be_disabled_only_with_fault_injection;
    authority: start_requires_standby_signal_or_the_armed_epoch,
        promotion_requires_the_armed_epoch,
        primary_keeps_its_deadline_when_the_lease_is_lost,
        only_postgres_processes_can_be_signaled;
    shutdown: sigterm_stops_everything_cleanly,
        shutdown_lasts_while_the_agent_reports_progress,
        postgres_ends_when_the_guard_is_killed,
        agent_kills_postgres_when_the_guard_is_killed,
        backends_end_when_the_postmaster_is_killed,
        kill_request_is_answered_when_no_process_is_left,
        inherited_child_process_is_not_killed,
        agent_exit_codes_that_end_the_guard,
        broken_connection_ends_only_the_agent,
        hanging_agent_is_replaced;
};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("run-guard") => return agent::run_guard(),
        Some("run-agent") => agent::run_agent(),
        _ => {}
    }
    let flag = |name: &str| args.iter().any(|arg| arg == name);
    if flag("--ignored") {
        return ExitCode::SUCCESS;
    }
    // nextest lists the tests with `--format terse`.
    let names = args.iter().filter(|arg| !arg.starts_with('-') && *arg != "terse");
    let filters: Vec<&String> = names.collect();
    let chosen = TESTS.iter().filter(|(name, _)| {
        let fits = |filter: &&String| {
            if flag("--exact") { filter.as_str() == *name } else { name.contains(filter.as_str()) }
        };
        filters.is_empty() || filters.iter().any(fits)
    });
    let mut failed = Vec::new();
    for (name, test) in chosen {
        if flag("--list") {
            println!("{name}: test");
        } else if std::panic::catch_unwind(test).is_err() {
            println!("{name} FAILED");
            failed.push(name);
        } else {
            println!("{name} ok");
        }
    }
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
