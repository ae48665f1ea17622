//! Health checks: the status code is 200 or 503, depending on the state of this member, or 400 if a
//! parameter is invalid. This module performs no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_config::parse_size;
use howdah_core::cluster::sync::Mode;
use howdah_core::status::{ClusterView, Readiness, ReplicationState};

use super::answer::Answer;
use super::shapes;
use crate::metrics::Metrics;

/// The state of this member, as far as health checks need it.
struct Health {
    running: bool,
    /// This member holds the lease.
    leads: bool,
    /// This member is a primary that accepts clients.
    writable: bool,
    standby: bool,
    streaming: bool,
    replication_state: Option<ReplicationState>,
    /// `None` if the lag is unknown.
    lag_bytes: Option<u64>,
    /// The WAL that has not been received yet; `None` if this is unknown.
    receive_lag_bytes: Option<u64>,
    noloadbalance: bool,
    tags: BTreeMap<String, String>,
    /// This member can reach a majority of the Raft group.
    has_quorum: bool,
    /// Commits can wait for this member.
    sync_standby: bool,
    synchronous_mode: Mode,
}

impl Health {
    fn is_sync(&self, mode: Mode) -> bool {
        self.sync_standby && self.synchronous_mode == mode
    }
}

fn observe(view: &ClusterView<'_>) -> Health {
    let own = view.own;
    let leads = view.leader() == Some(view.me);
    let me = view.member_report(view.me).unwrap_or_default();
    let lag = view.last_lag(view.me);
    Health {
        running: own.running && own.state.is_up(),
        leads,
        writable: leads && own.is_primary() && own.admits_clients,
        standby: own.is_standby(),
        streaming: view.streams(),
        replication_state: me.replication_state.clone(),
        lag_bytes: lag.map(|lag| lag.replay_bytes),
        receive_lag_bytes: lag.map(|lag| lag.receive_bytes),
        noloadbalance: me.has_tag("noloadbalance"),
        tags: me.tags,
        has_quorum: view.raft.quorum,
        sync_standby: view.is_sync_standby(view.me),
        synchronous_mode: view.state.settings.synchronous_mode,
    }
}

/// Whether this member has all tags in the query parameters. As in Patroni, a tag that it does not
/// have equals no value, not even `false`.
fn has_tags(health: &Health, query: &BTreeMap<String, String>) -> bool {
    let mut wanted =
        query.iter().filter_map(|(key, value)| Some((key.strip_prefix("tag_")?, value)));
    wanted.all(|(tag, value)| {
        health
            .tags
            .get(tag)
            .is_some_and(|own| own == value || as_boolean(own) == Some(value.as_str()))
    })
}

/// Patroni's YAML parser reads these words as booleans, which it compares as `true` or `false`.
fn as_boolean(tag: &str) -> Option<&'static str> {
    match tag.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => Some("true"),
        "false" | "no" | "off" => Some("false"),
        _ => None,
    }
}

/// Patroni matches only the first part of a path, and old configurations of load balancers rely on
/// this.
fn first_part(path: &str) -> &str {
    path.split('/').next().unwrap_or_default()
}

pub(super) fn is_path(path: &str) -> bool {
    PATHS.contains(&first_part(path))
}

const PATHS: [&str; 22] = [
    "",
    "primary",
    "read-write",
    "master",
    "leader",
    "replica",
    "read-only",
    "async",
    "asynchronous",
    "sync",
    "synchronous",
    "quorum",
    "read-only-sync",
    "read-only-synchronous",
    "read-only-quorum",
    "standby-leader",
    "standby_leader",
    "health",
    "liveness",
    "readiness",
    "ready",
    "writable",
];

/// Returns the response if this is the path of a health check.
pub(super) fn check(
    view: &ClusterView<'_>,
    counters: &Metrics,
    path: &str,
    query: &BTreeMap<String, String>,
) -> Option<Answer> {
    let health = observe(view);
    let standby = health.standby && health.running;
    let is_standby_leader = view.state.standby_leader() == Some(view.me);
    let standby_leader = standby && is_standby_leader;
    let replica = standby && !is_standby_leader;
    let lease_only = query.get("lease_only").is_some_and(|value| value == "true");
    let primary = if lease_only { health.leads } else { health.writable };
    let max_lag = query.get("lag").map(|text| parse_size(text).ok_or(text)).transpose();
    let is_within = |lag: Option<u64>| match max_lag {
        Ok(Some(max)) => lag.is_some_and(|lag| lag <= max),
        _ => true,
    };
    let own_state = health.replication_state.as_ref().map_or("", ReplicationState::name);
    let has_state = query.get("replication_state").is_none_or(|state| state == own_state);
    let tagged = has_tags(&health, query);
    let available = replica && !health.noloadbalance && is_within(health.lag_bytes) && has_state;
    let or_primary = |standby: bool| tagged && (primary || (available && standby));
    let ok = match first_part(path) {
        "" | "primary" | "read-write" | "master" => primary,
        "leader" => primary || standby_leader,
        "replica" => tagged && available,
        "async" | "asynchronous" => tagged && available && !health.sync_standby,
        "sync" | "synchronous" => tagged && available && health.is_sync(Mode::On),
        "quorum" => tagged && available && health.is_sync(Mode::Quorum),
        "read-only" => or_primary(true) || tagged && standby_leader,
        "read-only-sync" | "read-only-synchronous" => or_primary(health.is_sync(Mode::On)),
        "read-only-quorum" => or_primary(health.is_sync(Mode::Quorum)),
        "standby-leader" | "standby_leader" => standby_leader,
        "health" => tagged && health.running,
        "liveness" => return Some(liveness(view, &health, counters.loop_age(view.now))),
        "readiness" => {
            let only_received = query.get("mode").is_some_and(|mode| mode == "write");
            let lag = if only_received { health.receive_lag_bytes } else { health.lag_bytes };
            // The parameter `lag` replaces the limit in the cluster's settings.
            let permitted = query.contains_key("lag")
                || lag.is_some_and(|lag| view.state.settings.permits_lag(lag));
            primary
                || standby_leader
                || (replica && health.streaming && permitted && is_within(lag))
        }
        "ready" => return Some(ready(view.own.readiness)),
        "writable" => return Some(writable(view, &health)),
        _ => return None,
    };
    if let Err(text) = max_lag {
        let why = format!("lag={text} is not a size");
        return Some(Answer::bad(&why, "write bytes, or a size such as 16kB or 1MB"));
    }
    Some(Answer::json(if ok { 200 } else { 503 }, shapes::member(view, counters.local())))
}

/// Whether the control loop is running. It runs at least once a second. In maintenance mode, the
/// response is always positive.
fn liveness(view: &ClusterView<'_>, health: &Health, loop_age: Duration) -> Answer {
    let timings = view.state.settings.timings();
    let limit: Duration =
        if health.leads { timings.leader_liveness } else { timings.standby_liveness };
    let alive = loop_age <= limit || view.state.paused();
    Answer::text(if alive { 200 } else { 503 }, "application/json", String::new())
}

fn ready(readiness: Option<Readiness>) -> Answer {
    Answer::readiness(match readiness {
        Some(Readiness::Ready) => None,
        Some(why) => Some(why.to_string()),
        None => Some("it has just started".to_owned()),
    })
}

/// Whether a write can succeed on this member, and why not.
fn writable(view: &ClusterView<'_>, health: &Health) -> Answer {
    let why_not = view.why_not_writable();
    let ok = health.writable && health.has_quorum && why_not.is_none();
    let why = (!ok).then(|| match why_not {
        Some(why) => why.to_string(),
        None if health.leads => "this member cannot reach a majority of the Raft group".to_owned(),
        None => "this member is not the leader".to_owned(),
    });
    let leader = view.leader().map(|name| name.0.clone());
    let body = serde_json::json!({ "writable": ok, "because": why, "leader": leader });
    Answer::json(if ok { 200 } else { 503 }, body)
}
