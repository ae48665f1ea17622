//! Members of the previous release can decode each command that is proposed at their level, and this version can decode
//! each command that a release has stored.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
#![allow(clippy::disallowed_methods, reason = "the test reads and writes the source")]

mod names;

use std::collections::BTreeSet;

use howdah_core::cluster::command::{MembersTooOld, RaiseLevel, UpsertMember};
use howdah_core::level::{PREVIOUS_LEVEL, is_released};
use howdah_core::{
    ClusterState, Command, EventDetail, FEATURE_LEVEL, MemberRecord, Outcome, Rejection, WallTime,
};

const RELEASED: &str = include_str!("../../src/level/released.txt");

/// Each command, as the first release that had it in this form writes it to the log.
const COMMANDS: [&str; 5] = [
    include_str!("commands-0.2.0.jsonl"),
    include_str!("commands-0.3.0.jsonl"),
    include_str!("commands-0.4.0.jsonl"),
    include_str!("commands-0.5.0.jsonl"),
    include_str!("commands-0.6.0.jsonl"),
];

fn decode(json: &str) -> Command {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

/// To record a release, run this test with `RECORD_RELEASE=1`.
#[test]
fn each_released_variant_and_field_remains_and_each_new_one_can_be_detected() {
    let names = names::of_command();
    assert_eq!(names.unknown, [""; 0]);
    if std::env::var_os("RECORD_RELEASE").is_some() {
        let lines: Vec<String> = names.all.iter().map(|name| format!("{name}\n")).collect();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/level/released.txt");
        return std::fs::write(path, lines.concat()).unwrap();
    }
    let released: BTreeSet<String> = RELEASED.lines().map(str::to_owned).collect();
    let gone: Vec<_> = released.difference(&names.all).collect();
    assert!(
        gone.is_empty(),
        "logs may contain {gone:?}; if a type has a new name, use it in released.txt"
    );
    let undetected: Vec<_> = names.hidden.difference(&released).collect();
    assert!(
        undetected.is_empty(),
        "`untagged` or `flatten` hides {undetected:?} from `is_released`"
    );
}

#[test]
fn every_released_command_keeps_its_json() {
    let mut names = BTreeSet::new();
    for json in COMMANDS.iter().flat_map(|commands| commands.lines()) {
        let command = decode(json).for_level(PREVIOUS_LEVEL).expect(json);
        assert_eq!(serde_json::to_string(&command).unwrap(), json);
        names.extend(json.split('"').nth(1));
    }
    let released = RELEASED.lines().filter_map(|name| name.strip_prefix("Command."));
    assert_eq!(names, released.collect());
}

#[test]
fn a_new_command_waits_for_the_new_level() {
    let command = Command::from(RaiseLevel { level: FEATURE_LEVEL });
    let refusal = MembersTooOld { required: FEATURE_LEVEL };
    assert_eq!(command.clone().for_level(PREVIOUS_LEVEL), Err(refusal));
    assert!(command.for_level(FEATURE_LEVEL).is_ok());
}

/// These types have the names of stored ones, as a later version would define them.
#[test]
fn a_new_variant_or_field_is_detected_at_any_depth() {
    #[derive(serde::Serialize)]
    enum PromotionStep {
        Refuse(Vec<Option<StandbyRefusal>>),
        Request {
            by: (),
            #[serde(skip_serializing_if = "Option::is_none")]
            comment: Option<()>,
        },
        Postpone,
    }
    #[derive(serde::Serialize)]
    enum StandbyRefusal {
        Interrupted,
        Postponed,
    }
    assert!(is_released(&PromotionStep::Refuse(vec![Some(StandbyRefusal::Interrupted)])));
    assert!(!is_released(&PromotionStep::Refuse(vec![None, Some(StandbyRefusal::Postponed)])));
    assert!(is_released(&PromotionStep::Request { by: (), comment: None }));
    assert!(!is_released(&PromotionStep::Request { by: (), comment: Some(()) }));
    assert!(!is_released(&PromotionStep::Postpone));
}

#[test]
fn the_level_rises_with_the_last_upgrade_and_then_excludes_older_members() {
    let register = |state: &mut ClusterState, name: &str, feature_level| {
        let member = MemberRecord { feature_level, ..MemberRecord::default() };
        state.apply(1, UpsertMember { name: name.into(), member, at: WallTime(0) }.into())
    };
    let mut state = ClusterState::default();
    for (name, level, of_cluster) in [
        ("n1", PREVIOUS_LEVEL, PREVIOUS_LEVEL),
        ("n2", FEATURE_LEVEL, PREVIOUS_LEVEL),
        ("n3", PREVIOUS_LEVEL, PREVIOUS_LEVEL),
        ("n1", FEATURE_LEVEL, PREVIOUS_LEVEL),
        ("n2", PREVIOUS_LEVEL, PREVIOUS_LEVEL),
        ("n2", FEATURE_LEVEL, PREVIOUS_LEVEL),
        ("n3", FEATURE_LEVEL, FEATURE_LEVEL),
    ] {
        assert_eq!(register(&mut state, name, level), Outcome::Applied);
        assert_eq!(state.feature_level, of_cluster, "after {name} has reported level {level}");
    }
    assert_eq!(state.events.back().unwrap().detail, EventDetail::MemberChanged);
    let too_old = Rejection::TooOld { member: "n3".into(), required: FEATURE_LEVEL };
    assert_eq!(register(&mut state, "n3", PREVIOUS_LEVEL), Outcome::Rejected(too_old));
}

#[test]
fn any_command_raises_the_level_when_no_older_member_is_left() {
    let members =
        [("n1".into(), MemberRecord { feature_level: FEATURE_LEVEL, ..MemberRecord::default() })]
            .into();
    let mut state =
        ClusterState { feature_level: PREVIOUS_LEVEL, members, ..ClusterState::default() };
    assert_eq!(state.apply(1, decode(r#"{"RetireNode":{"node_id":3}}"#)), Outcome::Applied);
    assert_eq!(state.feature_level, FEATURE_LEVEL);
}
