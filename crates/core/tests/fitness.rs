//! A standby that is unfit in any way is the last choice of all that chooses a member, but still leads if no other can.

use std::collections::BTreeMap;

use howdah_core::cluster::Unfit;
use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask,
};
use howdah_core::cluster::fitness::Findings;
use howdah_core::cluster::plans::backup_schedule::{RunnerCandidate, runner};
use howdah_core::forecast::{Check, first_unmet};
use howdah_core::procedure::{CurrentStep, Next, Runner};
use howdah_core::status::{AgentFacts, OwnSettings, OwnValue, SettingSource};
use howdah_core::text::list;
use howdah_core::{Command, MemberName, Tags};
use howdah_testkit::golden::Golden;
use howdah_testkit::situations::Situation;

/// Each reason, the name that its check finds, a part of what a dry run says, and whether a switchover is refused.
const WAYS: [(Unfit, Option<&str>, &str, bool); Unfit::ALL.len()] = [
    (Unfit::RefusedSetting, Some("timezone"), "refuses a setting (timezone)", false),
    (Unfit::DamagedPages, None, "has a damaged page", false),
    (Unfit::MissingExtension, Some("vector"), "lacks an extension", true),
    (Unfit::BrokenDatabase, Some("shop"), "cannot be used there (shop)", true),
    (Unfit::ClosedPort, None, "cannot connect to its PostgreSQL", true),
    (Unfit::OtherCollation, None, "sorts text differently", true),
];

fn findings(kind: Unfit, name: Option<&str>) -> Findings {
    let mut findings = Findings::default();
    match name {
        Some(name) => findings.set_names(kind, [&name.to_owned()]),
        None => findings.set(kind, true),
    }
    findings
}

/// Changes the member's record as its agent does.
fn record(cluster: &mut Situation, member: &str, findings: &Findings) {
    let tags = cluster.state.tags_with(&member.into(), Tags::default(), findings);
    cluster.state.members.get_mut(&member.into()).expect("a member").tags = tags;
}

fn text(checks: &[Check]) -> String {
    checks.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}

#[derive(Debug, PartialEq, Eq)]
enum Restart {
    AfterSwitchoverTo(MemberName),
    InPlace,
    NotAtAll,
}

/// What the leader does in a rolling restart when its own turn has come.
fn restart_of_leader(cluster: &mut Situation) -> Restart {
    let steps = vec![SequenceStep::new(&"n1".into(), SequenceTask::HandOver)];
    cluster.me = "n1".into();
    cluster.status("n1", |status| status.facts.agent = Some(AgentFacts::default()));
    cluster.state.sequence = Some(Sequence::after(None, SequenceKind::RollingRestart, steps));
    let next = Runner::new(CurrentStep::of(&cluster.state).expect("a step"), cluster.now)
        .next(&cluster.view());
    cluster.state.sequence = None;
    let Some(Next::Propose(command)) = next else { return Restart::NotAtAll };
    match Command::clone(&command) {
        Command::BeginStep(step) => {
            Restart::AfterSwitchoverTo(step.start.switchover.expect("a candidate").1)
        }
        Command::EndStep(step) if step.result == Ok(None) => Restart::InPlace,
        _ => Restart::NotAtAll,
    }
}

/// Runs commands of the golden scripts on a healthy cluster in which n1 leads, and returns what happens.
fn simulate(mode: &str, commands: &str) -> String {
    let script = format!("healthy n1 n2 n3 mode={mode}\n{}\n---\n", commands.replace("; ", "\n"));
    goldenscript::generate(&mut Golden::default(), &script).expect("the script runs")
}

const COPY_TO_N3: &str = "crash-machine n3; data n3 empty; start n3; recover";

#[test]
fn each_choice_of_a_member_avoids_one_that_is_unfit_in_any_way() {
    let [n1, n2, n3] = ["n1", "n2", "n3"].map(MemberName::from);
    for (kind, name, said, is_refused) in WAYS {
        println!("{kind:?}");
        // n2 would otherwise be first, by its name.
        let mut cluster = Situation::healthy();
        record(&mut cluster, "n2", &findings(kind, name));
        assert_eq!(cluster.state.unfitness(&n2), Some(kind));
        assert!(cluster.state.members[&n2].tags.noloadbalance, "the read-only port");
        assert_eq!(list(&cluster.view().failover_candidates()), "n3", "the forecast");
        assert_eq!(cluster.view().switchover_checks(None, None).1.as_ref(), Some(&n3));
        assert_eq!(restart_of_leader(&mut cluster), Restart::AfterSwitchoverTo(n3.clone()));

        let (mut checks, _) = cluster.view().switchover_checks(None, Some(&n2));
        checks.extend(cluster.view().collation_check(&n2));
        assert!(text(&checks).contains(said), "{}", text(&checks));
        assert_eq!(first_unmet(&checks).is_some(), is_refused);
        let checks = cluster.view().failover_checks(Some(&n2), false);
        assert!(
            text(&checks).contains(said) && first_unmet(&checks).is_none(),
            "{}",
            text(&checks)
        );

        let standby = |name: &MemberName| RunnerCandidate {
            is_synchronous: true,
            lag_bytes: 0,
            name: name.clone(),
        };
        assert_eq!(runner(&cluster.state, vec![standby(&n2), standby(&n3)], &n1, 1), n3, "backups");

        let unfit = format!("tag n2 clonefrom unfit={}", kind.tag());
        let log = simulate("off", &format!("{unfit}; {COPY_TO_N3}"));
        assert!(log.contains("n3: copying the data of n1"), "{log}");
        for mode in ["off", "on", "quorum"] {
            for (tag_of_n3, winner) in [("clonefrom", "n3"), ("nofailover", "n2")] {
                let log = simulate(
                    mode,
                    &format!("{unfit}; tag n3 {tag_of_n3}; run 10s; crash-machine n1; run 20s"),
                );
                assert!(log.contains(&format!("{winner} is the new leader")), "{mode}: {log}");
            }
        }

        cluster.state.members.get_mut(&n3).unwrap().tags.nofailover = true;
        assert_eq!(
            restart_of_leader(&mut cluster),
            if is_refused { Restart::NotAtAll } else { Restart::InPlace }
        );
    }
}

#[test]
fn a_fault_that_the_leader_has_too_counts_only_if_it_concerns_one_machine() {
    for (kind, name, ..) in WAYS {
        let mut cluster = Situation::healthy();
        ["n1", "n2"]
            .into_iter()
            .for_each(|member| record(&mut cluster, member, &findings(kind, name)));
        let is_own = matches!(kind, Unfit::DamagedPages | Unfit::ClosedPort);
        assert_eq!(cluster.state.members[&"n2".into()].tags.noloadbalance, is_own, "{kind:?}");
        assert!(!cluster.state.members[&"n1".into()].tags.noloadbalance);
        if name.is_some() {
            record(&mut cluster, "n2", &findings(kind, Some("another")));
            assert_eq!(cluster.state.unfit_names(&"n2".into(), kind), ["another"]);
        }
    }
}

#[test]
fn an_unknown_result_keeps_the_recorded_one() {
    let (mut cluster, mut good) = (Situation::healthy(), Findings::default());
    record(&mut cluster, "n2", &findings(Unfit::BrokenDatabase, Some("shop")));
    record(&mut cluster, "n2", &good);
    assert!(!cluster.state.is_fit(&"n2".into()));
    good.set_names(Unfit::BrokenDatabase, []);
    record(&mut cluster, "n2", &good);
    assert_eq!(cluster.state.members[&"n2".into()].tags, Tags::default());
}

#[test]
fn an_operator_can_name_an_unfit_member_and_a_damaged_leader_is_not_copied() {
    let log = simulate("quorum", "tag n2 unfit=closed_port; failover n2; run 20s");
    assert!(log.contains("n2 is the new leader"), "{log}");
    let log = simulate("quorum", &format!("tag n1 unfit=damaged_pages; {COPY_TO_N3}"));
    assert!(log.contains("n3: copying the data of n2"), "{log}");
}

#[test]
fn a_leader_that_fails_twice_gives_way_to_an_unfit_member() {
    let crash = "crash-postgres n1; run 20s";
    let log = simulate(
        "quorum",
        &format!("tag n2 unfit=damaged_pages; tag n3 nofailover; run 10s; {crash}; {crash}"),
    );
    assert!(
        log.split_once("n1 is the new leader")
            .is_some_and(|(_, later)| later.contains("n2 is the new leader")),
        "{log}"
    );
}

#[test]
fn a_difference_of_the_settings_names_the_commands_that_end_it() {
    use SettingSource::{AlterSystem, MemberFile};
    type Values<'a> = &'a [(&'a str, &'a str, SettingSource)];
    let archive = [("archive_command", "cp %p '/a b'", AlterSystem)];
    let cases: [(Values, Values, &str); 5] = [
        (&[("work_mem", "8MB", AlterSystem)], &[("work_mem", "8MB", MemberFile)], ""),
        (&[], &[("work_mem", "8MB", MemberFile)], ""),
        (
            &[("work_mem", "8MB", AlterSystem)],
            &[],
            "unless this is intended, run `howdah edit-config -p 'work_mem=8MB'`",
        ),
        (&archive, &[], r#"run `howdah edit-config -p "archive_command=cp %p '/a b'"`"#),
        (
            &[],
            &[("timezone", "UTC", AlterSystem)],
            "run `howdah psql --member n2 -- -c 'ALTER SYSTEM RESET timezone' -c 'SELECT pg_reload_conf()'`",
        ),
    ];
    for (of_leader, of_standby, remedy) in cases {
        let mut cluster = Situation::healthy();
        for (member, values) in [("n1", of_leader), ("n2", of_standby)] {
            let value = |(name, text, source): &(&str, &str, SettingSource)| {
                let (shown, checksum) =
                    (Some((*text).to_owned()), u16::try_from(text.len()).unwrap());
                ((*name).to_owned(), OwnValue { source: *source, shown, checksum })
            };
            let values: BTreeMap<_, _> = values.iter().map(value).collect();
            let archives = values.contains_key("archive_command");
            let settings = OwnSettings { archives, values: Some(values), ..OwnSettings::default() };
            cluster.status(member, |status| status.facts.settings = Some(settings));
        }
        let found = cluster.view().settings_problem().map(|problem| problem.texts().1);
        assert_eq!(found.unwrap_or_default(), remedy);
        let dry_run = text(&cluster.view().switchover_checks(None, None).0);
        assert!(
            dry_run.contains(remedy.trim_start_matches("unless this is intended, ")),
            "{dry_run}"
        );
    }
}
