//! Compares the output for fixed answers of a cluster with the files in `golden/`.
//!
//! `UPDATE_GOLDENFILES=1` updates these files. Check the differences.

use std::path::Path;

use howdah_cli::args::Format;
use howdah_cli::output::changes::{self, ChangeView, ExplainView};
use howdah_cli::output::status::{self, StatusView};
use howdah_cli::output::{bytes, lsn, render, time};
use howdah_cli::output::{history, progress};
use howdah_rpc::control::{
    Ballot, Change, Check, ClusterStatus, Event, ExplainResponse, HistoryResponse, Member, Outage,
    PendingSwitchover,
};

fn golden(name: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, actual).unwrap();
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(actual, expected, "{name} is out of date; UPDATE_GOLDENFILES=1 updates it");
}

fn replica(name: &str, port: u16) -> Member {
    Member {
        name: name.to_owned(),
        host: format!("127.0.0.1:{port}"),
        role: "Replica".to_owned(),
        state: "streaming".to_owned(),
        timeline: 1,
        receive_lsn: 0x300_0148,
        replay_lsn: 0x300_0148,
        lag_known: true,
        node_id: "00000000000000a1".to_owned(),
        reason: format!("follows n1; {name} has all WAL"),
        ..Member::default()
    }
}

fn healthy() -> ClusterStatus {
    let leader = Member {
        role: "Leader".to_owned(),
        state: "running".to_owned(),
        reason: "holds the lease of epoch 1".to_owned(),
        postmaster_start_ms: 1_750_000_000_000,
        server_version: 150_018,
        ..replica("n1", 5501)
    };
    ClusterStatus {
        scope: "demo".to_owned(),
        system_identifier: 7_512_345_678_901_234_567,
        epoch: 1,
        timeline: 1,
        raft_leader: "n2".to_owned(),
        quorum_reached: 3,
        quorum_size: 3,
        quorum: true,
        leader: "n1".to_owned(),
        lease: "held".to_owned(),
        ttl_ms: 5000,
        answered_by: "n3".to_owned(),
        members: vec![leader, replica("n2", 5502), replica("n3", 5503)],
        synchronous_mode: "off".to_owned(),
        ..ClusterStatus::default()
    }
}

/// No quorum, an election, a copy in progress, a large lag, and an unreachable member.
fn unhealthy() -> ClusterStatus {
    let mut status = healthy();
    status.quorum = false;
    status.quorum_reached = 1;
    status.raft_leader = String::new();
    status.leader = String::new();
    status.open_election = 2;
    status.paused = true;
    status.not_writable_because = "no member holds the lease".to_owned();
    let pending = PendingSwitchover { from: "n1".to_owned(), to: "n2".to_owned() };
    status.switchover = Some(pending);
    let [first, second, third] = &mut status.members[..] else { panic!("three members") };
    first.role = "Replica".to_owned();
    first.state = "unreachable".to_owned();
    first.lag_known = false;
    (first.receive_lsn, first.replay_lsn) = (0, 0);
    second.state = "creating replica".to_owned();
    second.in_progress = true;
    second.progress_percent = 40;
    second.timeline = 0;
    third.receive_lag_bytes = 12 * 1024 * 1024 + 5;
    third.replay_lag_bytes = 1024 * 1024 - 1;
    status
}

#[test]
fn list_shows_healthy_and_unhealthy_clusters() {
    golden("list.txt", &status::list(&healthy().into(), false));
    golden("list-verbose.txt", &status::list(&healthy().into(), true));
    golden("list-unhealthy.txt", &status::list(&unhealthy().into(), false));
    golden("topology.txt", &status::topology(&healthy().into(), false));
    let new = ClusterStatus { scope: "demo".to_owned(), ..ClusterStatus::default() };
    golden("list-new.txt", &status::list(&new.into(), false));
}

#[test]
fn text_that_others_choose_is_escaped_and_bounded() {
    let mut cluster = healthy();
    let member = &mut cluster.members[1];
    member.tags.insert("\u{1b}[2J".to_owned(), "\u{202e}x\n".repeat(10_000));
    member.troubles.push("commits of role \u{1b}[31mevil\nINFO do not wait".to_owned());
    let text = status::list(&cluster.into(), true);
    assert!(text.contains(r"\u{1b}[31mevil\nINFO") && text.contains(r"\u{1b}[2J="), "{text}");
    assert!(!text.contains(['\u{1b}', '\u{202e}']) && text.len() < 3000, "{text}");
}

#[test]
fn json_and_yaml_contain_all_fields() {
    for (name, cluster) in [("list", healthy()), ("list-unhealthy", unhealthy())] {
        let view = StatusView::from(&cluster.into());
        let json = render(Format::Json, &view, String::new).unwrap();
        golden(&format!("{name}.json"), &json);
        let parsed: serde_json::Value = serde_json::from_str(&json).unwrap();
        assert_eq!(parsed["members"].as_array().map(Vec::len), Some(3));
        golden(&format!("{name}.yaml"), &render(Format::Yaml, &view, String::new).unwrap());
    }
}

fn changes() -> Vec<Change> {
    let bootstrap = Change {
        epoch: 1,
        kind: "bootstrap".to_owned(),
        to: "n1".to_owned(),
        at_ms: 1_750_000_000_000,
        timeline: 1,
        reason: "first member".to_owned(),
        ..Change::default()
    };
    let ballot = |member: &str, lsn, chosen, verdict: &str| Ballot {
        member: member.to_owned(),
        timeline: 1,
        lsn,
        eligible: true,
        priority: 1,
        chosen,
        verdict: verdict.to_owned(),
    };
    let election = Change {
        epoch: 2,
        kind: "election".to_owned(),
        from: "n1".to_owned(),
        to: "n2".to_owned(),
        at_ms: 1_750_000_100_500,
        timeline: 2,
        fork_lsn: 0x16_B374_D848,
        reason: "the lease of n1 expired".to_owned(),
        ballots: vec![
            ballot("n2", 0x300_0148, true, "has the required position"),
            ballot("n3", 0x300_0100, false, "72 bytes short of n2"),
        ],
        waited_ms: 1000,
        not_heard: vec!["n1".to_owned()],
        bar: "0/3000148 on timeline 1".to_owned(),
        loss: String::new(),
    };
    vec![bootstrap, election]
}

#[test]
fn history_and_explain_show_leader_changes() {
    let changes = changes();
    let outage = |from_epoch, began_ms, duration_ms, cause: &str| Outage {
        began_ms,
        duration_ms,
        cause: cause.to_owned(),
        from_epoch,
        to_epoch: 2,
        to: "n2".to_owned(),
        loss: "nothing was lost".to_owned(),
        ..Outage::default()
    };
    let outages = vec![
        outage(1, 1_750_000_095_400, 5230, "n1 stopped responding"),
        outage(2, 1_750_000_200_000, 310, "PostgreSQL on n2 ended"),
    ];
    let all = HistoryResponse { changes: changes.clone(), outages, drills: Vec::new() };
    golden("history.txt", &history::text(&history::entries(&all), true));
    let views: Vec<ChangeView> = changes.iter().map(ChangeView::from).collect();
    golden("history.json", &render(Format::Json, &views, String::new).unwrap());
    let lines =
        vec!["n2 is the leader since epoch 2.".to_owned(), "The lease of n1 expired.".to_owned()];
    let answer = ExplainResponse { change: changes.into_iter().nth(1), lines };
    golden("explain.txt", &changes::explain(&answer));
    let view = ExplainView::from(&answer);
    golden("explain.yaml", &render(Format::Yaml, &view, String::new).unwrap());
}

#[test]
fn events_and_preconditions_are_formatted() {
    let event = Event {
        index: 42,
        at_ms: 1_750_000_000_123,
        kind: "election-opened".to_owned(),
        text: "the election for epoch 2 began".to_owned(),
        epoch: 2,
        member: "n2".to_owned(),
    };
    golden("event.txt", &changes::event(&event));
    let check = |name: &str, met| Check {
        name: name.to_owned(),
        met,
        detail: "n2 is streaming, 0 bytes behind".to_owned(),
        code: String::new(),
    };
    let checks = [check("a candidate is streaming", true), check("maintenance mode is off", false)];
    golden("checks.txt", &progress::checks(&checks));
}

#[test]
fn numbers_are_formatted_and_unknown_values_are_empty() {
    assert_eq!(bytes(0), "0");
    assert_eq!(bytes(1_048_575), "1048575 B");
    assert_eq!(bytes(1_048_576), "1 MB");
    assert_eq!(lsn(0), "");
    assert_eq!(lsn(0x16_B374_D848), "16/B374D848");
    assert_eq!(time(0), "");
    assert_eq!(time(u64::MAX), "");
}
