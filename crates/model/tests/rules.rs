//! Switches off one safety rule after the other. The exploration must then fail. To run these tests: `cargo nextest run
//! -p howdah-model --features fault-injection -E 'binary(rules)'`.

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::sync::Mode;
use howdah_core::safety_rules::{ALL, SafetyRules, with_rules};
use howdah_model::explore::explore;
use howdah_model::grace::SlowLog;
use howdah_model::support::Supporters;
use howdah_model::{Budget, Clocks};
use howdah_testkit::sim::explore::{Explorer, Scenario};

/// The budget limits the work. The time depends on how much CPU time the other tests leave.
const LIMIT: Duration = Duration::from_secs(1500);

fn scenario(what: &str, rules: SafetyRules, scenario: Scenario) {
    assert_ne!(rules, ALL);
    let settings = Settings {
        synchronous_mode: Mode::Quorum,
        synchronous_mode_strict: true,
        ..Settings::default()
    };
    let mut explorer = Explorer::new();
    let Err(trace) = with_rules(rules, || explorer.explore(scenario, settings)) else {
        panic!("no run fails without this rule: {what}");
    };
    let first = trace.lines().next().unwrap_or_default();
    println!("{what}: run {} fails: {first}", explorer.runs);
}

macro_rules! scenarios {
    ($($rule:ident: $scenario:ident),* $(,)?) => {$(
        #[test]
        fn $rule() {
            let rules = SafetyRules { $rule: false, ..ALL };
            scenario(stringify!($rule), rules, Scenario::$scenario);
        }
    )*};
}

// The rules that this file does not test are tested in crates/core/tests/fault_injection.rs.
scenarios! {
    votes: Switchover,
    log_first: Switchover,
    unique_timeline_numbers: Switchover,
    recorded_first: Switchover,
    saved_first: MachineCrash,
    no_pending_quorum_change: StandbyCrash,
    repair_escalates: EndOfRewind,
}

/// Each of these rules limits the harm that the lack of the other one does.
#[test]
fn failover_budget_and_repair_waits() {
    let rules = SafetyRules { failover_budget: false, repair_waits: false, ..ALL };
    scenario("failover_budget and repair_waits", rules, Scenario::CrashingStatement);
}

const CLOCKS: Budget = Budget {
    members: 2,
    ticks: 6,
    epochs: 1,
    renewals: 1,
    suspensions: 0,
    ttl_reductions: 0,
    agent_restarts: 0,
};

fn clocks(what: &str, rules: SafetyRules, budget: Budget) {
    assert_ne!(rules, ALL);
    let mut clocks = Clocks::new(budget);
    clocks.rules = rules;
    let explored = explore(clocks, LIMIT);
    let Some((name, trace)) = explored.violations.first() else {
        panic!("nothing is violated without this rule: {what}; {explored}");
    };
    let steps = trace.lines().take_while(|line| line.starts_with("  ")).count();
    println!("{what}: \"{name}\" is violated after {steps} steps; {explored}");
}

#[test]
fn drift_margin() {
    clocks("drift_margin", SafetyRules { drift_margin: false, ..ALL }, CLOCKS);
}

#[test]
fn nonce() {
    let budget = Budget { ticks: 7, renewals: 2, ..CLOCKS };
    clocks("nonce", SafetyRules { nonce: false, ..ALL }, budget);
}

#[test]
fn deadline_before_shorter_ttl() {
    let budget = Budget { ttl_reductions: 1, renewals: 2, ..CLOCKS };
    clocks(
        "deadline_before_shorter_ttl",
        SafetyRules { deadline_before_shorter_ttl: false, ..ALL },
        budget,
    );
}

macro_rules! early_elections {
    ($($rule:ident),* $(,)?) => {$(
        #[test]
        fn $rule() {
            let rules = SafetyRules { $rule: false, ..ALL };
            let explored = explore(Supporters { ticks: 4, renewals: 3, rules }, LIMIT);
            let violated = explored.violations.first().map(|(name, _)| *name);
            assert_eq!(violated, Some("the primary of a revoked epoch is suspended"), "{explored}");
        }
    )*};
}

early_elections! {
    support_from_send, support_drift_margin, suspend_margin, supporter_overlap, final_withdrawal, same_renewal, same_guard,
    enforce_first, enforce_while_supported, drop_last, supporters_seen,
}

macro_rules! grace {
    ($($rule:ident: $ticks:literal, $renewals:literal, $restarts:literal;)*) => {$(
        #[test]
        fn $rule() {
            let rules = SafetyRules { $rule: false, ..ALL };
            let model = SlowLog { ticks: $ticks, renewals: $renewals, restarts: $restarts, rules };
            let explored = explore(model, LIMIT);
            let violated = explored.violations.first().map(|(name, _)| *name);
            assert_eq!(violated, Some("the primary of an expired epoch has ended"), "{explored}");
        }
    )*};
}

// The ticks, renewals and restarts that show each.
grace! {
    grace_from_send: 5, 2, 0;
    grace_consent: 5, 2, 0;
    unnamed_wait: 5, 2, 0;
    grace_offer_first: 5, 2, 0;
    grace_seen: 3, 4, 0;
}
