//! Runs the simulation of a cluster under faults, and prints the seeds that fail.
//!
//! `HOWDAH_SIM_SEED=17 cargo nextest run -p howdah-core closed_loop::` runs one seed, and
//! `make long RUN=sim` runs many.

// tier: gate deploy

use std::collections::BTreeMap;
use std::convert::identity;
use std::process::Command;
use std::time::{Duration, Instant};

use howdah_core::cluster::sync::Mode;
use howdah_core::level::PREVIOUS_LEVEL;

use howdah_core::Settings;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::standby_cluster::of_standby_cluster;
use howdah_testkit::sim::{Exception, Sim};

/// Each of these jobs must run for at least one seed. Otherwise, the simulation tests too little.
const JOBS: [&str; 14] = [
    "Initdb",
    "Start",
    "StartInPlace",
    "Stop",
    "Restart",
    "Kill",
    "Promise",
    "Promote",
    "Follow",
    "Rewind",
    "Clone",
    "AdmitClients",
    "Prepare",
    "SwitchOver",
];

/// The seeds to run: those of `HOWDAH_SIM_SEED`, or the default ones.
fn seeds() -> std::ops::Range<u64> {
    let wanted =
        std::env::var_os("HOWDAH_SIM_SEED").map(|seed| seed.to_string_lossy().into_owned());
    let text = wanted.unwrap_or_else(|| short_or_long("1", "0-50").to_owned());
    let number = |text: &str| text.parse::<u64>().expect("HOWDAH_SIM_SEED is N or FROM-TO");
    match text.split_once('-') {
        Some((from, to)) => number(from)..number(to),
        None => number(&text)..number(&text) + 1,
    }
}

/// Totals of all seeds.
#[derive(Debug, Default)]
struct Totals {
    jobs: BTreeMap<String, usize>,
    changes: BTreeMap<String, usize>,
    situations: BTreeMap<&'static str, usize>,
    /// Acknowledged commits that must not be lost, because replication was synchronous.
    acknowledged: usize,
    sync_changes: usize,
    /// The runs that needed an operator.
    exceptions: BTreeMap<Exception, usize>,
    /// The longest recovery after the faults, in simulated time, and its seed.
    slowest: (Duration, u64),
}

/// The source version according to git, if that is available.
fn commit() -> String {
    let described = Command::new("git").args(["describe", "--always", "--dirty"]).output();
    described
        .map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned())
        .unwrap_or_default()
}

/// The guards exchange beats, as they do by default.
fn run_all(settings: &Settings, prepare: fn(Sim) -> Sim) -> Totals {
    run_without_beats(settings, |sim| prepare(sim).with_support())
}

/// As if a firewall blocked UDP, so that each failover waits for the lease.
fn run_without_beats(settings: &Settings, prepare: impl Fn(Sim) -> Sim) -> Totals {
    let totals = run_seeds(|seed| prepare(Sim::with(seed, settings.clone())));
    check_exceptions(&totals, 10);
    totals
}

/// Limits the share of the runs that need an operator. A few seeds can exceed it by chance.
fn check_exceptions(Totals { exceptions, .. }: &Totals, percent: usize) {
    let (needed, runs) = (exceptions.values().sum::<usize>(), seeds().count());
    assert!(
        needed <= 5 + runs * percent / 100,
        "{needed} of {runs} runs needed an operator: {exceptions:?}"
    );
}

#[allow(clippy::disallowed_methods, reason = "the speed is for display only")]
fn run_seeds(sim: impl Fn(u64) -> Sim) -> Totals {
    let began = Instant::now();
    let (mut failed, mut totals) = (Vec::new(), Totals::default());
    for seed in seeds() {
        match sim(seed).run() {
            Ok(report) => {
                totals.slowest = totals.slowest.max((report.recovered_after, seed));
                totals.acknowledged += report.durable;
                if let Some(exception) = report.exception {
                    *totals.exceptions.entry(exception).or_insert(0) += 1;
                }
                totals.sync_changes += report.sync_changes;
                for (job, count) in report.jobs {
                    *totals.jobs.entry(job).or_insert(0) += count;
                }
                for (situation, count) in report.situations {
                    *totals.situations.entry(situation).or_insert(0) += count;
                }
                for (kind, count) in report.changes {
                    *totals.changes.entry(kind).or_insert(0) += count;
                }
            }
            Err(trace) => failed.push((seed, trace)),
        }
    }
    let (count, took) = (seeds().count(), began.elapsed().as_secs_f64());
    let per_second = count as f64 / took.max(0.001);
    println!("{count} seeds in {took:.0} s, {per_second:.0} per second; {totals:?}");
    let numbers: Vec<u64> = failed.iter().map(|(seed, _)| *seed).collect();
    if let Some((seed, trace)) = failed.first() {
        panic!(
            "seeds {numbers:?} failed at commit {}; seed {seed}: {trace}\n\
             to repeat: HOWDAH_SIM_SEED={seed} cargo nextest run -p howdah-core closed_loop::",
            commit()
        );
    }
    totals
}

// tier: basic gate deploy
#[test]
fn after_faults_one_member_leads_and_the_others_stream() {
    let totals = run_all(&Settings::default(), identity);
    if seeds().count() > 100 {
        let missing: Vec<_> = JOBS.iter().filter(|job| !totals.jobs.contains_key(**job)).collect();
        assert!(missing.is_empty(), "these jobs never ran: {missing:?}");
        // About one seed in 140 contains a take-back.
        let rare = (seeds().count() >= 2500).then_some("take-back");
        for kind in ["bootstrap", "election", "switchover"].into_iter().chain(rare) {
            assert!(totals.changes.contains_key(kind), "there was no {kind}");
        }
    }
}

fn in_mode(synchronous_mode: Mode, synchronous_mode_strict: bool) -> Settings {
    Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() }
}

fn no_acknowledged_commit_is_lost(synchronous_mode: Mode, synchronous_mode_strict: bool) {
    let settings = in_mode(synchronous_mode, synchronous_mode_strict);
    let totals = run_all(&settings, identity);
    check_early_elections(&totals);
    check_commits(&totals);
}

#[test]
fn causes_that_follow_the_leader_and_slow_disks_keep_the_promises() {
    for settings in [in_mode(Mode::Quorum, true), in_mode(Mode::Off, false)] {
        let totals = run_all(&settings, |sim| sim.with_workload_faults().with_gray_faults());
        assert!(seeds().count() <= 100 || totals.situations.contains_key("it gets grace"));
    }
}

/// The standby with the most WAL opens the election, but its disk is too busy to apply that.
#[test]
fn a_standby_whose_log_is_late_is_awaited() {
    for seed in [3002, 3455] {
        let sim = Sim::with(seed, in_mode(Mode::Off, false)).with_support();
        sim.with_workload_faults()
            .with_gray_faults()
            .run()
            .unwrap_or_else(|trace| panic!("{trace}"));
    }
}

/// The leader's commits hang once more after the other faults, while both standbys wait for their rewinds.
#[test]
fn standbys_are_rewound_when_the_last_hang_has_ended() {
    let sim = Sim::with(8315, in_mode(Mode::Off, false)).with_support();
    sim.with_workload_faults().with_gray_faults().run().unwrap_or_else(|trace| panic!("{trace}"));
}

/// A rewound member is promoted before it has streamed, has the most WAL, or starts while a new timeline leaves it behind.
/// A leader cannot read its data for a moment.
#[test]
fn members_whose_data_is_not_ready_cost_no_commit() {
    let asynchronous = [6474, 14693, 18356, 18669].map(|seed| (seed, Mode::Off));
    for (seed, mode) in asynchronous.into_iter().chain([(17703, Mode::Quorum)]) {
        let sim = Sim::with(seed, in_mode(mode, mode == Mode::Quorum)).with_support();
        sim.with_workload_faults()
            .with_gray_faults()
            .run()
            .unwrap_or_else(|trace| panic!("{trace}"));
    }
}

fn check_commits(totals: &Totals) {
    if seeds().count() > 100 {
        let acknowledged = totals.acknowledged;
        assert!(acknowledged > 10_000, "only {acknowledged} commits were acknowledged");
        assert!(totals.sync_changes > 500, "the synchronous standbys hardly changed");
        assert!(totals.situations.len() >= 4, "only these occurred: {:?}", totals.situations);
    }
}

// tier: basic gate deploy
#[test]
fn quorum_strict_loses_no_acknowledged_commit() {
    no_acknowledged_commit_is_lost(Mode::Quorum, true);
}

// tier: basic gate deploy
#[test]
fn quorum_loses_no_acknowledged_commit() {
    no_acknowledged_commit_is_lost(Mode::Quorum, false);
}

// tier: basic gate deploy
#[test]
fn quorum_without_beats_loses_no_acknowledged_commit() {
    check_commits(&run_without_beats(&in_mode(Mode::Quorum, false), identity));
}

#[test]
fn on_strict_loses_no_acknowledged_commit() {
    no_acknowledged_commit_is_lost(Mode::On, true);
}

#[test]
fn changes_of_the_settings_lose_no_acknowledged_commit() {
    let settings = in_mode(Mode::Quorum, false);
    let totals = run_all(&settings, Sim::with_changing_settings);
    check_early_elections(&totals);
    let acknowledged = totals.acknowledged;
    assert!(seeds().count() <= 100 || acknowledged > 10_000, "only {acknowledged} commits");
}

#[test]
fn cascading_loses_no_acknowledged_commit() {
    let settings = in_mode(Mode::Quorum, false);
    let acknowledged = run_all(&settings, Sim::with_cascading).acknowledged;
    assert!(seeds().count() <= 100 || acknowledged > 10_000, "only {acknowledged} commits");
}

// tier: basic gate deploy
#[test]
fn restores_reach_their_target_and_cancelled_ones_lose_no_commit() {
    let settings = in_mode(Mode::Quorum, false);
    let mut totals = run_all(&settings, |sim| sim.with_changing_settings().with_restores());
    let restores = totals.changes.remove("restore").unwrap_or(0);
    assert!(seeds().count() <= 100 || restores > 100, "only {restores} restores have succeeded");
}

// tier: basic gate deploy
#[test]
fn no_segment_is_released_that_no_store_has() {
    let Totals { situations, .. } = run_all(&Settings::default(), Sim::with_stores);
    for situation in ["the store gets a gap", "it fetches archived WAL"] {
        assert!(seeds().count() <= 100 || situations.contains_key(situation), "{situation}");
    }
}

fn upgrades_lose_no_commit(settings: &Settings, prepare: fn(Sim) -> Sim) {
    let Totals { changes, .. } = run_all(settings, prepare);
    let count = |kind| changes.get(kind).copied().unwrap_or(0);
    assert!(
        seeds().count() <= 100 || count("upgrade") > 30 && count("upgrade-undo") > 3,
        "only {changes:?}"
    );
}

#[test]
fn upgrades_in_mode_off() {
    upgrades_lose_no_commit(&Settings::default(), Sim::with_upgrades);
}

// tier: basic gate deploy
#[test]
fn upgrades_in_mode_quorum_strict() {
    upgrades_lose_no_commit(&in_mode(Mode::Quorum, true), |sim| {
        sim.with_cascading().with_upgrades()
    });
}

#[test]
fn upgrades_with_mistakes() {
    upgrades_lose_no_commit(&in_mode(Mode::Quorum, false), |sim| {
        sim.with_careless_operator().with_upgrades()
    });
}

// tier: basic gate deploy
#[test]
fn restarts_of_all_members_end_and_lose_no_commit() {
    let totals = run_all(&in_mode(Mode::Quorum, false), Sim::with_sequences);
    let completed = totals.situations.get("have completed a sequence").copied().unwrap_or(0);
    assert!(seeds().count() <= 100 || completed > 50, "only {completed} were completed");
}

fn members_come_and_go(synchronous_mode: Mode, synchronous_mode_strict: bool) {
    let settings = in_mode(synchronous_mode, synchronous_mode_strict);
    let totals = run_all(&settings, Sim::with_membership);
    if synchronous_mode != Mode::Off {
        check_early_elections(&totals);
    }
    check_changes_of_members(&totals);
}

fn check_changes_of_members(Totals { situations, .. }: &Totals) {
    for situation in [
        "it is added",
        "it was removed",
        "it is replaced",
        "it recovers the cluster without a loss",
        "it recovers the cluster with a possible loss",
        "it has found the new group",
    ] {
        let occurred = situations.contains_key(situation);
        assert!(seeds().count() <= 100 || occurred, "this never occurred: {situation}");
    }
}

#[test]
fn membership_in_mode_off() {
    members_come_and_go(Mode::Off, false);
}

/// In this run, a standby whose guard hangs receives the last commits after its last status.
#[test]
fn a_standby_that_is_slow_to_promise_is_awaited() {
    Sim::with(10151, Settings::default()).with_membership().run().unwrap();
}

#[test]
fn membership_in_mode_quorum() {
    members_come_and_go(Mode::Quorum, false);
}

// tier: basic gate deploy
#[test]
fn membership_in_mode_quorum_strict() {
    members_come_and_go(Mode::Quorum, true);
}

#[test]
fn membership_without_beats() {
    check_changes_of_members(&run_without_beats(
        &in_mode(Mode::Quorum, true),
        Sim::with_membership,
    ));
}

#[test]
fn a_recovery_during_a_rewind_loses_no_more_than_announced() {
    let totals = run_all(&in_mode(Mode::Quorum, false), Sim::with_recoveries_during_rewinds);
    let occurred = totals.situations.contains_key("it recovers the cluster during a rewind");
    assert!(seeds().count() <= 100 || occurred, "only these occurred: {:?}", totals.situations);
}

fn an_operator_makes_mistakes(mode: Mode, is_strict: bool) {
    let Totals { situations, .. } = run_all(&in_mode(mode, is_strict), Sim::with_careless_operator);
    for situation in [
        "it rejects another group",
        "it stops for another side",
        "its Raft directory is moved away",
        "it restarts without its tablespace",
    ] {
        let occurred = situations.contains_key(situation);
        assert!(seeds().count() <= 100 || occurred, "this never occurred: {situation}");
    }
}

#[test]
fn mistakes_in_mode_off() {
    an_operator_makes_mistakes(Mode::Off, false);
}

#[test]
fn mistakes_in_mode_quorum() {
    an_operator_makes_mistakes(Mode::Quorum, false);
}

// tier: basic gate deploy
#[test]
fn mistakes_in_mode_quorum_strict() {
    an_operator_makes_mistakes(Mode::Quorum, true);
}

#[test]
fn mistakes_in_mode_on_strict() {
    an_operator_makes_mistakes(Mode::On, true);
}

#[test]
fn membership_in_mode_on_strict() {
    members_come_and_go(Mode::On, true);
}

#[test]
fn failover_delay_loses_no_acknowledged_commit() {
    let mut settings = in_mode(Mode::Quorum, false);
    settings.failover_delay.ms = 10_000;
    let acknowledged = run_all(&settings, Sim::with_membership).acknowledged;
    assert!(seeds().count() <= 100 || acknowledged > 10_000, "only {acknowledged} commits");
}

#[test]
fn failback_loses_no_acknowledged_commit() {
    let mut settings = in_mode(Mode::Quorum, false);
    // The faults leave no time for the shortest wait that a user can set.
    settings.failback_after.ms = 50;
    let acknowledged = run_all(&settings, Sim::with_preferred_member).acknowledged;
    assert!(seeds().count() <= 100 || acknowledged > 10_000, "only {acknowledged} commits");
}

fn check_early_elections(Totals { situations, .. }: &Totals) {
    for situation in
        ["its guard suspends PostgreSQL", "PostgreSQL continues", "it opens an early election"]
    {
        assert!(
            seeds().count() <= 100 || situations.contains_key(situation),
            "this never occurred: {situation}"
        );
    }
}

#[test]
fn early_elections_in_mode_off() {
    let mut settings = Settings::default();
    settings.failover_after.ms = Some(700);
    check_early_elections(&run_all(&settings, identity));
}

fn sites_change(settings: &Settings, prepare: fn(Sim) -> Sim) {
    let Totals { situations, .. } = run_all(settings, prepare);
    assert!(seeds().count() < 20 || situations.contains_key("it leads at another site"));
}

#[test]
fn two_sites_and_a_careless_operator() {
    sites_change(&in_mode(Mode::Quorum, true), |sim| sim.with_sites(2).with_careless_operator());
}

#[test]
fn three_sites_and_a_careless_operator() {
    sites_change(&in_mode(Mode::On, false), |sim| sim.with_sites(3).with_careless_operator());
}

// tier: basic gate deploy
#[test]
fn each_layout_keeps_both_promises_and_runs_everyday_commands() {
    let totals = run_seeds(Sim::with_drawn_layout);
    check_exceptions(&totals, 10);
    check_commits(&totals);
}

/// In this run, a full disk keeps the standby leader from recording the origin of its data.
#[test]
fn a_standby_leader_that_fails_before_its_promotion_is_elected() {
    assert_eq!(Sim::with_drawn_layout(12816).run().unwrap().exception, None);
}

/// In this run, the standby leader regains its role after it has failed to follow its successor.
#[test]
fn a_failed_change_of_the_upstream_server_is_undone() {
    Sim::with_drawn_layout(14102).run().unwrap();
}

// tier: basic gate deploy
#[test]
fn a_standby_cluster_follows_its_source_and_is_promoted() {
    let Totals { situations, .. } = run_seeds(|seed| {
        Sim::with(
            seed,
            of_standby_cluster(in_mode([Mode::Quorum, Mode::Off][seed as usize % 2], false)),
        )
        .with_source()
        .with_support()
    });
    assert!(seeds().count() < 100 || situations.contains_key("it is promoted during the faults"));
}

fn in_drawn_mode(seed: u64) -> Settings {
    let modes = [
        (Mode::Off, false),
        (Mode::On, false),
        (Mode::On, true),
        (Mode::Quorum, false),
        (Mode::Quorum, true),
    ];
    let (mode, is_strict) = modes[seed as usize % modes.len()];
    in_mode(mode, is_strict)
}

fn with_lasting_faults(seed: u64, has_sites: bool) -> Sim {
    let sim = Sim::with(seed, in_drawn_mode(seed));
    if has_sites { sim.with_sites(2) } else { sim }.with_support().with_lasting_faults()
}

#[test]
fn rare_outages_end() {
    for (seed, has_sites, what) in [
        (
            876,
            false,
            "a leader that admitted no client has begun before the timeline of the quorum",
        ),
        (2573, false, "the only other candidate has failed once, too, and has diverged"),
        (85, false, "the last status of the donor is from its inspection"),
        (9535, false, "the leader cannot restart, and its standby is on an earlier timeline"),
        (12699, false, "a member with foreign data has a place in the quorum"),
        (630, true, "the only other candidate has failed once, too, and has less WAL"),
        (1324, true, "after a move to another site has failed, the only standby needs a rewind"),
    ] {
        with_lasting_faults(seed, has_sites)
            .run()
            .unwrap_or_else(|trace| panic!("{what}: {trace}"));
    }
}

fn writes_resume(has_sites: bool) {
    let totals = run_seeds(|seed| with_lasting_faults(seed, has_sites));
    check_exceptions(&totals, 30);
    assert!(
        seeds().count() <= 100 || totals.jobs.contains_key("AddWal"),
        "no member has fetched WAL"
    );
}

// tier: basic gate deploy
#[test]
fn writes_resume_despite_lasting_faults() {
    writes_resume(false);
}

// tier: basic gate deploy
#[test]
fn writes_resume_with_two_sites() {
    writes_resume(true);
}

fn with_gray_faults(seed: u64) -> Sim {
    let sim = Sim::with(seed, in_drawn_mode(seed)).with_support().with_gray_faults();
    if seed.is_multiple_of(5) { sim.with_lasting_faults() } else { sim }
}

// tier: basic gate deploy
#[test]
fn writes_resume_despite_gray_faults() {
    check_exceptions(&run_seeds(with_gray_faults), 30);
}

#[test]
fn an_election_awaits_a_candidate_that_restarts_with_fetched_wal() {
    with_gray_faults(10090).run().unwrap_or_else(|trace| panic!("{trace}"));
}

/// The seed chooses one of the other variants. Their number has no common divisor with that of the modes, and is odd.
fn during_an_upgrade(seed: u64, level: u32) -> Sim {
    let sim = Sim::at_level(seed, in_drawn_mode(seed), level);
    match seed % 9 {
        0 => sim.with_support(),
        1 => sim.with_support().with_lasting_faults(),
        2 => sim.with_sites(2).with_support().with_lasting_faults(),
        3 => sim.with_membership().with_support(),
        4 => sim.with_careless_operator().with_support(),
        5 => sim.with_changing_settings().with_restores().with_support(),
        6 => sim.with_sequences().with_support(),
        7 => sim.with_upgrades().with_support(),
        _ => Sim::with_drawn_layout_at_level(seed, level),
    }
}

// tier: basic gate deploy
#[test]
fn rolling_upgrade_from_the_previous_version() {
    let totals = run_seeds(|seed| during_an_upgrade(seed, PREVIOUS_LEVEL));
    check_exceptions(&totals, 10);
    check_commits(&totals);
    let count = |situation| totals.situations.get(situation).copied().unwrap_or(0);
    let (raised, in_elections) = (
        count("it raises the feature level"),
        count("it raises the feature level during an election"),
    );
    assert!(
        seeds().count() < 5 || raised * 2 > seeds().count(),
        "the level rose only {raised} times"
    );
    assert!(seeds().count() <= 100 || in_elections > 0, "the level never rose during an election");
}
