//! Disturbs a switchover between two sites at each moment, and lets the first site fail while the link is broken.

// tier: basic gate

use std::time::Duration;

use howdah_core::Settings;
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::cluster::sync::Mode;
use howdah_testkit::short_or_long;
use howdah_testkit::sim::Fault::{Isolation, MachineCrash};
use howdah_testkit::sim::Sim;
use howdah_testkit::sim::trial::{Disturbance, FOR_GOOD};

/// Without a disturbance, a switchover and the move of the voters are over within this number of steps of time.
const STEPS: u32 = 60;
const LEADER_IS_LOST: Disturbance = Disturbance(MachineCrash, "n1", FOR_GOOD);
const TARGET_IS_LOST: Disturbance = Disturbance(MachineCrash, "d1", FOR_GOOD);
pub const NEIGHBORS_ARE_LOST: Disturbance = Disturbance(MachineCrash, "d2 d3", FOR_GOOD);
pub const SITE_RESTARTS: Disturbance =
    Disturbance(MachineCrash, "n1 n2 n3", Duration::from_secs(5));

type Site = Result<Option<&'static str>, String>;

pub fn trial(synchronous_mode: Mode, synchronous_mode_strict: bool) -> Sim {
    let settings = Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() };
    Sim::settled(settings, "n1 n2 n3 d1 d2 d3").unwrap_or_else(|trace| panic!("{trace}"))
}

/// A copy of the cluster in which a switchover to d1 has just been requested.
pub fn moving(cluster: &Sim) -> Sim {
    let mut sim = cluster.clone();
    assert_eq!(sim.request(ActivityRequest::Switchover), Some(true));
    sim
}

pub fn without_link(cluster: &Sim, disturbance: Disturbance) -> Site {
    let cut = cluster.disturbed(0, Disturbance(Isolation, "d1 d2 d3", FOR_GOOD))?;
    cut.disturbed(0, disturbance)?.writable_site()
}

#[test]
fn one_failure_during_a_switchover_needs_no_operator() {
    let link_breaks = Disturbance(Isolation, "d1 d2 d3", Duration::from_secs(20));
    for (mode, is_strict) in
        [(Mode::Quorum, true), (Mode::Off, false)].into_iter().take(short_or_long(1, 2))
    {
        let cluster = trial(mode, is_strict);
        assert_eq!(moving(&cluster).writable_site(), Ok(Some("dr")));
        for disturbance in [LEADER_IS_LOST, TARGET_IS_LOST, link_breaks] {
            let run = |step| match moving(&cluster)
                .disturbed(step, disturbance)
                .and_then(Sim::writable_site)
            {
                Ok(Some(site)) => site,
                other => panic!("{disturbance:?} at step {step}: {other:?}"),
            };
            let sites: Vec<_> = (0..STEPS).step_by(short_or_long(58, 2)).map(run).collect();
            assert!(matches!(sites[..], ["main", .., "dr"]), "{disturbance:?}: {sites:?}");
        }
    }
}

#[test]
fn without_the_link_a_site_fails_over_but_waits_after_a_restart() {
    let cluster = trial(Mode::Quorum, false);
    assert_eq!(without_link(&cluster, LEADER_IS_LOST), Ok(Some("main")));
    assert_eq!(without_link(&cluster, SITE_RESTARTS), Ok(None));
}

#[test]
fn after_a_recovery_only_the_site_of_the_survivors_may_lead() {
    let able = trial(Mode::Quorum, false).may_lead_after_recovery();
    assert_eq!(able, ["d1", "d2", "d3"].map(Into::into));
}

#[test]
fn in_strict_mode_the_old_site_takes_over_again_if_the_new_leader_gets_no_standby() {
    let sim = moving(&trial(Mode::Quorum, true)).disturbed(0, NEIGHBORS_ARE_LOST).unwrap();
    assert_eq!(sim.writable_site(), Ok(Some("main")));
}

#[test]
fn members_that_were_down_do_not_prove_that_their_site_was_not_recovered() {
    let sim = trial(Mode::Quorum, true).disturbed(0, TARGET_IS_LOST).unwrap();
    let others_restart = Disturbance(MachineCrash, "n1 n2 n3 d2 d3", Duration::from_secs(5));
    assert_eq!(sim.disturbed(0, others_restart).unwrap().writable_site(), Ok(None));
}
