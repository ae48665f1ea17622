//! The return of the lead to a member with a higher priority.

use howdah_core::cluster::command::SetPause;
use howdah_core::cluster::{ChangeKind, Unfit};
use howdah_core::report::FailbackWatch;
use howdah_core::status::FailbackStage;
use howdah_core::{MemberName, WallTime};
use howdah_testkit::situations::Situation;

const MINUTE_MS: u64 = 60_000;

/// n1 leads, and n2 is preferred.
fn cluster(after_ms: u64) -> Situation {
    let mut cluster = Situation { me: "n1".into(), ..Situation::healthy() };
    cluster.state.settings.failback_after.ms = after_ms;
    cluster.state.members.get_mut(&"n2".into()).expect("a member").tags.failover_priority = 2;
    cluster
}

fn stage_after(
    ms: u64,
    cluster: &mut Situation,
    watch: &mut FailbackWatch,
) -> Option<FailbackStage> {
    cluster.pass(ms);
    ["n1", "n2", "n3"].into_iter().for_each(|name| cluster.status(name, |_| ()));
    watch.observe(&cluster.view(), cluster.wall).map(|failback| failback.stage)
}

#[test]
fn a_lapse_begins_the_wait_again_and_an_activity_only_delays_it() {
    let (mut cluster, mut watch) = (cluster(MINUTE_MS), FailbackWatch::default());
    let in_a_minute =
        |cluster: &Situation| Some(FailbackStage::Until(WallTime(cluster.wall.0 + MINUTE_MS)));
    assert_eq!(stage_after(0, &mut cluster, &mut watch), in_a_minute(&cluster));
    let set_damaged = |cluster: &mut Situation, is_damaged: bool| {
        let tags = &mut cluster.state.members.get_mut(&"n2".into()).unwrap().tags.other;
        tags.clear();
        tags.extend(is_damaged.then(|| (Unfit::DamagedPages.tag().to_owned(), "true".to_owned())));
    };
    set_damaged(&mut cluster, true);
    assert!(matches!(
        stage_after(MINUTE_MS, &mut cluster, &mut watch),
        Some(FailbackStage::Blocked(_))
    ));
    set_damaged(&mut cluster, false);
    assert_eq!(stage_after(0, &mut cluster, &mut watch), in_a_minute(&cluster));
    cluster.apply(SetPause { paused: true, at: cluster.wall });
    assert!(matches!(
        stage_after(MINUTE_MS, &mut cluster, &mut watch),
        Some(FailbackStage::Blocked(_))
    ));
    cluster.apply(SetPause { paused: false, at: cluster.wall });
    assert_eq!(stage_after(0, &mut cluster, &mut watch), Some(FailbackStage::Due));
}

#[test]
fn without_the_setting_there_is_only_advice_and_without_a_priority_nothing() {
    let (mut cluster, mut watch) = (cluster(0), FailbackWatch::default());
    assert_eq!(stage_after(0, &mut cluster, &mut watch), None);
    assert_eq!(
        stage_after(60 * MINUTE_MS, &mut cluster, &mut watch),
        Some(FailbackStage::LeftToOperator)
    );
    cluster.state.members.get_mut(&"n1".into()).unwrap().tags.failover_priority = 2;
    assert_eq!(stage_after(0, &mut cluster, &mut watch), None);
}

#[test]
fn a_member_that_crashes_whenever_it_leads_takes_over_few_times_a_day() {
    let mut state = cluster(5 * MINUTE_MS).state;
    let (preferred, mut crash) = (MemberName::from("n2"), state.changes[0].clone());
    (crash.kind, crash.from, crash.to) =
        (ChangeKind::Election, Some(preferred.clone()), "n1".into());
    let (mut now_ms, mut takeovers) = (crash.at.0, Vec::new());
    state.changes.clear();
    while takeovers.len() < 50 {
        now_ms += howdah_core::millis(state.failback_wait(&preferred, WallTime(now_ms)).unwrap());
        takeovers.push(now_ms);
        now_ms += MINUTE_MS;
        crash.at = WallTime(now_ms);
        state.changes.push_back(crash.clone());
    }
    let tenth_is_a_day_later = |times: &[u64]| times[9] - times[0] > 24 * 60 * MINUTE_MS;
    assert!(takeovers.windows(10).all(tenth_is_a_day_later), "{takeovers:?}");
}
