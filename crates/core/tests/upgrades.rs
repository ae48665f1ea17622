//! A major upgrade and its undo survive a disturbance at each moment.

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::sync::choose::Mode;
use howdah_core::cluster::upgrade::WayBack;
use howdah_testkit::sim::upgrade_trials::{Disturbance, STEPS, UpgradeTrial, Victim};

pub fn upgrade() -> UpgradeTrial {
    UpgradeTrial::upgrade(Settings { synchronous_mode: Mode::Quorum, ..Settings::default() })
        .expect("the cluster becomes healthy")
}

/// The results with this disturbance at each moment.
pub fn outcomes(
    trial: &UpgradeTrial,
    disturbance: Disturbance,
) -> Result<Vec<(Option<WayBack>, usize)>, String> {
    let run = |steps| {
        trial
            .run(Some((steps, disturbance)))
            .map_err(|trace| format!("{disturbance:?} after {steps} steps: {trace}"))
    };
    (0..STEPS).map(run).collect()
}

#[test]
fn an_upgrade_ends_on_one_version_after_any_disturbance() {
    let trial = upgrade();
    assert_eq!(trial.run(None).unwrap_or_else(|trace| panic!("{trace}")), (Some(WayBack::Open), 0));
    for disturbance in Disturbance::all().into_iter().chain([Disturbance::LeaderIsLost]) {
        let outcomes = outcomes(&trial, disturbance).unwrap_or_else(|trace| panic!("{trace}"));
        let cancelled = outcomes.iter().filter(|(way_back, _)| way_back.is_none()).count();
        match disturbance {
            Disturbance::MachineCrashes(Victim::Leader | Victim::All) => {
                assert!((1..outcomes.len()).contains(&cancelled), "{disturbance:?}: {outcomes:?}");
            }
            Disturbance::MachineCrashes(Victim::Standby) => assert_eq!(cancelled, 0),
            Disturbance::StandbyLags => assert_eq!(outcomes[0], (Some(WayBack::Open), 1)),
            _ => {}
        }
    }
}

/// Only one of n2 and n3 is needed. `ttl` is 5 s, and the leader would cancel the upgrade after 27 s.
#[test]
fn a_standby_is_copied_only_if_it_links_much_more_slowly_than_the_others() {
    let trial = upgrade();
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
        let outcome = trial.with_linking(seconds.map(Duration::from_secs)).run(None);
        let outcome = outcome.unwrap_or_else(|trace| panic!("{seconds:?}: {trace}"));
        assert_eq!(outcome, (Some(WayBack::Open), copies), "{seconds:?}");
    }
}

#[test]
fn an_undo_ends_on_one_version_after_any_disturbance() {
    let trial = upgrade().undo().unwrap();
    assert_eq!(
        trial.run(None).unwrap_or_else(|trace| panic!("{trace}")),
        (Some(WayBack::Taken), 3)
    );
    for disturbance in Disturbance::all() {
        let outcomes = outcomes(&trial, disturbance).unwrap_or_else(|trace| panic!("{trace}"));
        assert!(
            outcomes.iter().all(|(way_back, _)| *way_back == Some(WayBack::Taken)),
            "{disturbance:?}"
        );
    }
}
