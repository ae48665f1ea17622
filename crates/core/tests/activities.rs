//! Each request meets each activity: in a dry run, in the log, in the simulation, and in the manual.
// tier: basic gate

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use howdah_core::cluster::plans::recovery::RecoveryPlan;
use howdah_core::cluster::rules::activity::ActivityRequest::*;
use howdah_core::cluster::rules::activity::{Activity, ActivityRequest, Ruling};
use howdah_core::cluster::sync::Mode;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::standby_cluster::of_standby_cluster;
use howdah_testkit::sim::trial::{Disturbance, FOR_GOOD};
use howdah_testkit::sim::{Fault, Sim};
use howdah_testkit::situations::assert_golden;

const INTRODUCTION: &str = "# Operations that exclude each other

<!-- Generated from crates/core/src/cluster/rules/activity/. To update: UPDATE_GOLDENFILES=1 cargo nextest run -p howdah-core activities:: -->

Each section names an activity, and the requests that it refuses or that end it. It permits all others, although their own
preconditions still apply. `--dry-run` gives the same answer as the command. No activity refuses `howdah failover`.
";

const REQUESTS: [(ActivityRequest, &str); 22] = [
    (Restore, "`restore`"),
    (Upgrade, "`upgrade`"),
    (Undo, "`upgrade --undo`"),
    (FinishUpgrade, "`upgrade --finish`"),
    (Pause, "`pause`"),
    (Resume, "`resume`"),
    (Restart, "`restart`"),
    (AgentRestart, "`restart --agents`"),
    (Switchover, "`switchover`"),
    (Failover, "`failover`"),
    (Backup, "backups"),
    (Apply, "`apply`"),
    (Settings, "`edit-config`"),
    (Removal, "`member remove`"),
    (KeeperRemoval, "`member remove` of a keeper"),
    (Fence, "`fence`, `unfence`"),
    (Lease, "elections"),
    (Migrate, "`migrate`"),
    (Reinit, "`reinit`"),
    (Drill, "`drill`"),
    (Provision, "changes of roles and passwords"),
    (Unattended, "schedules, `apply_file`"),
];

/// Each activity, in a cluster where it has just begun. Most of them occur twice, because some requests need an earlier upgrade.
fn activities() -> Vec<(Activity, Sim)> {
    let quorum = howdah_core::Settings { synchronous_mode: Mode::Quorum, ..Default::default() };
    let plain = Sim::settled(quorum.clone(), "n1 n2 n3 n4").unwrap();
    let mut upgraded = crate::upgrades::upgrade(Mode::Quorum);
    upgraded.end_upgrade().unwrap();
    let mut all = vec![Sim::settled(of_standby_cluster(quorum), "n1 n2 n3 n4").unwrap()];
    for request in
        [Pause, Switchover, Restart, Apply, Removal, Backup, Restore, Upgrade, Undo, Migrate]
    {
        for mut sim in [plain.clone(), upgraded.clone()] {
            all.extend(sim.request(request).unwrap().then_some(sim));
        }
    }
    all.push(upgraded);
    let newest = |sim: &Sim| {
        sim.state().activities().min_by_key(|it| matches!(it, Activity::KeepsOldData(_)))
    };
    all.into_iter().map(|sim| (newest(&sim).unwrap(), sim)).collect()
}

#[test]
fn dry_run_and_log_agree_and_each_permitted_pair_ends_well() {
    let mut failures = Vec::new();
    let mut is_run_to_its_end = (0..short_or_long(16, 1)).cycle().map(|turn| turn == 0);
    for (activity, cluster) in activities() {
        let state = cluster.state();
        for (request, _) in REQUESTS {
            let (mut sim, pair) = (cluster.clone(), format!("{request:?} during {activity:?}"));
            let is_permitted = state.permits(request);
            if is_permitted
                && matches!(request, Undo | FinishUpgrade)
                && state.upgrades.way_back().is_none()
            {
                continue;
            }
            // While all members are fenced, a failover has no candidate.
            let lacks_candidate = request == Failover && state.awaits_other_data();
            assert_eq!(sim.dry_run(request), is_permitted && !lacks_candidate, "dry run of {pair}");
            assert_ne!(sim.request(request), Some(!is_permitted), "{pair} in the log");
            if is_permitted {
                let remains = sim.state().activities().any(|it| it == activity);
                assert!(!remains || activity.answer(request) != Ruling::Cancel, "{pair}");
                if is_run_to_its_end.next() == Some(true) {
                    let trace = sim.finish_activities().err();
                    failures.extend(trace.map(|trace| format!("{pair}: {trace}")));
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn the_manual_says_what_the_table_and_a_recovery_do() {
    let (mut page, mut seen) = (INTRODUCTION.to_owned(), BTreeSet::new());
    for (activity, sim) in activities().into_iter().filter(|(it, _)| seen.insert(it.in_manual())) {
        let outlasts = |lost: &str| {
            let plan = RecoveryPlan { lost: [lost.into()].into(), ..RecoveryPlan::default() };
            let after = sim.state().after_recovery(&plan, &[]).0;
            assert_eq!(after.fenced.is_empty(), !after.awaits_other_data(), "{activity:?}");
            after.activities().any(|it| it == activity)
        };
        let in_recovery = match (outlasts("n1"), outlasts("n2")) {
            (false, _) => "\n`howdah recover` ends it.",
            (true, false) => "\n`howdah recover` ends it if its member is declared lost.",
            (true, true) => "",
        };
        let mut rows = BTreeMap::<String, Vec<&str>>::new();
        for (request, name) in REQUESTS {
            let answer = match activity.answer(request) {
                Ruling::Allow => continue,
                Ruling::Replace | Ruling::Cancel => "ends this activity".to_owned(),
                Ruling::Refuse(why) => format!("refused: {why}"),
            };
            rows.entry(answer).or_default().push(name);
        }
        let (heading, if_lost) = activity.in_manual();
        page += &format!("\n## {heading}\n\n| request | answer |\n|---|---|\n");
        page.extend(rows.iter().map(|(it, names)| format!("| {} | {it} |\n", names.join(", "))));
        page += &format!("\n{if_lost}{in_recovery}\n");
    }
    assert_golden(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/activities.md"), &page);
}

#[test]
fn the_forecast_of_a_takeover_comes_true_in_each_layout() {
    for (members, down, tagged, expected) in [
        ("n1 n2 n3", "", "", "n2, n3"),
        ("n1 n2 n3", "n3", "", ""),
        ("n1 n2 n3", "", "n2", "n3"),
        ("n1 n2 w", "", "", "n2"),
        ("n1 n2 w", "", "n2", ""),
        ("n1 n2 n3 n4 n5", "n2", "n3", "n4, n5"),
        ("n1 n2 d1 d2", "", "", ""),
        ("n1 n2 w d1 d2", "d1 d2", "", "n2"),
    ] {
        for synchronous_mode in
            short_or_long(vec![Mode::Quorum], vec![Mode::Off, Mode::On, Mode::Quorum])
        {
            let settings = howdah_core::Settings { synchronous_mode, ..Default::default() };
            let mut sim = Sim::settled(settings, members).unwrap();
            sim.tag(&tagged.into(), |tags| tags.nofailover = true);
            sim = sim.disturbed(0, Disturbance(Fault::MachineCrash, down, FOR_GOOD)).unwrap();
            sim.run_for(Duration::from_secs(20)).unwrap();
            let named = sim.check_takeover().unwrap_or_else(|trace| panic!("{members}: {trace}"));
            assert_eq!(howdah_core::text::list(&named), expected, "{members}, {synchronous_mode}");
        }
    }
}
