//! Members of the released versions can decode every command that claims their feature level.
//!
//! The files in `released/` describe these versions, and do not change. Each release adds its own.

use std::collections::{BTreeMap, BTreeSet};

use howdah_core::cluster::activity::{applying, job, schedule, sequence};
use howdah_core::cluster::command::{self, MembersTooOld, UpsertMember};
use howdah_core::cluster::election::eligibility;
use howdah_core::cluster::history::{event, incident, journal};
use howdah_core::cluster::{backup, lineage, membership, operation, record, sync, upgrade};
use howdah_core::level::{V0_1_0, V0_2_0, V0_3_0, V0_4_0, V0_5_0, Versioned};
use howdah_core::{
    ClusterState, Command, EventDetail, FEATURE_LEVEL, MemberRecord, Outcome, Rejection, WallTime,
};

/// The variants that each release has added, by their names in the source.
const RELEASES: [(u32, &str); 5] = [
    (V0_1_0, include_str!("released/variants-0.1.0.txt")),
    (V0_2_0, include_str!("released/variants-0.2.0.txt")),
    (V0_3_0, include_str!("released/variants-0.3.0.txt")),
    (V0_4_0, include_str!("released/variants-0.4.0.txt")),
    (V0_5_0, include_str!("released/variants-0.5.0.txt")),
];
/// Each command, as version 0.2.0 writes it to the log.
const COMMANDS: &str = include_str!("released/commands-0.2.0.jsonl");
/// These, and the commands that each later version has added.
const COMMANDS_BY_RELEASE: [(u32, &str); 4] = [
    (V0_2_0, COMMANDS),
    (V0_3_0, include_str!("released/commands-0.3.0.jsonl")),
    (V0_4_0, include_str!("released/commands-0.4.0.jsonl")),
    (V0_5_0, include_str!("released/commands-0.5.0.jsonl")),
];

/// The log stores no names of types, but the files in `released/` use those of their time.
fn name_in_releases(name: &'static str) -> &'static str {
    match name {
        "StoreTask" | "SequenceTask" => "Task",
        "ArchiveProgress" => "Progress",
        "ScheduledPlan" => "Plan",
        "SequenceKind" => "Kind",
        other => other,
    }
}

/// `Command`, and the enums that it can contain.
fn variant_levels() -> Vec<(&'static str, &'static [(&'static str, u32)])> {
    macro_rules! tables {
        ($($module:ident: $($name:ident)+;)+) => {
            vec![$($((name_in_releases(stringify!($name)), $module::$name::VARIANT_LEVELS),)+)+]
        };
    }
    use sync::choose;
    tables! {
        command: Command Rejection Counter Candidates InvalidQuorum BootstrapConflict;
        operation: Operation Success OperationError RestartCondition LocalRefusal Unchanged WaitingFor AuditResult;
        backup: StoreTask Target Done BackupCommand ArchiveProgress BackupConflict;
        event: ReleaseReason CancelReason AsyncReason;
        howdah_core: TokenRole PermanentSlot Profile;
        incident: Incident CopyReason CloneCause;
        record: LeaseState OpenReason;
        eligibility: Ineligible;
        lineage: HistoryConflict;
        schedule: ScheduledPlan;
        choose: Mode;
        job: Job;
        journal: OutageCause WriteRefusal DrillKind;
        membership: MembershipRefusal;
        sequence: SequenceKind SequenceTask;
        applying: Stage;
        upgrade: UpgradeConflict;
    }
}

fn decode(json: &str) -> Command {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{json}: {error}"))
}

fn encode(command: &Command) -> String {
    serde_json::to_string(command).expect("commands can be represented in JSON")
}

#[test]
fn a_released_level_has_exactly_the_variants_of_its_release() {
    let mut released = BTreeMap::new();
    for (level, list) in RELEASES {
        for (name, variants) in list.lines().map(|line| line.split_once(": ").unwrap()) {
            released.extend(variants.split(' ').map(|variant| ((name, variant), level)));
        }
    }
    for (name, variants) in variant_levels() {
        for &(variant, level) in variants {
            let expected = released.remove(&(name, variant)).unwrap_or(FEATURE_LEVEL);
            assert_eq!(
                level, expected,
                "{name}::{variant} must have the level of its first release"
            );
        }
    }
    assert!(released.is_empty(), "released variants are missing: {released:?}");
    assert!(RELEASES.iter().all(|(level, _)| *level < FEATURE_LEVEL), "add the next level");
}

#[test]
fn every_released_command_keeps_its_json() {
    let mut names = BTreeSet::new();
    let of_release =
        |(level, commands): (u32, &'static str)| commands.lines().map(move |it| (level, it));
    for (first_level, json) in COMMANDS_BY_RELEASE.into_iter().flat_map(of_release) {
        let command = decode(json);
        names.insert(command.name());
        for level in first_level..=FEATURE_LEVEL {
            assert_eq!(encode(&command.clone().for_level(level).unwrap()), json);
        }
    }
    let released = Command::VARIANT_LEVELS.iter().filter(|(_, level)| *level < FEATURE_LEVEL);
    assert_eq!(names, released.map(|(name, _)| *name).collect());
}

#[test]
fn for_version_0_1_0_facts_become_texts_and_newer_commands_are_refused() {
    let refused = ["ChangeSettings", "Backup", "Schedule", "Unschedule", "RecordIncident"];
    let texts = BTreeMap::from([
        ("Release", r#""reason":"PostgreSQL crashed""#),
        ("CastBallot", r#""barred":"an operator fenced it""#),
        ("ChangeSync", r#""why":"""#),
        ("BeginAudit", r#""what":"fence n3""#),
        ("EndAudit", r#""text":""#),
        ("CancelSwitchover", r#""reason":"n2: it does not stream from this leader""#),
        ("TransferLease", r#""barred":"its tag nofailover is set""#),
    ]);
    // A cluster has level 0 until its first member has registered.
    for (json, level) in COMMANDS.lines().flat_map(|json| [(json, 0), (json, V0_1_0)]) {
        let command = decode(json);
        let (name, required) = (command.name(), command.required_level());
        let converted = command.for_level(level).map(|command| encode(&command));
        if refused.contains(&name) {
            assert_eq!(converted, Err(MembersTooOld { required: V0_2_0 }), "{json}");
        } else if let Some(text) = texts.get(name) {
            assert_eq!(required, V0_2_0, "the level follows from the contents: {json}");
            assert!(converted.as_ref().unwrap().contains(text), "{converted:?}");
        } else {
            assert_eq!(converted.as_deref(), Ok(json));
        }
    }
}

#[test]
fn nested_values_count_for_the_level() {
    let not_eligible = |why| Rejection::NotEligible { member: "n1".into(), why };
    let text = eligibility::Ineligible::Format1(Default::default());
    assert_eq!(not_eligible(text).level(), V0_1_0);
    assert_eq!(not_eligible(eligibility::Ineligible::Fenced).level(), V0_2_0);
}

#[test]
fn the_level_rises_with_the_last_upgrade_and_then_excludes_older_members() {
    let register = |state: &mut ClusterState, name: &str, feature_level| {
        let member = MemberRecord { feature_level, ..MemberRecord::default() };
        state.apply(1, UpsertMember { name: name.into(), member, at: WallTime(0) }.into())
    };
    let mut state = ClusterState::default();
    for (name, level, of_cluster) in [
        ("n1", V0_2_0, V0_2_0),
        ("n2", V0_3_0, V0_2_0),
        ("n3", V0_2_0, V0_2_0),
        ("n1", V0_3_0, V0_2_0),
        ("n2", V0_2_0, V0_2_0),
        ("n2", V0_3_0, V0_2_0),
        ("n3", V0_3_0, V0_3_0),
    ] {
        assert_eq!(register(&mut state, name, level), Outcome::Applied);
        assert_eq!(state.feature_level, of_cluster, "after {name} has reported level {level}");
    }
    assert_eq!(state.events.back().unwrap().detail, EventDetail::MemberChanged);
    let too_old = Rejection::TooOld { member: "n3".into(), required: V0_3_0 };
    assert_eq!(register(&mut state, "n3", V0_2_0), Outcome::Rejected(too_old));
}

#[test]
fn any_command_raises_the_level_when_no_older_member_is_left() {
    let members =
        [("n1".into(), MemberRecord { feature_level: V0_3_0, ..MemberRecord::default() })].into();
    let mut state = ClusterState { feature_level: V0_2_0, members, ..ClusterState::default() };
    assert_eq!(state.apply(1, decode(r#"{"RetireNode":{"node_id":3}}"#)), Outcome::Applied);
    assert_eq!(state.feature_level, V0_3_0);
}
