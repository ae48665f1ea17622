//! The JSON documents, with Patroni's structure and additional fields. This module performs no I/O.

use std::collections::{BTreeMap, HashMap};

use howdah_core::sync::choose::Mode;
use howdah_core::{ChangeKind, ClusterState, Epoch};
use howdah_rpc::control::ClusterStatus;
use howdah_rpc::peer::Standby;
use serde_json::{Value, json};

use super::answer::Answer;
use crate::clock::rfc3339;
use crate::explain as explanation;
use crate::status::ClusterView;
use crate::status_facts::{StatusTexts, slot_positions};
use howdah_config::{HostPort, KNOWN_TAGS};

fn lsn(value: u64) -> String {
    howdah_core::Lsn(value).to_string()
}

/// This member, as in Patroni's `GET /patroni`.
pub(super) fn member(view: &ClusterView<'_>) -> Value {
    let own = view.own;
    let primary = own.running && !own.in_recovery;
    let local = view.metrics.local();
    let xlog = if primary {
        json!({ "location": own.receive_lsn })
    } else {
        json!({
            "received_location": own.receive_lsn,
            "replayed_location": own.replay_lsn,
            "replayed_timestamp": local.last_replayed.map(|at| rfc3339(at.0)),
            "paused": local.replay_paused,
        })
    };
    let mut body = json!({
        "state": if own.state == "streaming" { "running" } else { own.state.as_str() },
        "role": if primary { "primary" } else { "replica" },
        "server_version": own.server_version,
        "timeline": own.timeline,
        "database_system_identifier": own.system_identifier.to_string(),
        "dcs_last_seen": local.quorum_seen.map_or(0, |at| at.0 / 1000),
        "patroni": {
            "version": env!("CARGO_PKG_VERSION"),
            "scope": view.state.scope,
            "name": view.me.0,
        },
        "howdah": {
            "version": env!("CARGO_PKG_VERSION"),
            "epoch": view.state.epoch().0,
            "reason": StatusTexts::of(own).reason,
            "not_writable_because": view.why_not_writable(),
        },
    });
    if own.running {
        body["xlog"] = xlog;
        body["postmaster_start_time"] = json!(rfc3339(own.postmaster_start_ms));
    }
    if !own.replication_state.is_empty() {
        body["replication_state"] = json!(own.replication_state);
    }
    if view.state.paused() {
        body["pause"] = json!(true);
    }
    if !own.pending_restart.is_empty() {
        body["pending_restart"] = json!(true);
        body["pending_restart_reason"] = pending_restart_reason(&own.pending_restart);
    }
    if !own.replication.is_empty() {
        body["replication"] = json!(own.replication.iter().map(standby).collect::<Vec<_>>());
    }
    if view.is_sync_standby(view.me) {
        let quorum = view.state.settings.synchronous_mode == Mode::Quorum;
        body[if quorum { "quorum_standby" } else { "sync_standby" }] = json!(true);
    }
    if let Some(restart) = scheduled_restart(view.state, &view.me.0) {
        body["scheduled_restart"] = restart;
    }
    if view.leader().is_none() {
        body["cluster_unlocked"] = json!(true);
    }
    if let Some(me) = view.cluster().members.iter().find(|m| m.name == view.me.0) {
        body["tags"] = tags(&me.tags);
    }
    body
}

fn scheduled_restart(state: &ClusterState, member: &str) -> Option<Value> {
    let entry = state.schedule.iter().find(|it| !it.is_switchover() && it.member.0 == member)?;
    Some(json!({ "schedule": rfc3339(entry.at.0) }))
}

/// The tags that Howdah uses are booleans or numbers, as in Patroni. The types of the others are not
/// in the replicated log.
fn tags(tags: &HashMap<String, String>) -> Value {
    let typed = |(name, text): (&String, &String)| {
        let is_typed = KNOWN_TAGS.contains(&name.as_str()) || name == "nostream";
        let parsed = serde_json::from_str(text).ok().filter(|_| is_typed);
        (name.clone(), parsed.unwrap_or_else(|| json!(text)))
    };
    tags.iter().map(typed).collect()
}

/// Converts the role in `howdah list` to that in `GET /cluster`: `Sync Standby` becomes
/// `sync_standby`.
fn role(listed: &str) -> String {
    listed.to_ascii_lowercase().replace(' ', "_")
}

/// The cluster, as in Patroni's `GET /cluster`.
pub(super) fn cluster(view: &ClusterView<'_>) -> Value {
    let shown = view.cluster();
    let members: Vec<Value> = shown
        .members
        .iter()
        .map(|member| {
            let leads = member.name == shown.leader;
            let unparsed = || HostPort { host: member.host.clone(), port: 5432 };
            let HostPort { host, port } = HostPort::parse(&member.host).unwrap_or_else(unparsed);
            let mut body = json!({
                "name": member.name,
                "role": role(&member.role),
                "state": member.state,
                "api_url": member.api_url,
                "host": host,
                "port": port,
                "timeline": member.timeline,
                "tags": tags(&member.tags),
            });
            if !member.pending_restart.is_empty() {
                body["pending_restart"] = json!(true);
                body["pending_restart_reason"] = pending_restart_reason(&member.pending_restart);
            }
            if let Some(restart) = scheduled_restart(view.state, &member.name) {
                body["scheduled_restart"] = restart;
            }
            if member.fenced {
                body["fenced"] = json!(true);
            }
            if !member.troubles.is_empty() {
                body["troubles"] = json!(member.troubles);
            }
            if !leads {
                let lag = |bytes: u64| {
                    if member.lag_known { json!(bytes) } else { json!("unknown") }
                };
                body["receive_lsn"] = json!(lsn(member.receive_lsn));
                body["receive_lag"] = lag(member.receive_lag_bytes);
                body["replay_lsn"] = json!(lsn(member.replay_lsn));
                body["replay_lag"] = lag(member.replay_lag_bytes);
                body["lsn"] = json!(lsn(member.replay_lsn));
                body["lag"] = lag(member.replay_lag_bytes);
            }
            body
        })
        .collect();
    let mut body = json!({ "members": members, "scope": shown.scope });
    if shown.paused {
        body["pause"] = json!(true);
    }
    if let Some(switchover) = scheduled_switchover(&shown) {
        body["scheduled_switchover"] = switchover;
    }
    let of_leader = view.leader().and_then(|leader| view.status_of(leader));
    let slots = of_leader.into_iter().flat_map(|(status, _)| slot_positions(status));
    body["slots"] = slots.map(|(name, position)| (name, position.to_string())).collect();
    body
}

/// The switchover that is in progress, or else the one that is scheduled.
fn scheduled_switchover(shown: &ClusterStatus) -> Option<Value> {
    if let Some(pending) = &shown.switchover {
        return Some(json!({ "from": pending.from, "to": pending.to }));
    }
    let entry = shown.scheduled.iter().find(|it| it.operation == "switchover")?;
    let to = Some(&entry.candidate).filter(|name| !name.is_empty());
    Some(json!({ "at": rfc3339(entry.at_ms), "from": entry.member, "to": to }))
}

/// The parameters whose change takes effect only after a restart of PostgreSQL, with the old and
/// the new value. The member reports the values as `old->new`.
fn pending_restart_reason(parameters: &HashMap<String, String>) -> Value {
    let mut reasons = BTreeMap::new();
    for (name, change) in parameters {
        let (old, new) = change.split_once("->").unwrap_or((change, ""));
        reasons.insert(name, json!({ "old_value": old, "new_value": new }));
    }
    json!(reasons)
}

/// A standby that replicates from this member, as in PostgreSQL's `pg_stat_replication`.
fn standby(standby: &Standby) -> Value {
    json!({
        "usename": standby.user,
        "application_name": standby.application_name,
        "client_addr": standby.client_addr,
        "state": standby.state,
        "sync_state": standby.sync_state,
    })
}

/// The changes of timeline, as in Patroni's `GET /history`: the timeline that ended, the fork
/// point, the reason, the time, and the new leader.
pub(super) fn history(state: &ClusterState) -> Value {
    let rows: Vec<Value> = state
        .changes
        .iter()
        .filter(|change| change.kind != ChangeKind::Bootstrap)
        .filter_map(|change| {
            let (timeline, fork) = change.timeline?;
            let parent = state.timelines.recorded.get(&timeline)?.parent?;
            Some(json!([
                parent.timeline.0,
                fork.0,
                change.reason_text(),
                rfc3339(change.at.0),
                change.to.0
            ]))
        })
        .collect();
    json!(rows)
}

/// The events after the index `since`, oldest first.
pub(super) fn events(state: &ClusterState, query: &BTreeMap<String, String>) -> Answer {
    let since = query.get("since").map_or(Ok(0), |text| text.parse::<u64>());
    let Ok(since) = since else {
        return Answer::bad(
            "`since` is not an index",
            "use the `index` of the last event that you have received",
        );
    };
    let events: Vec<Value> = state
        .events
        .iter()
        .filter(|event| event.index > since)
        .map(|event| {
            json!({
                "index": event.index,
                "at": rfc3339(event.at.0),
                "epoch": event.epoch.0,
                "kind": event.detail.kind().to_string(),
                "member": event.member.0,
                "text": event.text(),
            })
        })
        .collect();
    Answer::json(200, json!(events))
}

/// Why the leader of an epoch leads, or why there is none.
pub(super) fn explain(view: &ClusterView<'_>, query: &BTreeMap<String, String>) -> Answer {
    let epoch = query.get("epoch").map_or(Ok(0), |text| text.parse::<u64>());
    let Ok(epoch) = epoch else {
        return Answer::bad("`epoch` is not a number", "omit it for the current epoch");
    };
    let Some(answer) = explanation::explain(view.state, Epoch(epoch)) else {
        let error = format!("epoch {epoch} is not in the history");
        return Answer::error(404, &error, "see GET /history");
    };
    let not_writable = view.why_not_writable();
    let body = json!({ "lines": answer.lines, "not_writable_because": not_writable });
    Answer::json(200, body)
}
