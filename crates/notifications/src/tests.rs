//! Three members with webhooks, second by second.

use std::collections::BTreeMap;

use howdah_config::WebhookFormat;
use howdah_core::cluster::backup::BackupProblem;
use howdah_core::cluster::history::journal::OutageCause;
use howdah_core::report::Level;
use howdah_core::status::Reported;
use howdah_core::{MemberName, Problem, WallTime};
use howdah_testkit::situations::Situation;

use super::formats::Envelope;
use super::problems::Problems;
use super::*;

const NAMES: [&str; 3] = ["n1", "n2", "n3"];

struct Cluster {
    it: Situation,
    members: BTreeMap<&'static str, (Problems, Vec<RecordNotification>)>,
    cut_off: Option<&'static str>,
    sent: Vec<(&'static str, Notification)>,
}

impl Cluster {
    fn new(lowest: Level) -> Self {
        let mut it = Situation::healthy();
        it.raft.leader_name = Some("n2".into());
        NAMES.into_iter().for_each(|name| it.status(name, |status| status.facts.notifies = true));
        let members =
            NAMES.map(|name| (name, (Problems::new(lowest, Vec::new()), Vec::new()))).into();
        Self { it, members, cut_off: None, sent: Vec::new() }
    }

    fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.it.pass(1000);
            let connected = NAMES.into_iter().filter(|name| Some(*name) != self.cut_off);
            connected.for_each(|name| self.it.status(name, |_| {}));
            for (name, (problems, delivered)) in &mut self.members {
                self.it.me = MemberName::from(*name);
                self.it.raft.quorum = self.cut_off != Some(name);
                let found = problems.find(&self.it.view(), self.it.wall);
                delivered.extend(found.iter().cloned().filter_map(Notification::record));
                self.sent.extend(found.into_iter().map(|notification| (*name, notification)));
                let has_quorum = self.it.raft.quorum;
                for record in delivered.extract_if(.., |_| has_quorum) {
                    self.it.apply(record.clone());
                    problems.recorded(&record);
                }
            }
        }
    }

    fn set(&mut self, name: &str, problem: Option<Problem>) {
        self.it.status(name, |status| {
            status.problems = problem.into_iter().map(Reported::Known).collect()
        });
    }

    fn summary(&self) -> Vec<String> {
        let line = |(sender, notification): &(&str, Notification)| match notification {
            Notification::Problem { key, problem, .. } => {
                format!("{sender}: {:?} {key}", problem.severity)
            }
            Notification::Resolved { key, .. } => format!("{sender}: resolved {key}"),
            Notification::Event { name, .. } => format!("{sender}: {name}"),
        };
        self.sent.iter().map(line).collect()
    }
}

#[test]
fn ten_flaps_cause_three_messages() {
    for (down_s, up_s) in [(18, 12), (25, 50), (70, 5)] {
        let mut cluster = Cluster::new(Level::Ok);
        for (cut_off, seconds) in [(Some("n3"), down_s), (None, up_s)].repeat(10) {
            cluster.cut_off = cut_off;
            cluster.run(seconds);
        }
        cluster.run(900);
        assert_eq!(
            cluster.summary(),
            ["n3: Error unreachable/n3", "n2: Error unreachable/n3", "n2: resolved unreachable/n3"]
        );
    }
}

#[test]
fn the_end_has_the_same_key_after_restarts_and_a_change_of_leader() {
    let (mut cluster, gap) =
        (Cluster::new(Level::Ok), Problem::Backup(BackupProblem::NoGoodBackup));
    cluster.set("n1", Some(gap.clone()));
    cluster.run(30);
    cluster.members.values_mut().for_each(|member| member.0 = Problems::new(Level::Ok, Vec::new()));
    cluster.it.raft.leader_name = Some("n3".into());
    cluster.set("n1", None);
    cluster.run(30);
    cluster.set("n2", Some(gap));
    cluster.run(100);
    cluster.set("n2", None);
    cluster.run(100);
    assert_eq!(cluster.summary(), ["n2: Error no_good_backup", "n3: resolved no_good_backup"]);
}

#[test]
fn short_stalls_do_not_add_up_and_a_problem_that_returns_stays_open_for_longer() {
    for (present_s, absent_s, expected) in [(2, 3, 0), (15, 30, 4)] {
        let mut cluster = Cluster::new(Level::Ok);
        for (problem, seconds) in
            (0..20).flat_map(|_| [(Some(Problem::ReplayPaused), present_s), (None, absent_s)])
        {
            cluster.set("n3", problem);
            cluster.run(seconds);
        }
        cluster.run(900);
        assert_eq!(cluster.sent.len(), expected, "{:?}", cluster.summary());
    }
}

#[test]
fn planned_work_and_low_levels_are_quiet_but_a_failure_meanwhile_is_not() {
    for (lowest, expected) in
        [(Level::Ok, &["n2: Warning replay_paused/n2"][..]), (Level::Error, &[])]
    {
        let mut cluster = Cluster::new(lowest);
        cluster.it.state.fenced.insert("n3".into());
        cluster.set("n2", Some(Problem::ReplayPaused));
        cluster.run(60);
        assert_eq!(cluster.summary(), expected);
    }
}

#[test]
fn a_fenced_member_may_lose_its_network_but_an_old_absence_hides_no_new_error() {
    for (is_fenced, expected) in [(true, 1), (false, 3)] {
        let mut cluster = Cluster::new(Level::Error);
        cluster.it.state.fenced.extend(is_fenced.then(|| "n3".into()));
        cluster.cut_off = Some("n3");
        cluster.run(100);
        cluster.set("n1", Some(Problem::NoSynchronousStandby));
        cluster.run(200);
        let sent = cluster.summary();
        assert_eq!(
            (sent.len(), &*sent[expected - 1]),
            (expected, "n2: Error no_synchronous_standby")
        );
    }
}

#[test]
fn a_refused_notification_is_found_again_and_a_changing_severity_delays_none() {
    let (mut it, mut problems) = (Situation::healthy(), Problems::new(Level::Ok, Vec::new()));
    let mut times = Vec::new();
    for second in 0..100 {
        it.pass(1000);
        let problem =
            Problem::LockWaits { blocker: Box::default(), stops_most: second / 5 % 2 == 0 };
        it.status("n1", |status| status.problems = vec![Reported::Known(problem)]);
        it.status("n2", |status| status.facts.notifies = true);
        it.status("n3", |_| {});
        for notification in problems.find(&it.view(), it.wall) {
            problems.failed(notification, it.now);
            times.push(second);
        }
    }
    assert_eq!(times, [10, 70]);
}

#[test]
fn of_outages_with_the_same_leader_only_news_are_sent() {
    let mut it = Situation { me: "n1".into(), ..Situation::healthy() };
    let mut events = Events::new(it.state.events.back().unwrap().index, it.wall, Level::Ok);
    let waited = OutageCause::StandbysMissing(Vec::new());
    let (crashed, term) = (OutageCause::ServerEnded, it.term());
    for (cause, duration_ms, expected) in
        [(&waited, 900, 0), (&waited, 11_000, 1), (&crashed, 900, 1), (&crashed, 900, 0)]
    {
        it.pass(20_000);
        let (began, cause, from, to) = (it.wall, cause.clone(), Some(term.clone()), term.clone());
        it.apply(howdah_core::cluster::command::RecordOutage {
            began,
            duration_ms,
            is_estimate: false,
            cause,
            from,
            to,
        });
        assert_eq!(events.find(&it.view()).len(), expected);
    }
}

fn body(
    format: WebhookFormat,
    text: &str,
    earlier: Option<Severity>,
    is_resolved: bool,
) -> serde_json::Value {
    let problem = NotifiedProblem {
        code: "lock_waits".into(),
        member: Some("n1".into()),
        severity: Severity::Error,
        text: text.into(),
        remedy: text.into(),
        at: WallTime(1000),
    };
    let (key, now) = ("clients_blocked/n1".to_owned(), WallTime(69_000));
    let notification = match is_resolved {
        true => Notification::Resolved { key, problem, at: now },
        false => Notification::Problem { key, problem, earlier },
    };
    Envelope { id: 1, scope: "main", sender: "n2", now }.body(format, &[notification])
}

#[test]
fn texts_of_users_stay_text_in_each_format() {
    let text = format!("@channel <!here> [a](https://b) ``` & {}", "😀".repeat(900));
    for (format, pointer) in [
        (WebhookFormat::Howdah, "/text"),
        (WebhookFormat::Slack, "/text"),
        (WebhookFormat::Discord, "/content"),
        (WebhookFormat::Alertmanager, "/0/annotations/summary"),
    ] {
        let body = body(format, &text, None, false);
        let shown = body.pointer(pointer).and_then(|value| value.as_str()).unwrap();
        assert!(!shown.contains(['@', '<']) && !shown.contains("]("), "{shown}");
        if matches!(format, WebhookFormat::Slack | WebhookFormat::Discord) {
            assert!(
                shown.starts_with("ERROR in `main`, from `n2`\n```\n")
                    && shown.matches("```").count() == 2,
                "{shown}"
            );
            assert!(shown.encode_utf16().count() <= 2000);
            assert_eq!(shown.contains("&amp;"), format == WebhookFormat::Slack);
        }
    }
}

#[test]
fn alertmanager_gets_the_same_labels_for_the_end_and_no_stale_severity() {
    let [open, resolved] = [false, true].map(|is_resolved| {
        body(WebhookFormat::Alertmanager, "a", Some(Severity::Warning), is_resolved)
    });
    assert_eq!(open[0]["labels"], resolved[0]["labels"]);
    assert_eq!(open[0]["labels"]["key"], "main/clients_blocked/n1");
    assert_eq!(
        [&open[0]["labels"]["severity"], &open[1]["labels"]["severity"]],
        ["critical", "warning"]
    );
    // The end is a minute in the past, so that it has passed for an Alertmanager whose clock is behind.
    assert_eq!([&open[1]["endsAt"], &resolved[0]["endsAt"]], ["1970-01-01T00:00:09Z"; 2]);
    assert_eq!(open[0]["endsAt"], "1970-01-02T00:01:09Z");
}
