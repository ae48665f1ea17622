//! Disturbs a switchover between two sites at each moment, and lets the first site fail while the link is broken.

use howdah_core::Settings;
use howdah_core::cluster::sync::choose::Mode;
use howdah_testkit::sim::sites::{Disturbance, STEPS, SiteTrial};

pub fn trial(synchronous_mode: Mode, synchronous_mode_strict: bool) -> SiteTrial {
    let settings = Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() };
    SiteTrial::new(settings).unwrap_or_else(|trace| panic!("{trace}"))
}

/// The site that accepts writes after the disturbance at each step.
fn outcomes(trial: &SiteTrial, disturbance: Disturbance) -> Result<Vec<&'static str>, String> {
    let run = |step| {
        trial
            .switch_over(Some((step, disturbance)))
            .map_err(|trace| format!("{disturbance:?} at step {step}: {trace}"))
    };
    (0..STEPS).step_by(2).map(run).collect()
}

#[test]
fn one_failure_during_a_switchover_needs_no_operator() {
    for trial in [trial(Mode::Quorum, true), trial(Mode::Off, false)] {
        assert_eq!(trial.switch_over(None), Ok("dr"));
        for disturbance in
            [Disturbance::SourceIsLost, Disturbance::TargetIsLost, Disturbance::LinkBreaks]
        {
            let sites = outcomes(&trial, disturbance).unwrap_or_else(|trace| panic!("{trace}"));
            assert_eq!(
                (sites.first(), sites.last()),
                (Some(&"main"), Some(&"dr")),
                "{disturbance:?}"
            );
        }
    }
}

#[test]
fn without_the_link_a_site_fails_over_but_waits_after_a_restart() {
    let trial = trial(Mode::Quorum, false);
    assert_eq!(trial.fail_without_link(false), Ok(Some("main")));
    assert_eq!(trial.fail_without_link(true), Ok(None));
}

#[test]
fn after_a_recovery_only_the_site_of_the_survivors_may_lead() {
    assert_eq!(
        trial(Mode::Quorum, false).may_lead_after_recovery(),
        ["d1", "d2", "d3"].map(Into::into)
    );
}

#[test]
fn in_strict_mode_the_old_site_takes_over_again_if_the_new_leader_gets_no_standby() {
    let planned = Some((0, Disturbance::NeighborsAreLost));
    assert_eq!(trial(Mode::Quorum, true).switch_over(planned), Ok("main"));
}

#[test]
fn members_that_were_down_do_not_prove_that_their_site_was_not_recovered() {
    assert_eq!(trial(Mode::Quorum, true).restart_without_d1(), Ok(None));
}
