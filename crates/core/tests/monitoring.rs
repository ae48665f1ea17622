//! The summary in each situation, and the measurement of outages.

use std::time::Duration;

use howdah_core::cluster::command::{Failover, RecordOutage, RecordPresence};
use howdah_core::cluster::history::journal::{DrillKind, KEPT_AT_MOST, OutageCause, OutageLoss};
use howdah_core::status::{
    AgentFacts, DelayWatch, LocalEvidence, MemberState, OutageWatch, Reported, WalClock,
};
use howdah_core::{MemberName, OperationError, Problem, Reason, Rejection, WallTime};
use howdah_testkit::situations::{self, Situation, assert_golden};

#[test]
fn each_situation_has_its_summary() {
    let mut text = String::new();
    for (name, situation) in situations::all() {
        let summary = situation.overview().summary;
        assert!(name.starts_with(&summary.state), "{name}: {summary:?}");
        text += &format!("{name} ({})\n", summary.level.name());
        let lines = [&summary.headline]
            .into_iter()
            .chain(&summary.details)
            .chain([&summary.outlook, &summary.command]);
        text.extend(lines.filter(|line| !line.is_empty()).map(|line| format!("  {line}\n")));
    }
    assert_golden(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/summary.txt"), &text);
}

#[test]
fn a_candidate_needs_a_majority_and_the_ballots_of_the_synchronous_standbys() {
    let candidates = |it: &Situation| howdah_core::text::list(&it.view().failover_candidates());
    let mut it = Situation::healthy();
    assert_eq!(candidates(&it), "n2, n3");
    it.state.members.entry("n3".into()).and_modify(|member| member.tags.nofailover = true);
    assert_eq!(candidates(&it), "n2");
    it.state.fenced.insert("n3".into());
    assert_eq!(candidates(&it), "n2", "a fenced member still votes");
    it.status("n3", |status| status.data_id.0 += 1);
    assert_eq!(candidates(&it), "");
    (it.state.sync, it.state.settings.synchronous_mode) = Default::default();
    assert_eq!(candidates(&it), "n2");
    it.silence("n3", 6000);
    assert_eq!(candidates(&it), "");
}

#[test]
fn a_forced_failover_announces_the_loss_of_writes_after_a_promotion_by_hand() {
    let mut it = Situation::healthy();
    let loss = |it: &Situation| {
        let checks = it.view().failover_checks(None, true);
        checks.iter().map(|check| check.found.to_string()).collect::<String>()
    };
    assert!(!loss(&it).contains("outside Howdah"), "{}", loss(&it));
    it.status("n3", |status| status.position.timeline.0 += 1);
    assert!(loss(&it).contains("written on n3 after a promotion outside Howdah"), "{}", loss(&it));
}

#[test]
fn the_summary_gives_the_reason_for_which_an_election_would_refuse_a_standby() {
    let mut it = Situation::healthy();
    it.state.members.entry("n2".into()).and_modify(|member| member.tags.nofailover = true);
    it.state.members.entry("n3".into()).and_modify(|member| {
        member.tags.other.insert("other_collation".to_owned(), "true".to_owned());
    });
    let outlook = it.overview().summary.outlook;
    assert!(
        outlook.contains("n3 takes over within about 11 s, although it is not fit"),
        "{outlook}"
    );
    it.status("n3", |status| status.eligible = false);
    let details = it.overview().summary.details;
    assert_eq!(details[0], "n2 has the tag nofailover.");
    assert!(details[1].starts_with("n3 cannot lead: PostgreSQL is not ready"), "{details:?}");
}

#[test]
fn the_summary_does_not_advise_to_start_a_survivor_that_runs_without_data() {
    let (_, mut it) = situations::all().into_iter().find(|(name, _)| *name == "election").unwrap();
    let why = Reason::ElectionBlocked(Rejection::SurvivorsWithoutData(vec!["n3".into()]));
    let answering = it.view().me.0.clone();
    it.status(&answering, |status| status.reason = Reported::Known(why.clone()));
    let outlook = it.overview().summary.outlook;
    assert!(outlook.contains("the data of n3, which is no longer usable"), "{outlook}");
}

#[test]
fn lag_is_unknown_without_a_recent_status_of_both_members() {
    for (silent, expected) in [("", [true, true]), ("n3", [true, false]), ("n1", [false, false])] {
        let mut it = Situation::healthy();
        it.silence(silent, 6000);
        let report = it.view().report();
        assert_eq!(["n2", "n3"].map(|name| report.member(name).unwrap().lag.is_some()), expected);
        assert!(it.view().last_lag(&"n2".into()).is_some());
    }
}

fn observe(watch: &mut OutageWatch, it: &Situation, local: &LocalEvidence) -> Option<RecordOutage> {
    watch.observe(&it.view(), local, it.wall)
}

/// n2 becomes the leader, and accepts writes.
fn take_over(it: &mut Situation) {
    it.open_election(it.wall, &["n2", "n3"]);
    it.close_election(it.wall);
    it.status("n3", |_| {});
    it.status("n2", |status| (status.in_recovery, status.state) = (false, MemberState::Running));
}

#[test]
fn an_outage_begins_with_the_last_evidence_and_not_when_it_is_noticed() {
    for (wal_after_ms, expected_ms) in [(None, 5400), (Some(700), 4700)] {
        let (mut it, mut watch) = (Situation::healthy(), OutageWatch::default());
        let wal_received = wal_after_ms.map(|ms| it.now + Duration::from_millis(ms));
        let local = LocalEvidence { wal_received, ..Default::default() };
        for ms in [0, 4000, 1100] {
            it.pass(ms);
            it.status("n3", |_| {});
            assert_eq!(observe(&mut watch, &it, &local), None);
        }
        it.pass(300);
        take_over(&mut it);
        let outage = observe(&mut watch, &it, &local).unwrap();
        assert_eq!((outage.duration_ms, &outage.cause), (expected_ms, &OutageCause::LeaderSilent));
        (0..2).for_each(|_| it.apply(outage.clone()));
        let recorded = it.state.journal.outages.back().unwrap();
        assert_eq!((it.state.journal.outages.len(), recorded.steps.len()), (3, 4));
        assert_eq!(recorded.loss, OutageLoss::NoSynchronousCommit);
    }
}

#[test]
fn commits_that_wait_are_an_outage_unless_the_standbys_only_change() {
    for (ms, expected) in [(100, None), (3000, Some(3000))] {
        let (mut it, mut watch) =
            (Situation { me: "n1".into(), ..Situation::healthy() }, OutageWatch::default());
        observe(&mut watch, &it, &LocalEvidence::default());
        let stopped = Some((it.now, OutageCause::StandbysMissing(Vec::new())));
        it.pass(ms);
        observe(&mut watch, &it, &LocalEvidence { stopped, ..Default::default() });
        assert_eq!(
            observe(&mut watch, &it, &LocalEvidence::default()).map(|it| it.duration_ms),
            expected
        );
    }
}

#[test]
fn a_deadline_that_grace_has_postponed_is_no_outage() {
    let (mut it, mut watch) =
        (Situation { me: "n1".into(), ..Situation::healthy() }, OutageWatch::default());
    observe(&mut watch, &it, &LocalEvidence::default());
    observe(&mut watch, &it, &LocalEvidence { deadline: Some(it.now), ..Default::default() });
    assert!(watch.open().is_some());
    it.pass(60);
    assert_eq!(observe(&mut watch, &it, &LocalEvidence::default()), None);
}

#[test]
fn a_leader_that_wakes_up_after_its_deadline_records_an_outage_only_if_it_had_no_grace() {
    for (new_epochs, expected_ms) in [(0, None), (1, Some(30_000))] {
        let (mut it, mut watch) =
            (Situation { me: "n1".into(), ..Situation::healthy() }, OutageWatch::default());
        observe(&mut watch, &it, &LocalEvidence::default());
        it.pass(30_000);
        for new_renewals in [0, 0, 1] {
            it.state.leader.as_mut().unwrap().renewals += new_renewals;
            assert_eq!(observe(&mut watch, &it, &LocalEvidence::default()), None);
        }
        let record = it.state.leader.as_mut().unwrap();
        record.renewals += 1;
        record.epoch.0 += new_epochs;
        let ended = observe(&mut watch, &it, &LocalEvidence::default());
        assert_eq!(ended.map(|outage| outage.duration_ms), expected_ms);
        assert_eq!(watch.open(), None);
    }
}

#[test]
fn a_new_agent_estimates_an_outage_only_if_the_server_was_down_too() {
    for (server_started, expected) in [(1, None), (3, Some((60_000, true)))] {
        let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
        let agent = Some(AgentFacts { started_at: WallTime(2), ..AgentFacts::default() });
        it.status("n1", |status| {
            (status.facts.agent, status.started_at) = (agent, Some(WallTime(server_started)))
        });
        let outage =
            observe(&mut OutageWatch::new(Some(it.ago(60_000))), &it, &LocalEvidence::default());
        assert_eq!(outage.map(|it| (it.duration_ms, it.is_estimate)), expected);
    }
}

#[test]
fn an_outage_outlasts_the_restart_of_the_agent() {
    let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
    let agent = Some(AgentFacts { started_at: WallTime(2), ..AgentFacts::default() });
    it.status("n1", |status| (status.facts.agent, status.started_at) = (agent, Some(WallTime(1))));
    let (mut watch, cause) =
        (OutageWatch::new(Some(it.ago(60_000))), OutageCause::StandbysMissing(Vec::new()));
    let stopped = Some((it.now, cause.clone()));
    observe(&mut watch, &it, &LocalEvidence { stopped, ..Default::default() });
    let outage = observe(&mut watch, &it, &LocalEvidence::default()).unwrap();
    assert_eq!((outage.duration_ms, outage.cause), (60_000, cause));
}

#[test]
fn a_failover_that_repairs_an_outage_is_not_its_cause() {
    let observed = OutageCause::ServerEnded;
    for (before_ms, expected) in [(0, OutageCause::FailoverRequested), (60_000, observed.clone())] {
        let mut it = Situation::healthy();
        let (from, epoch, at) = (Some(it.term()), it.state.epoch(), it.wall);
        it.apply(Failover {
            epoch,
            candidate: None,
            allow_data_loss: false,
            holder_is_stopped: false,
            at,
        });
        take_over(&mut it);
        let (began, duration_ms, cause) = (it.ago(before_ms), before_ms + 500, observed.clone());
        it.apply(RecordOutage {
            began,
            duration_ms,
            is_estimate: false,
            cause,
            from,
            to: it.term(),
        });
        assert_eq!(it.state.journal.outages.back().unwrap().cause, expected);
    }
}

#[test]
fn each_change_of_presence_is_one_event() {
    let mut it = Situation::healthy();
    it.state.events.clear();
    for is_present in [true, false, false, true, true] {
        it.apply(RecordPresence { member: MemberName::from("n3"), is_present, at: it.wall });
    }
    let texts: Vec<_> = it.state.events.iter().map(howdah_core::Event::text).collect();
    assert_eq!(texts, ["n3 became unreachable", "n3 is reachable again"]);
}

#[test]
fn many_stalls_displace_no_failover() {
    let mut it = Situation::healthy();
    let first = it.state.journal.outages[0].began;
    for nth in 0..=KEPT_AT_MOST as u64 {
        let (began, cause) = (WallTime(it.wall.0 + nth), OutageCause::StandbysSilent(Vec::new()));
        let (from, to) = (Some(it.term()), it.term());
        it.apply(RecordOutage { began, duration_ms: 9000, is_estimate: false, cause, from, to });
    }
    let outages = &it.state.journal.outages;
    assert_eq!((outages.len(), outages[0].began, outages[0].steps.len()), (KEPT_AT_MOST, first, 0));
}

#[test]
fn commits_that_bypass_the_standbys_are_at_risk() {
    let (mut it, problem) =
        (Situation::healthy(), Problem::SyncCommitBypassed { first: Vec::new(), others: 1 });
    let unmet = |it: &Situation| {
        it.view().drill_checks(DrillKind::Failover, false).into_iter().find_map(|check| check.unmet)
    };
    assert_eq!(unmet(&it), None);
    it.status("n1", |status| status.problems.push(Reported::Known(problem)));
    assert_eq!(unmet(&it), Some(OperationError::MayLoseCommits));
    assert!(it.overview().summary.outlook.ends_with("may be lost."));
    let mut it = Situation::healthy();
    it.state.settings.asynchronous_subscriptions = Some(["feed".to_owned()].into());
    assert_eq!(unmet(&it), Some(OperationError::MayLoseCommits));
    assert!(it.overview().summary.outlook.ends_with("may be lost."));
}

#[test]
fn an_error_is_not_hidden_by_maintenance_mode() {
    let mut it = situations::named("maintenance");
    it.problem("n1", Problem::WeakPassword);
    let summary = it.overview().summary;
    assert_eq!(
        (summary.level.name(), summary.details[1].starts_with("n1: raft.password")),
        ("error", true)
    );
}

#[test]
fn the_leader_tells_a_standby_that_gets_no_wal_from_one_that_is_slow() {
    for (bytes_per_s, expected) in
        [(100, None), (20, Some("wal_arrives_late")), (0, Some("no_wal_arrives"))]
    {
        let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
        let (mut clock, mut watch) = (WalClock::default(), DelayWatch::default());
        for _ in 0..90 {
            it.pass(1000);
            it.status("n3", |_| {});
            for (name, bytes) in [("n1", 100), ("n2", bytes_per_s)] {
                it.status(name, |status| {
                    status.position.lsn.0 += bytes;
                    status.replay_lsn = Some(status.position.lsn);
                });
            }
            clock.observe(it.now, it.view().own.position.lsn);
            let delays = watch.observe(&it.view(), &clock);
            it.status("n1", |status| status.facts.delays = delays);
        }
        let problems = it.view().report().problems;
        let found = problems.iter().find(|problem| problem.member == Some("n2".into()));
        assert_eq!(found.map(|problem| problem.code.name()), expected);
    }
}

#[test]
fn a_suspension_is_the_cause_of_its_outage() {
    let (mut it, mut watch) =
        (Situation { me: "n1".into(), ..Situation::healthy() }, OutageWatch::default());
    let mut outage = None;
    for is_suspended in [false, true, false] {
        it.pass(500);
        it.status("n1", |status| {
            (status.facts.is_suspended, status.admits_clients) = (is_suspended, !is_suspended)
        });
        outage = observe(&mut watch, &it, &LocalEvidence::default());
    }
    assert_eq!(outage.map(|it| (it.duration_ms, it.cause)), Some((500, OutageCause::Suspended)));
}

#[test]
fn refused_writes_hide_no_other_problem() {
    let (mut it, problem) = (Situation::healthy(), Problem::ReadOnlyDefault(String::new()));
    it.status("n1", |status| status.problems.push(Reported::Known(problem)));
    it.state.fenced.extend(["n2".into(), "n3".into()]);
    let problems = it.view().report().problems;
    assert!(problems.iter().any(|problem| problem.code.name() == "no_candidate"), "{problems:?}");
}
