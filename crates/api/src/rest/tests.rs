//! Compares the status codes with the table in docs/rest.md, and checks the documents and errors.

mod patroni;

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::sync::{ElectionQuorum, Mode, Standby};
use howdah_core::status::{ClusterView, MemberStatus, RaftStatus, ReceivedStatus};
use howdah_core::{
    BootInstant, Bootstrap, ClusterState, DataId, Epoch, LeaderRecord, LeaseState, MemberName,
    MemberRecord, SyncRecord, SyncState,
};
use howdah_rpc::peer::Status;
use serde_json::Value;

use super::answer::Answer;
use super::body::Fields;
use super::respond_to_get;
use crate::metrics::Metrics;

/// The states of a member in the table of docs/rest.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    Leader,
    Blocked,
    Replica,
    Lagging,
    Copying,
    Stopped,
    Paused,
    Leaderless,
    SyncStandby,
    QuorumStandby,
}

const STATES: [MemberState; 10] = [
    MemberState::Leader,
    MemberState::Blocked,
    MemberState::Replica,
    MemberState::Lagging,
    MemberState::Copying,
    MemberState::Stopped,
    MemberState::Paused,
    MemberState::Leaderless,
    MemberState::SyncStandby,
    MemberState::QuorumStandby,
];

fn state(member_state: MemberState) -> ClusterState {
    let mut state = ClusterState {
        scope: "demo".into(),
        bootstrap: Bootstrap::Done { system_identifier: 7 },
        ..ClusterState::default()
    };
    for name in ["n1", "n2"] {
        let mut member =
            MemberRecord { postgres_address: "10.0.0.1:5432".into(), ..MemberRecord::default() };
        member.tags.other.insert("zone".into(), "a".into());
        state.members.insert(name.into(), member);
    }
    let sync_mode = match member_state {
        MemberState::SyncStandby => Some(Mode::On),
        MemberState::QuorumStandby => Some(Mode::Quorum),
        _ => None,
    };
    if let Some(mode) = sync_mode {
        let standby = |name: &str| Standby { member: name.into(), data_id: DataId(5) };
        state.settings.synchronous_mode = mode;
        state.sync = SyncState::Sync(SyncRecord {
            epoch: Epoch(3),
            complete: [standby("n2")].into(),
            generation: 1,
            elections: ElectionQuorum { votes: 1, voters: [standby("n1")].into() },
        });
    }
    let holder =
        if matches!(member_state, MemberState::Leader | MemberState::Blocked | MemberState::Paused)
        {
            "n1"
        } else {
            "n2"
        };
    state.leader = Some(LeaderRecord {
        holder: holder.into(),
        epoch: Epoch(3),
        ttl_ms: 5000,
        paused: member_state == MemberState::Paused,
        state: if member_state == MemberState::Leaderless {
            LeaseState::Released
        } else {
            LeaseState::Held
        },
        ..LeaderRecord::default()
    });
    state
}

fn own(member_state: MemberState) -> MemberStatus {
    let leads =
        matches!(member_state, MemberState::Leader | MemberState::Blocked | MemberState::Paused);
    let running = !matches!(member_state, MemberState::Copying | MemberState::Stopped);
    let replicates = matches!(
        member_state,
        MemberState::Replica | MemberState::SyncStandby | MemberState::QuorumStandby
    );
    let streams = replicates || member_state == MemberState::Lagging;
    Status {
        member: "n1".into(),
        state: match member_state {
            MemberState::Copying => "creating replica",
            MemberState::Stopped => "stopped",
            _ if streams => "streaming",
            _ => "running",
        }
        .into(),
        running,
        in_recovery: !leads,
        open_for_clients: running && member_state != MemberState::Blocked,
        streaming_epoch: if streams { 3 } else { 0 },
        replication_state: match member_state {
            _ if streams => "streaming".into(),
            MemberState::Leaderless => "in archive recovery".into(),
            _ => String::new(),
        },
        receive_lsn: 0x900_0000,
        replay_lsn: if member_state == MemberState::Lagging { 0x100_0000 } else { 0x900_0000 },
        timeline: 3,
        quorum: true,
        data_id: 5,
        ..Status::default()
    }
    .into()
}

fn get(member_state: MemberState, target: &str, loop_age: Duration) -> Answer {
    respond(state(member_state), own(member_state), &Metrics::default(), target, loop_age)
}

fn respond(
    state: ClusterState,
    own: MemberStatus,
    metrics: &Metrics,
    target: &str,
    loop_age: Duration,
) -> Answer {
    let me = MemberName::from("n1");
    let now = BootInstant(1) + loop_age;
    metrics.turn(BootInstant(1), None);
    let mut peers = BTreeMap::new();
    let peer = Status {
        state: "running".into(),
        running: true,
        in_recovery: false,
        open_for_clients: true,
        receive_lsn: 0x900_0000,
        ..Status::default()
    };
    peers.insert("n2".into(), ReceivedStatus { status: MemberStatus::from(peer).into(), at: now });
    let raft = RaftStatus { quorum: true, ..RaftStatus::default() };
    let view = ClusterView { state: &state, me: &me, own: &own, peers: &peers, raft: &raft, now };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
    let query = pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    respond_to_get(&view, ("demo", metrics, &Default::default()), path.trim_matches('/'), &query)
}

/// The table of docs/rest.md: the path, and its status code in each of `STATES`.
fn table() -> Vec<(&'static str, Vec<u16>)> {
    let page = include_str!("../../../../docs/rest.md");
    let lines = page.lines().skip_while(|line| !line.starts_with("```table")).skip(2);
    lines
        .take_while(|line| !line.starts_with("```"))
        .map(|line| {
            let mut words = line.split_whitespace();
            let target = words.next().unwrap();
            (target, words.map(|code| code.parse().unwrap()).collect())
        })
        .collect()
}

#[test]
fn status_codes_match_the_documentation() {
    let mut wrong = Vec::new();
    assert!(table().len() > 40, "the table was not found");
    for (target, codes) in table() {
        assert_eq!(codes.len(), STATES.len(), "{target}");
        for (member_state, expected) in STATES.iter().zip(codes) {
            let answer = get(*member_state, target, Duration::ZERO);
            if answer.code != expected {
                wrong.push(format!(
                    "{target} as {member_state:?}: {} instead of {expected}",
                    answer.code
                ));
            }
            if answer.content_type == "application/json" && !answer.body.is_empty() {
                let body: Value = serde_json::from_str(&answer.body).unwrap();
                let is_error = matches!(expected, 400 | 404 | 405 | 502);
                assert!(!is_error || body["error"].is_string(), "{target}: {body}");
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn documents_have_patronis_structure() {
    let json = |member_state, path| -> Value {
        serde_json::from_str(&get(member_state, path, Duration::ZERO).body).unwrap()
    };
    let leader = json(MemberState::Leader, "/patroni");
    assert_eq!((&leader["role"], &leader["state"]), (&"primary".into(), &"running".into()));
    assert_eq!(leader["xlog"]["location"], 0x900_0000);
    assert_eq!(leader["database_system_identifier"], "0");
    for key in ["server_version", "timeline", "patroni", "tags", "postmaster_start_time"] {
        assert!(!leader[key].is_null(), "{key}: {leader}");
    }
    let replica = json(MemberState::Replica, "/patroni");
    assert_eq!((&replica["role"], &replica["state"]), (&"replica".into(), &"running".into()));
    assert_eq!(replica["xlog"]["received_location"], 0x900_0000);
    assert_eq!(replica["replication_state"], "streaming");
    assert_eq!(json(MemberState::Paused, "/patroni")["pause"], true);
    assert_eq!(json(MemberState::Leaderless, "/patroni")["cluster_unlocked"], true);
    assert_eq!(json(MemberState::Copying, "/patroni")["state"], "creating replica");
    let cluster = json(MemberState::Lagging, "/cluster");
    assert_eq!(cluster["scope"], "demo");
    let members = cluster["members"].as_array().unwrap();
    assert_eq!((&members[0]["role"], &members[1]["role"]), (&"replica".into(), &"leader".into()));
    assert_eq!((&members[0]["host"], &members[0]["port"]), (&"10.0.0.1".into(), &5432.into()));
    assert_eq!(members[0]["lag"], 0x800_0000);
    assert!(members[1]["lag"].is_null(), "a leader has no lag: {cluster}");
    assert_eq!(json(MemberState::Replica, "/config")["maximum_lag_on_failover"], 1_048_576);
    assert_eq!(json(MemberState::Blocked, "/writable")["writable"], false);
}

#[test]
fn liveness_fails_if_the_control_loop_hangs() {
    for (member_state, seconds, code) in [
        (MemberState::Leader, 4, 200),
        (MemberState::Leader, 6, 503),
        (MemberState::Replica, 9, 200),
        (MemberState::Replica, 11, 503),
        (MemberState::Paused, 60, 200),
    ] {
        let answer = get(member_state, "/liveness", Duration::from_secs(seconds));
        assert_eq!(answer.code, code, "{member_state:?} after {seconds} s");
    }
}

#[test]
fn metrics_match_the_documentation() {
    let page = get(MemberState::Replica, "/metrics", Duration::ZERO).body;
    let documentation = include_str!("../../../../docs/metrics.md");
    let documented: Vec<&str> = documentation
        .lines()
        .filter_map(|line| line.strip_prefix("| `")?.split('`').next())
        .collect();
    let exported = page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next());
    // The aliases of the proxy's metrics are not listed.
    let exported: Vec<&str> = exported.collect();
    for metric in &exported {
        assert!(documented.contains(metric), "docs/metrics.md does not contain {metric}");
        assert!(page.contains(&format!("# HELP {metric} ")), "{metric} has no help text");
    }
    for metric in &documented {
        assert!(exported.contains(metric), "{metric} is not exported");
    }
    assert!(page.contains("patroni_replica{scope=\"demo\",name=\"n1\"} 1"), "{page}");
}

/// Invalid bodies, the status code, and a part of the error.
const INVALID: [(&str, u16, &str); 28] = [
    ("{", 400, "not valid JSON"),
    ("nonsense", 400, "not valid JSON"),
    ("[]", 400, "not a JSON object"),
    ("7", 400, "not a JSON object"),
    ("null", 400, "not a JSON object"),
    ("\"text\"", 400, "not a JSON object"),
    ("{\"leader\"}", 400, "not valid JSON"),
    ("{'leader': 'n1'}", 400, "not valid JSON"),
    ("{\"leader\": \"n1\",}", 400, "not valid JSON"),
    ("\u{0}", 400, "not valid JSON"),
    ("{\"text\": 7}", 422, "text"),
    ("{\"text\": [\"n1\"]}", 422, "text"),
    ("{\"text\": {}}", 422, "text"),
    ("{\"text\": true}", 422, "text"),
    ("{\"flag\": \"yes\"}", 422, "flag"),
    ("{\"flag\": 1}", 422, "flag"),
    ("{\"flag\": []}", 422, "flag"),
    ("{\"span\": \"soon\"}", 422, "span"),
    ("{\"span\": -1}", 422, "span"),
    ("{\"span\": 1e300}", 422, "span"),
    ("{\"span\": \"99999999999999999999s\"}", 422, "span"),
    ("{\"span\": \"10 parsecs\"}", 422, "span"),
    ("{\"span\": true}", 422, "span"),
    ("{\"later\": \"2026-01-01T00:00:00\"}", 422, "later"),
    ("{\"later\": 7}", 422, "later"),
    ("{\"laeder\": \"n1\"}", 422, "laeder"),
    ("{\"\": 1}", 422, "field"),
    ("{\"text\": \"a\", \"more\": null}", 422, "more"),
];

#[test]
fn invalid_bodies_are_rejected_with_a_reason_and_a_remedy() {
    let read = |body: &str| -> Result<(), Answer> {
        let mut fields = Fields::read(body.as_bytes())?;
        fields.text("text")?;
        fields.flag("flag")?;
        fields.milliseconds("span")?;
        fields.time("later")?;
        fields.end()
    };
    for (body, code, part) in INVALID {
        let answer = read(body).expect_err(body);
        assert_eq!(answer.code, code, "{body}: {}", answer.body);
        assert!(answer.body.contains(part), "{body}: {}", answer.body);
        assert!(answer.body.contains("remedy"), "{body}: {}", answer.body);
    }
    for valid in ["", " \n", "{}", "{\"text\": null, \"span\": 1.5}", "{\"span\": \"2min\"}"] {
        assert_eq!(read(valid), Ok(()), "{valid}");
    }
}

#[test]
fn metrics_have_the_scope_before_the_member_has_joined() {
    let (state, own) = (ClusterState::default(), MemberStatus::default());
    let page = respond(state, own, &Metrics::default(), "/metrics", Duration::ZERO).body;
    assert!(
        page.contains("howdah_epoch{scope=\"demo\",") && !page.contains("scope=\"\""),
        "{page}"
    );
}
