//! The record of `howdah migrate`.

use howdah_core::cluster::command::AdvanceMigration;
use howdah_core::cluster::migration::{MigrationChange as C, MigrationStage as S};
use howdah_core::text::Diagnostic;
use howdah_testkit::situations::Situation;

const FINISH: C = C::Finish { max_pause_ms: 1, has_way_back: false };

/// Returns the stage afterwards.
fn advance(cluster: &mut Situation, change: C) -> S {
    let seen = cluster.state.migrations.get("shop").map_or(0, |migration| migration.step);
    let (epoch, at) = (cluster.state.epoch(), cluster.wall);
    cluster
        .state
        .apply(1000, AdvanceMigration { database: "shop".into(), epoch, seen, change, at }.into());
    cluster.state.migrations["shop"].stage
}

fn replicating() -> Situation {
    let mut cluster = Situation::healthy();
    let (excluded_extensions, excluded_objects) = Default::default();
    advance(&mut cluster, C::Begin { id: 1, excluded_extensions, excluded_objects });
    advance(&mut cluster, C::Prepared);
    cluster
}

#[test]
fn only_a_comparison_since_the_last_election_permits_the_pause() {
    let mut cluster = replicating();
    assert_eq!(advance(&mut cluster, FINISH), S::Replicating);
    advance(&mut cluster, C::Compared);
    cluster.state.migrations.get_mut("shop").unwrap().attended_in.0 -= 1;
    cluster.state.changes.clear();
    for change in [FINISH, C::Attended, FINISH, C::Compared] {
        assert_eq!(advance(&mut cluster, change), S::Replicating);
    }
    assert_eq!(advance(&mut cluster, FINISH), S::Finishing);
}

#[test]
fn a_pause_is_either_given_up_or_decided() {
    let pausing = || {
        let mut cluster = replicating();
        [C::Compared, FINISH, C::Pause]
            .into_iter()
            .for_each(|change| _ = advance(&mut cluster, change));
        cluster
    };
    let (mut given_up, mut decided) = (pausing(), pausing());
    for change in [C::GiveUp(Diagnostic("a lock".into())), C::Decide, C::Open] {
        assert_eq!(advance(&mut given_up, change), S::Reopening);
    }
    for change in [C::Decide, C::Cancel, C::Reopened] {
        assert_eq!(advance(&mut decided, change), S::Decided);
    }
}
