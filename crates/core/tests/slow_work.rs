//! Work that grows with the data can take minutes. That is no fault, so it must not end a lease.

// tier: basic gate

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::sync::Mode;
use howdah_core::cluster::upgrade::WayBack;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::{KINDS_OF_WORK, Sim};

/// Longer than `primary_start_timeout`, which limits only the start itself.
const UPGRADE_STEP: Duration = Duration::from_secs(400);
const OTHER_WORK: Duration = Duration::from_secs(180);
/// Longer than the limits that follow from `ttl`.
const SHORT: Duration = Duration::from_secs(25);
/// The kinds of work from this one on are the steps of an upgrade.
const FIRST_UPGRADE_STEP: usize = 9;

/// A healthy cluster for each kind of work, in which that kind is slow.
fn slow_clusters() -> impl Iterator<Item = (usize, Sim)> {
    let settings = Settings { synchronous_mode: Mode::Quorum, ..Settings::default() };
    let sim = Sim::settled(settings, "n1 n2 n3 n4").expect("the cluster becomes healthy");
    (0..KINDS_OF_WORK).map(move |kind| {
        let takes = if kind < FIRST_UPGRADE_STEP { OTHER_WORK } else { UPGRADE_STEP };
        (kind, sim.clone().with_slow_work(kind, short_or_long(SHORT, takes)))
    })
}

fn way_back(sim: &Sim) -> Option<WayBack> {
    sim.state().upgrades.last.as_ref().map(|last| last.way_back)
}

#[test]
fn a_slow_upgrade_and_its_undo_succeed() {
    for (kind, mut sim) in slow_clusters() {
        sim.request_long_upgrade(Some("n4".into()));
        sim.end_without_fault().unwrap_or_else(|trace| panic!("upgrade, work {kind}: {trace}"));
        assert_eq!(way_back(&sim), Some(WayBack::Open), "work {kind}");
        sim.request(ActivityRequest::Undo);
        sim.end_without_fault().unwrap_or_else(|trace| panic!("undo, work {kind}: {trace}"));
        assert_eq!(way_back(&sim), Some(WayBack::Taken), "work {kind}");
    }
}

#[test]
fn the_leader_continues_after_an_upgrade_that_was_too_slow() {
    for (kind, mut sim) in slow_clusters().skip(FIRST_UPGRADE_STEP) {
        sim.request(ActivityRequest::Upgrade);
        sim.end_without_fault().unwrap_or_else(|trace| panic!("work {kind}: {trace}"));
    }
}

#[test]
fn slow_maintenance_causes_no_election() {
    use ActivityRequest::{Reinit, Restart, Switchover};
    for (kind, sim) in slow_clusters().take(FIRST_UPGRADE_STEP) {
        for request in [Switchover, Restart, Reinit] {
            let mut sim = sim.clone();
            sim.request(request);
            let ended = sim.end_without_fault();
            ended.unwrap_or_else(|trace| panic!("{request:?}, work {kind}: {trace}"));
        }
    }
}
