//! A major upgrade and its undo survive a disturbance at each moment.

// tier: basic gate

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::sync::Mode;
use howdah_core::cluster::upgrade::WayBack;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::Fault::{AgentCrash, Isolation, Lag, MachineCrash};
use howdah_testkit::sim::Sim;
use howdah_testkit::sim::trial::{DOWNTIME, Disturbance, FOR_GOOD};

/// Without a disturbance, an upgrade and an undo are over within this number of steps of time.
const STEPS: u32 = 50;
const ALL: &str = "n1 n2 n3 n4";
pub const STANDBY_LAGS: Disturbance = Disturbance(Lag, "n2", DOWNTIME);
pub const LEADER_IS_LOST: Disturbance = Disturbance(MachineCrash, "n1", FOR_GOOD);

/// n1 leads, and n4 is the keeper. The request has just been made.
pub fn upgrade(synchronous_mode: Mode) -> Sim {
    let settings = Settings { synchronous_mode, ..Settings::default() };
    let mut sim = Sim::settled(settings, ALL).expect("the cluster becomes healthy");
    sim.request(ActivityRequest::Upgrade);
    sim
}

pub fn undo(mode: Mode) -> Sim {
    let mut sim = upgrade(mode);
    sim.end_upgrade().expect("the upgrade succeeds");
    sim.request(ActivityRequest::Undo);
    sim
}

fn disturbances() -> impl Iterator<Item = Disturbance> {
    let each =
        |names| [AgentCrash, MachineCrash, Isolation].map(|it| Disturbance(it, names, DOWNTIME));
    ["n1", "n2", "n4", ALL].into_iter().flat_map(each).chain([STANDBY_LAGS])
}

/// The results with this disturbance at each moment.
pub fn outcomes(sim: &Sim, what: Disturbance) -> Result<Vec<(Option<WayBack>, usize)>, String> {
    let run = |steps| {
        let outcome = sim.disturbed(steps, what)?.end_upgrade();
        outcome.map_err(|trace| format!("{what:?} after {steps} steps: {trace}"))
    };
    (0..STEPS).step_by(short_or_long(48, 1)).map(run).collect()
}

#[test]
fn an_upgrade_ends_on_one_version_after_any_disturbance() {
    let trial = upgrade(Mode::Quorum);
    assert_eq!(trial.clone().end_upgrade().unwrap(), (Some(WayBack::Open), 0));
    for disturbance in disturbances().chain([LEADER_IS_LOST]) {
        let outcomes = outcomes(&trial, disturbance).unwrap_or_else(|trace| panic!("{trace}"));
        let cancelled = outcomes.iter().filter(|(way_back, _)| way_back.is_none()).count();
        match disturbance {
            Disturbance(MachineCrash, "n1" | ALL, DOWNTIME) => {
                assert!((1..outcomes.len()).contains(&cancelled), "{disturbance:?}: {outcomes:?}");
            }
            Disturbance(MachineCrash, "n2", _) => assert_eq!(cancelled, 0),
            STANDBY_LAGS => assert_eq!(outcomes[0], (Some(WayBack::Open), 1)),
            _ => {}
        }
    }
}

/// Only one of n2 and n3 is needed. `ttl` is 5 s, and the leader would cancel the upgrade after 27 s.
#[test]
fn a_standby_is_copied_only_if_it_links_much_more_slowly_than_the_others() {
    let trial = upgrade(Mode::Quorum);
    let table = [
        ([0, 0, 4], 0),
        ([0, 0, 6], 1),
        ([4, 4, 8], 0),
        ([8, 8, 9], 0),
        ([8, 8, 15], 0),
        ([8, 8, 18], 1),
        ([22, 22, 23], 0),
        ([22, 22, 30], 1),
    ];
    for (seconds, copies) in table {
        let outcome = trial.clone().with_linking(seconds.map(Duration::from_secs)).end_upgrade();
        let outcome = outcome.unwrap_or_else(|trace| panic!("{seconds:?}: {trace}"));
        assert_eq!(outcome, (Some(WayBack::Open), copies), "{seconds:?}");
    }
}

#[test]
fn an_undo_ends_on_one_version_after_any_disturbance() {
    let trial = undo(Mode::Quorum);
    assert_eq!(trial.clone().end_upgrade().unwrap(), (Some(WayBack::Taken), 3));
    for disturbance in disturbances() {
        let outcomes = outcomes(&trial, disturbance).unwrap_or_else(|trace| panic!("{trace}"));
        assert!(
            outcomes.iter().all(|(way_back, _)| *way_back == Some(WayBack::Taken)),
            "{disturbance:?}"
        );
    }
}
