//! Shows that the simulation notices a missing safety rule: with a rule switched off, some run must fail.
//! `cargo nextest run -p howdah-core --features fault-injection fault_injection::`

// tier: gate

use howdah_core::Settings;
use howdah_core::cluster::sync::Mode;
use howdah_core::safety_rules::{ALL, SafetyRules, with_rules};
use howdah_testkit::golden::Golden;
use howdah_testkit::sim::Sim;
use howdah_testkit::sim::standby_cluster::of_standby_cluster;

/// The number of seeds to try without each rule. If none of them fails, the rule or its check has changed.
const SEEDS: usize = 1500;

/// Values of `synchronous_mode` and `synchronous_mode_strict`.
const MODES: [(Mode, bool); 4] =
    [(Mode::Quorum, true), (Mode::Quorum, false), (Mode::On, true), (Mode::Off, false)];

fn settings(synchronous_mode: Mode, synchronous_mode_strict: bool) -> Settings {
    Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() }
}

/// The first seed to try. Without some rules, only few seeds fail, and to try all seeds before them would take minutes.
fn first_seed(name: &str) -> u64 {
    match name {
        "nonce" => 2430,
        "barrier" => 2690,
        "data_id" => 430,
        "promise" => 520,
        "running_server" => 1675,
        "guard_answer_required" => 520,
        "best_data" => 160,
        "restore_decided" => 140,
        "restore_id" => 880,
        "recovery_ballots" => 1100,
        _ => 0,
    }
}

/// Checks that at least one seed fails with these rules, in at least one of the modes.
fn assert_detected(name: &str, rules: SafetyRules) {
    assert_ne!(rules, ALL);
    for seed in (first_seed(name)..).take(SEEDS) {
        for (mode, strict) in MODES {
            let run = || Sim::with(seed, settings(mode, strict)).run();
            if let Err(trace) = with_rules(rules, run) {
                let first = trace.lines().next().unwrap_or_default();
                println!("{name}: seed {seed}, mode {mode}: {first}");
                assert!(run().is_ok(), "the seed also fails with all rules");
                return;
            }
        }
    }
    panic!("no test seed fails without this rule: {name}");
}

macro_rules! rules {
    ($($rule:ident),* $(,)?) => {$(
        #[test]
        fn $rule() {
            assert_detected(stringify!($rule), SafetyRules { $rule: false, ..ALL });
        }
    )*};
}

// The model checker detects that the other rules are missing: `no_pending_quorum_change`, `drift_margin` and
// `deadline_before_shorter_ttl`.
rules!(
    nonce,
    promise,
    votes,
    log_first,
    barrier,
    barrier_applied,
    data_id,
    required_position_first,
    recorded_first,
    unique_timeline_numbers,
    saved_first,
    guard_answer_required,
    running_server,
    acknowledged,
    best_data,
    leader_only,
    lost_timeline,
    known_origin,
    inspected_after_grant,
    maintenance,
);

/// Checks that a seed fails without the named rule, and passes with it.
fn assert_seed_detects(name: &str, sim: impl Fn(u64) -> Sim) {
    let rules = SafetyRules::all_but(name).expect("the rule exists");
    let mut seeds = (first_seed(name)..).take(SEEDS);
    let failure = seeds.find_map(|seed| Some((seed, with_rules(rules, || sim(seed).run()).err()?)));
    let (seed, trace) = failure.unwrap_or_else(|| panic!("no test seed fails without {name}"));
    println!("{name}: seed {seed}: {}", trace.lines().next().unwrap_or_default());
    assert!(sim(seed).run().is_ok(), "seed {seed} also fails with all rules");
}

#[test]
fn availability() {
    for name in ["waits_for_progress", "silent_standbys", "fetches_wal"] {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, settings(Mode::On, false)).with_lasting_faults()
        });
    }
}

#[test]
fn gray_faults() {
    for name in ["lease_needs_writes", "resigns_on_evidence"] {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, settings(Mode::Quorum, true)).with_gray_faults()
        });
    }
}

#[test]
fn restores() {
    for name in ["restore_decided", "restore_id"] {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, settings(Mode::Quorum, false)).with_restores()
        });
    }
}

#[test]
fn membership() {
    for name in ["removal_waits", "recovery_waits", "recovery_skips_timelines", "recovery_ballots"]
    {
        // A new agent waits for `ttl` anyway, which hides the absence of `recovery_waits` unless the lease is longer.
        let mut settings = settings(Mode::Quorum, true);
        settings.failover_delay.ms = if name == "recovery_waits" { 15_000 } else { 0 };
        assert_seed_detects(name, |seed| Sim::with(seed, settings.clone()).with_membership());
    }
}

#[test]
fn mistakes() {
    for name in
        ["remembered_members", "dismissed", "outlived", "survivor_without_log", "tablespaces"]
    {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, settings(Mode::Quorum, false)).with_careless_operator()
        });
    }
}

#[test]
fn upgrades() {
    use crate::upgrades::{LEADER_IS_LOST, STANDBY_LAGS, outcomes, undo, upgrade};
    use howdah_testkit::sim::Fault;
    use howdah_testkit::sim::trial::{DOWNTIME, Disturbance};

    let (quorum, off, undo) = (&upgrade(Mode::Quorum), &upgrade(Mode::Off), &undo(Mode::Off));
    let standby_crashes = Disturbance(Fault::MachineCrash, "n2", DOWNTIME);
    let leader_is_cut_off = Disturbance(Fault::Isolation, "n1", DOWNTIME);
    for (name, trial, disturbance, message) in [
        ("upgrade_checkpoint", quorum, STANDBY_LAGS, "from other data than the leader"),
        ("upgrade_stops_leader", off, standby_crashes, "uses files with WAL up to"),
        ("upgrade_quorum", quorum, LEADER_IS_LOST, "did not recover"),
        ("undo_after_release", undo, leader_is_cut_off, "more than one primary"),
    ] {
        let rules = SafetyRules::all_but(name).expect("the rule exists");
        let error = with_rules(rules, || outcomes(trial, disturbance)).expect_err(name);
        assert!(error.contains(message), "{name}: {error}");
    }
    assert_seed_detects("upgrade_known_state", |seed| {
        Sim::with(seed, settings(Mode::Quorum, false)).with_upgrades()
    });
}

/// Few seeds cut off the leader just before a short restore on another member, so a script does.
#[test]
fn restore_after_release() {
    let script = include_str!("../testscripts/decide/restore_without_release");
    assert_script_detects("restore_after_release", script, "more than one primary");
}

/// An agent ends after it has written the files that admit clients, and before PostgreSQL reads them. This is too rare
/// for random seeds, so a script ends the agent at each step after a switchover.
#[test]
fn adopted_reload() {
    let recovers = |steps: u32| {
        let script = format!(
            "healthy n1 n2 n3\nfail n2 AdmitClients\nswitchover n1 n2\nrun {}ms\ncrash-agent n2\nrecover\n---\n",
            50 * steps
        );
        goldenscript::generate(&mut Golden::default(), &script).is_ok()
    };
    let rules = SafetyRules { adopted_reload: false, ..ALL };
    assert!((1..60).all(recovers));
    assert!((1..60).any(|steps| !with_rules(rules, || recovers(steps))));
}

/// Checks that the script runs with all rules, and fails with this message without the named one.
fn assert_script_detects(name: &str, script: &str, message: &str) {
    let run = || goldenscript::generate(&mut Golden::default(), script);
    run().expect("the script runs with all rules");
    let rules = SafetyRules::all_but(name).expect("the rule exists");
    let error = with_rules(rules, run).expect_err("the script fails without the rule");
    assert!(error.to_string().contains(message), "{name}: {error}");
}

/// In elections, the rule `acknowledged` hides the absence of this one. A leader that restarts in place relies on it.
#[test]
fn floor() {
    let script =
        "healthy n1 n2 n3\nwrite 500\nrun 3s\ncrash-postgres n1\nroll-back n1 200\nrecover\n---\n";
    assert_script_detects("floor", script, "whose history differs");
}

/// The rule `acknowledged` hides the absence of this one, unless the leader fails before its next renewal. Here, n3
/// replaces n2 as the synchronous standby, although it lacks a commit, and n2 cannot vote.
#[test]
fn flushed_first() {
    let script = "healthy n1 n2 n3 mode=on strict=yes\nlag n3\nwrite 500\nrun 50ms\ntag n2 nosync\nrun 450ms\n\
                  crash-machine n1\nfail n2 FindEnd times=1000\nrun 10s\n---\n";
    assert_script_detects("flushed_first", script, "wins without acknowledged commits");
}

/// The random faults do not change the data of a stopped server, so a script does.
#[test]
fn data_changed_by_hand() {
    let script = include_str!("../testscripts/decide/data_changed_by_hand");
    for name in ["recent_inspection", "complete_wal", "standby_only"] {
        assert_script_detects(name, script, "whose history differs");
    }
}

/// The random faults do not found a cluster from the data of two primaries, block sessions, or clone machines, so
/// scripts do.
#[test]
fn foreign_data_blocked_sessions_and_clones() {
    let two_primaries = include_str!("../testscripts/decide/data_of_two_primaries");
    let sessions_blocked = include_str!("../testscripts/decide/sessions_blocked");
    for (name, script) in [
        ("origin", two_primaries),
        ("one_writer", two_primaries),
        ("disk_evidence", sessions_blocked),
        ("single_voter_waits", include_str!("../testscripts/decide/two_members")),
        ("known_address", include_str!("../testscripts/decide/clone")),
    ] {
        let passes = || {
            goldenscript::generate(&mut Golden::default(), script)
                .is_ok_and(|output| output == script)
        };
        assert!(passes(), "{name}");
        assert!(!with_rules(SafetyRules::all_but(name).unwrap(), passes), "{name}");
    }
}

#[test]
fn the_first_seeds_pass_with_all_rules() {
    for seed in 0..20 {
        with_rules(ALL, || Sim::with(seed, settings(Mode::Quorum, true)).run()).unwrap_or_else(
            |trace| {
                panic!("seed {seed}: {trace}");
            },
        );
    }
}

#[test]
fn sites() {
    use crate::sites::{NEIGHBORS_ARE_LOST, SITE_RESTARTS, moving, trial, without_link};

    for name in ["active_site_votes", "active_site_leads", "site_commits"] {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, settings(Mode::Quorum, false)).with_sites(2)
        });
    }
    let (trial, without) = (trial(Mode::Quorum, true), |name| SafetyRules::all_but(name).unwrap());
    let restarted =
        with_rules(without("restarted_site_waits"), || without_link(&trial, SITE_RESTARTS));
    assert_eq!(restarted, Ok(Some("main")));
    let able = with_rules(without("recovery_moves_site"), || trial.may_lead_after_recovery());
    assert!(able.contains(&"n1".into()));
    let moved = with_rules(without("site_moves_last"), || {
        moving(&trial)
            .disturbed(0, NEIGHBORS_ARE_LOST)?
            .writable_site()?
            .ok_or("no site accepts writes".to_owned())
    });
    assert!(moved.is_err_and(|trace| trace.contains("no site accepts writes")));
}

#[test]
fn promotions() {
    for name in ["source_is_stopped", "source_stopped_cleanly"] {
        assert_seed_detects(name, |seed| {
            Sim::with(seed, of_standby_cluster(settings(Mode::Quorum, false))).with_source()
        });
    }
}
