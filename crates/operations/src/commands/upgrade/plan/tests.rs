use howdah_testkit::situations::named;

use super::*;

fn findings(state: &ClusterState, change: impl Fn(&str, &mut Findings)) -> AllFindings {
    let one = |name: &MemberName| {
        let mut findings =
            Findings { data_bytes: 1 << 30, has_room_for_copy: true, ..Findings::default() };
        change(&name.0, &mut findings);
        (name.clone(), findings)
    };
    state.members.keys().map(one).collect()
}

#[test]
fn a_keeper_is_the_default_only_if_the_cluster_can_do_without_it() {
    let mut state = named("healthy").view().state.clone();
    let chosen = |state: &ClusterState, wanted, change: fn(&str, &mut Findings)| {
        keeper(state, &findings(state, change), wanted).map(|found| found.unwrap_or_default().0)
    };
    let large = |_: &str, findings: &mut Findings| findings.data_bytes = 11 << 30;
    assert_eq!(chosen(&state, "", |_, _| ()).unwrap(), "n3");
    assert_eq!(
        chosen(&state, "", |name, findings| findings.has_room_for_copy = name != "n3").unwrap(),
        "n2"
    );
    assert_eq!(chosen(&state, "none", |_, _| ()).unwrap(), "");
    assert!(chosen(&state, "", large).unwrap_err().ends_with("--keep-old and one of n2, n3"));
    assert_eq!(chosen(&state, "n2", large).unwrap(), "n2");
    assert_eq!(
        chosen(&state, "", |_, findings| (findings.data_bytes, findings.can_clone) =
            (1 << 40, true))
        .unwrap(),
        "n3"
    );
    assert!(chosen(&state, "n1", |_, _| ()).unwrap_err().starts_with("n1 cannot keep"));
    assert!(
        chosen(&state, "n2", |_, findings| findings.has_room_for_copy = false)
            .unwrap_err()
            .contains("lacks room")
    );

    state.members.remove(&MemberName::from("n3"));
    assert!(chosen(&state, "", |_, _| ()).unwrap_err().contains("no standby to spare"));
    assert_eq!(chosen(&state, "n2", |_, _| ()).unwrap(), "n2");
    state.settings.synchronous_mode_strict = true;
    assert!(chosen(&state, "n2", |_, _| ()).unwrap_err().contains("commits would wait"));
}

#[test]
fn a_refused_pause_names_a_limit_that_suffices() {
    let seconds = Duration::from_secs;
    let judged = |predicted, limit| judge_pause(seconds(predicted), (seconds(limit), seconds(30)));
    assert_eq!(judged(5, 30).unwrap(), "about 5 s, and at most 30 s (--max-pause)");
    assert!(judged(28, 30).unwrap_err().ends_with("--max-pause 56s"));
    assert_eq!(
        judged(95, 30).unwrap_err(),
        "the pause would be about 95 s; repeat with --max-pause 4min"
    );
    assert!(judged(95, 240).unwrap().ends_with("the proxy holds a connection for 30 s"));
}

#[test]
fn what_several_members_lack_is_said_once() {
    let all = findings(named("healthy").view().state, |name, findings| {
        findings.missing.extend((name != "n2").then(|| "postgis is missing".to_owned()));
    });
    assert_eq!(by_member(&all, |findings| &findings.missing), ["n1, n3: postgis is missing"]);
}

#[test]
fn programs_with_another_format_are_named() {
    let with = |(name, version): (&str, Option<&str>)| {
        let format =
            version.map(|version| ("Catalog version number".to_owned(), version.to_owned()));
        (
            MemberName::from(name),
            Findings { format: format.into_iter().collect(), ..Findings::default() },
        )
    };
    let all = [("n1", Some("2")), ("n2", Some("1")), ("n3", Some("2")), ("n4", None)].map(with);
    let [text] = &*other_formats(&all.into(), &"n1".into()) else { panic!("only n2 differs") };
    assert!(text.starts_with("n2:") && text.contains("1, not 2"), "{text}");
}
