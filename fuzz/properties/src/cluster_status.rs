//! The status of the members, as it is used by the REST API, load balancers, monitoring and the
//! proxy.

use std::collections::{BTreeMap, BTreeSet};

use howdah_config::ProxyConfig;
use howdah_core::message::explain::explain;
use howdah_core::report::ClusterReport;
use howdah_core::status::MemberStatus;
use howdah_core::{Epoch, MemberName, WallTime};
use howdah_node::OwnLease;
use howdah_proxy::route::{Topology, Write, routes};
use howdah_routing::fuzzing;
use howdah_routing::topology::{RecordTimes, create as current_topology};
use howdah_rpc::control::{ClusterStatus, Event};
use howdah_rpc::peer::Status;
use prost::Message;

use crate::parts;
use crate::situation::{NOW, Situation};

/// Paths that are requested, with and without parameters.
const PATHS: [&str; 28] = [
    "patroni",
    "cluster",
    "history",
    "config",
    "events",
    "explain",
    "sessions",
    "metrics",
    "failsafe",
    "",
    "primary",
    "replica",
    "read-only",
    "async",
    "sync",
    "quorum",
    "read-only-sync",
    "read-only-quorum",
    "standby-leader",
    "health",
    "liveness",
    "readiness",
    "ready",
    "writable",
    "switchover",
    "restart",
    "reload",
    "nonsense",
];
/// Permitted status codes.
const STATUS_CODES: [u16; 7] = [200, 400, 404, 405, 501, 502, 503];

/// Input: a [`Situation`].
///
/// All paths have a valid response, and metrics have a valid format. Writes are only sent to the
/// lease holder. A decoded status is encoded to the same message.
pub fn cluster_status(bytes: &[u8]) -> bool {
    let parts = parts(bytes, 5);
    for status in &parts[1..] {
        if let Ok(status) = Status::decode(*status) {
            assert_eq!(Status::decode(&*status.encode_to_vec()), Ok(status.clone()));
            let view = MemberStatus::from(status.clone()).peer_view(Default::default());
            assert_eq!(view.position.lsn.0, status.receive_lsn);
        }
    }
    let Some(situation) = Situation::of(&parts) else { return false };
    let json = serde_json::to_vec(&situation.state).expect("states can be represented in JSON");
    assert_eq!(serde_json::from_slice(&json).ok(), Some(situation.state.clone()));
    check_responses(&situation);
    check_status(&situation);
    check_routes(&situation);
    check_operations(&situation);
    true
}

fn check_responses(situation: &Situation) {
    let view = situation.cluster_view();
    let parameters = BTreeMap::from([
        ("lag".to_owned(), "1MB".to_owned()),
        ("since".to_owned(), "7".to_owned()),
        ("epoch".to_owned(), situation.state.epoch().to_string()),
    ]);
    for now in [0, u64::MAX] {
        let page = howdah_api::fuzzing::page(&view, WallTime(now));
        assert_eq!(page.matches("<script").count(), 1, "{page}");
    }
    for path in PATHS {
        for query in [&BTreeMap::new(), &parameters] {
            let (code, kind, body) = howdah_api::fuzzing::rest_response(&view, path, query);
            assert!(STATUS_CODES.contains(&code), "{path}: {code}");
            if kind == "application/json" && !body.is_empty() {
                serde_json::from_str::<serde_json::Value>(&body).expect(path);
            }
            if path == "metrics" {
                body.lines().for_each(check_metric);
                assert!(body.ends_with('\n'));
            }
        }
    }
}

/// Checks a line in Prometheus' text format: a comment, or a name, labels in quotes and a number.
fn check_metric(line: &str) {
    if line.starts_with("# HELP ") || line.starts_with("# TYPE ") {
        return;
    }
    let read = || {
        let (name, rest) = line.split_once('{')?;
        let (labels, number) = rest.rsplit_once("} ")?;
        let named = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
        number.parse::<f64>().ok()?;
        (named && are_quoted(labels)).then_some(())
    };
    assert!(read().is_some(), "invalid metric: {line:?}");
}

/// Whether the labels have the form `name="value",...`, with escaped quotes.
fn are_quoted(labels: &str) -> bool {
    let (mut inside, mut escaped) = (false, false);
    for c in labels.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' if inside => escaped = true,
            '"' => inside = !inside,
            _ => {}
        }
    }
    !inside && labels.ends_with('"')
}

fn check_status(situation: &Situation) {
    let view = situation.cluster_view();
    let shown = ClusterStatus::from(view.report());
    assert_eq!(ClusterStatus::from(ClusterReport::from(shown.clone())), shown);
    let names: BTreeSet<&str> = shown.members.iter().map(|member| member.name.as_str()).collect();
    assert_eq!(names.len(), situation.state.members.len());
    assert_eq!(shown.leader.is_empty(), view.leader().is_none_or(|name| name.0.is_empty()));
    // Epoch 0 stands for the present one.
    assert!(
        explain(&situation.state, Epoch(0), |at| at.0.to_string()).is_some(),
        "the present epoch is not explained"
    );
    for event in &situation.state.events {
        assert_eq!(Event::from(event).text, event.text());
    }
    assert!(howdah_config::cluster::to_json(&situation.state)["postgresql"].is_object());
}

fn check_routes(situation: &Situation) {
    let mut seen = RecordTimes::new(NOW);
    seen.take_in(situation.state.leader.as_ref(), NOW);
    let lease = OwnLease {
        armed: Some(situation.state.epoch()),
        deadline: Some(NOW),
        ..OwnLease::default()
    };
    for lease in [OwnLease::default(), lease] {
        let topology: Topology =
            current_topology(&situation.cluster_view(), &ProxyConfig::default(), lease, &seen);
        let routes = routes(&topology);
        if let Write::To(primary) = &routes.write {
            let record =
                situation.state.held().expect("writes are routed, but no member holds the lease");
            assert_eq!((&primary.name, primary.epoch), (&record.holder, record.epoch));
            assert!(topology.leader.as_ref().is_some_and(|leader| leader.open));
        } else {
            assert!(matches!(&routes.write, Write::Wait(why) if !why.is_empty()), "{routes:?}");
        }
        let members: BTreeSet<&MemberName> = situation.state.members.keys().collect();
        assert!(routes.read.iter().chain(&routes.any).all(|one| members.contains(&one.name)));
        for replica in [false, true] {
            let line = fuzzing::agent_check(&topology, &situation.me, replica);
            assert!(line.ends_with('\n') && line.matches('\n').count() == 1, "{line:?}");
        }
    }
}

/// A switchover is only possible from the leader to another member that is not fenced.
fn check_operations(situation: &Situation) {
    let view = situation.cluster_view();
    let members = situation.state.members.keys().take(3).cloned().map(Some);
    for candidate in members.chain([None, Some("unknown".into())]) {
        let leader = situation.state.leader.as_ref().map(|record| &record.holder);
        let (checks, chosen) = view.switchover_checks(leader, candidate.as_ref());
        if checks.iter().all(|check| check.unmet.is_none()) {
            let chosen = chosen.expect("a switchover without a new leader");
            assert!(situation.state.members.contains_key(&chosen), "{chosen} is not a member");
            let held = situation.state.held().expect("a switchover without a leader");
            assert!(held.holder != chosen && !situation.state.fenced.contains(&chosen), "{chosen}");
        }
        let more = view.failover_checks(candidate.as_ref(), false);
        assert!(checks.iter().chain(&more).all(|check| !check.precondition.to_string().is_empty()));
    }
}
