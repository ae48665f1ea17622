//! The fourth promise: a fault that the workload causes costs at most one failover and no data, and each repair survives the
//! next fault.

// tier: basic gate

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::sync::Mode;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::workload::{CAUSES, Cause, STEPS_OF_REPAIRS};
use howdah_testkit::sim::{Fault, Sim};

const SECOND_FAULTS: [Fault; 3] = [Fault::Isolation, Fault::PostgresCrash, Fault::MachineCrash];

/// Healthy clusters, with different chances.
fn clusters(settings: &Settings) -> impl Iterator<Item = Sim> {
    (0..short_or_long(1, 3)).map(|seed| {
        let sim = Sim::with(seed, settings.clone()).with_support().with_workload_faults();
        sim.until_healthy().expect("the cluster becomes healthy")
    })
}

fn in_mode(synchronous_mode: Mode, synchronous_mode_strict: bool) -> Settings {
    Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() }
}

/// Two bursts, each longer than the time for which a failover counts.
fn bursts(settings: &Settings, cause: Cause) -> Result<(), String> {
    let lasts = Duration::from_secs(short_or_long(60, 700));
    clusters(settings).try_for_each(|mut sim| (0..2).try_for_each(|_| sim.burst(cause, lasts)))
}

/// Returns the number of steps that got a fault.
fn disturbed_repairs(settings: &Settings) -> Result<usize, String> {
    let mut reached = [false; STEPS_OF_REPAIRS];
    for sim in clusters(settings) {
        for (step, is_reached) in reached.iter_mut().enumerate() {
            for fault in SECOND_FAULTS {
                let result = sim.clone().disturb_repair(step, fault);
                *is_reached |=
                    result.map_err(|trace| format!("{fault:?} in step {step}: {trace}"))?;
            }
        }
    }
    Ok(reached.into_iter().filter(|is_reached| *is_reached).count())
}

#[test]
fn a_cause_that_follows_the_leader_costs_at_most_one_failover() {
    for settings in
        [in_mode(Mode::Quorum, true), in_mode(Mode::On, false), in_mode(Mode::Off, false)]
    {
        for cause in CAUSES {
            let mode = settings.synchronous_mode;
            bursts(&settings, cause)
                .unwrap_or_else(|trace| panic!("{cause:?} in mode {mode}: {trace}"));
        }
    }
}

#[test]
fn each_step_of_a_repair_survives_a_second_fault() {
    for (mode, use_pg_rewind) in [(Mode::Quorum, true), (Mode::Quorum, false), (Mode::Off, true)] {
        let settings = Settings { use_pg_rewind, ..in_mode(mode, false) };
        let steps = disturbed_repairs(&settings).unwrap_or_else(|trace| panic!("{trace}"));
        // Rewound data follows the leader from its start.
        assert_eq!(steps, if use_pg_rewind { 3 } else { 4 });
    }
}

#[cfg(feature = "fault-injection")]
#[test]
fn each_rule_is_needed() {
    use howdah_core::safety_rules::{ALL, SafetyRules, with_rules};

    let settings = in_mode(Mode::Quorum, false);
    let first_line = |result: Result<(), String>| {
        result.err().unwrap_or_default().lines().take(1).collect::<String>()
    };
    let crashes = |rules| first_line(with_rules(rules, || bursts(&settings, Cause::Crashes)));
    let without_budget = crashes(SafetyRules { failover_budget: false, ..ALL });
    assert!(without_budget.contains("the workload has"), "{without_budget}");
    let without_wait = crashes(SafetyRules { repair_waits: false, ..ALL });
    assert_eq!(without_wait, "the workload has cost a standby its data");
    let rules = SafetyRules { repair_escalates: false, ..ALL };
    let settings = in_mode(Mode::Off, false);
    let without_copy = first_line(with_rules(rules, || disturbed_repairs(&settings).map(drop)));
    assert!(without_copy.ends_with("has not returned to full health"), "{without_copy}");
}
