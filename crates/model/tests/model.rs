//! Explores what can go wrong, within limits that are suitable for CI. `cargo nextest run -p howdah-model --no-capture`
//! prints the number of runs and states. `make long RUN=model` uses larger limits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use howdah_core::cluster::sync::Mode;
use howdah_model::grace::SlowLog;

use howdah_core::{FEATURE_LEVEL, Settings};
use howdah_model::explore::{Counts, Explored, explore};
use howdah_model::{Budget, Clocks, KINDS};
use howdah_testkit::sim::explore::{Explorer, Scenario};

/// Time limit for exploring the model [`Clocks`] with one budget. An exploration that is not complete by then fails.
/// The limit is long, because the exploration gets only the CPU time that the other tests leave.
const LIMIT: Duration = Duration::from_secs(1500);

/// The scenarios, the longest first.
const SCENARIOS: [(Scenario, Mode); 10] = [
    (Scenario::CrashingStatement, Mode::Quorum),
    (Scenario::MachineCrash, Mode::On),
    (Scenario::UpgradeFrom(FEATURE_LEVEL - 1), Mode::Quorum),
    (Scenario::Isolation, Mode::Quorum),
    (Scenario::FetchWal, Mode::Quorum),
    (Scenario::PostgresCrash, Mode::Quorum),
    (Scenario::EndOfRewind, Mode::Quorum),
    (Scenario::StandbyCrash, Mode::Quorum),
    (Scenario::Switchover, Mode::Quorum),
    (Scenario::Switchover, Mode::On),
];

fn survives_every_deviation(scenario: Scenario, synchronous_mode: Mode) {
    let settings =
        Settings { synchronous_mode, synchronous_mode_strict: true, ..Settings::default() };
    let mut explorer = Explorer::new();
    if let Err(trace) = explorer.explore(scenario, settings) {
        panic!("{scenario:?} in mode {synchronous_mode}: {trace}");
    }
    println!("{scenario:?} in mode {synchronous_mode}: {} runs", explorer.runs);
    assert!(explorer.runs > 2500, "only {} runs", explorer.runs);
}

// tier: deploy
#[test]
fn clusters_survive_every_deviation() {
    let next = AtomicUsize::new(0);
    let work = || {
        while let Some((scenario, mode)) = SCENARIOS.get(next.fetch_add(1, Ordering::Relaxed)) {
            survives_every_deviation(*scenario, *mode);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });
}

fn holds(what: &str, explored: &Explored) {
    println!("{what}: {explored}");
    if let Some((name, trace)) = explored.violations.first() {
        panic!("{what}: {name}:\n{trace}");
    }
    assert!(explored.complete, "{what}: the exploration was not complete after {LIMIT:?}");
}

#[test]
fn two_members_never_write_at_the_same_time() {
    let bound = Budget {
        members: 2,
        ticks: 6,
        epochs: 1,
        renewals: 2,
        suspensions: 0,
        ttl_reductions: 0,
        agent_restarts: 0,
    };
    let budgets = [
        ("renewals out of order", bound),
        ("three members", Budget { members: 3, ticks: 5, renewals: 1, ..bound }),
        ("two changes of leader", Budget { ticks: 9, epochs: 2, renewals: 1, ..bound }),
        ("suspended", Budget { suspensions: 1, ticks: 7, renewals: 1, ..bound }),
        ("an agent restarts", Budget { agent_restarts: 1, ticks: 4, ..bound }),
        ("a shorter ttl", Budget { ttl_reductions: 1, ticks: 4, ..bound }),
    ];
    let counts = Counts::of(&KINDS);
    for (what, budget) in budgets {
        let mut clocks = Clocks::new(budget);
        clocks.counts = counts.clone();
        holds(what, &explore(clocks, LIMIT));
    }
    let during_upgrade = Clocks { feature_level: FEATURE_LEVEL - 1, ..Clocks::new(bound) };
    holds("the previous feature level", &explore(during_upgrade, LIMIT));
    println!("{counts}");
    assert!(counts.never().is_empty(), "these steps never occurred: {:?}", counts.never());
}

#[test]
fn the_primary_of_an_epoch_that_its_supporters_revoke_is_suspended() {
    let model = howdah_model::support::Supporters {
        ticks: 4,
        renewals: 3,
        rules: howdah_core::safety_rules::ALL,
    };
    holds("early elections", &explore(model, LIMIT));
}

#[test]
fn grace_has_ended_when_an_election_opens() {
    let rules = howdah_core::safety_rules::ALL;
    for (what, model) in [
        ("grace with late renewals", SlowLog { ticks: 5, renewals: 3, restarts: 0, rules }),
        ("grace with a very late renewal", SlowLog { ticks: 3, renewals: 4, restarts: 0, rules }),
        ("grace with a restart", SlowLog { ticks: 7, renewals: 2, restarts: 1, rules }),
    ] {
        holds(what, &explore(model, LIMIT));
    }
}
