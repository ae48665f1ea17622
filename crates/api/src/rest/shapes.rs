//! The JSON documents, with Patroni's structure and additional fields. This module performs no I/O.

use std::collections::BTreeMap;

use howdah_config::{HostPort, KNOWN_TAGS};
use howdah_core::cluster::sync::Mode;
use howdah_core::report::ClusterReport;
use howdah_core::status::{
    ClusterView, MemberReport, MemberState, PendingChange, ScheduledKind, WalSender,
};
use howdah_core::{ChangeKind, ClusterState, Epoch, MemberName, message};
use howdah_node::clock::rfc3339;
use howdah_proxy::SessionStatus;
use serde_json::{Value, json};

use super::answer::Answer;
use crate::metrics::LocalFacts;

/// The sessions of a proxy. `client_addr` and `client_port` have the values of these columns in `pg_stat_activity`.
pub fn sessions(sessions: &[SessionStatus]) -> Answer {
    let one = |session: &SessionStatus| {
        json!({
            "client": session.client.to_string(),
            "port": session.port.name(),
            "server": session.server,
            "client_addr": session.source.ip().to_string(),
            "client_port": session.source.port(),
            "seconds": session.age.as_secs(),
        })
    };
    Answer::json(200, sessions.iter().map(one).collect())
}

/// This member, as in Patroni's `GET /patroni`.
pub(super) fn member(view: &ClusterView<'_>, local: LocalFacts) -> Value {
    let own = view.own;
    let primary = own.is_primary();
    let state = if own.state.is_up() { &MemberState::Running } else { &own.state };
    let as_standby =
        if view.state.standby_leader() == Some(view.me) { "standby_leader" } else { "replica" };
    let xlog = if primary {
        json!({ "location": own.position.lsn })
    } else {
        json!({
            "received_location": own.position.lsn,
            "replayed_location": own.replay_lsn.unwrap_or_default(),
            "replayed_timestamp": local.last_replayed.map(rfc3339),
            "paused": local.replay_paused,
        })
    };
    let mut body = json!({
        "state": state.name(),
        "role": if primary { "primary" } else { as_standby },
        "server_version": own.server_version.unwrap_or(0),
        "timeline": own.position.timeline,
        "database_system_identifier": own.system_identifier().unwrap_or(0).to_string(),
        "dcs_last_seen": local.quorum_seen.map_or(0, |at| at.0 / 1000),
        "patroni": {
            "version": env!("CARGO_PKG_VERSION"),
            "scope": view.state.scope,
            "name": view.me.0,
        },
        "howdah": {
            "version": env!("CARGO_PKG_VERSION"),
            "epoch": view.state.epoch().0,
            "reason": own.reason.to_string(),
            "not_writable_because": view.why_not_writable().map(|why| why.to_string()),
        },
    });
    if own.running {
        body["xlog"] = xlog;
        body["postmaster_start_time"] = json!(rfc3339(own.started_at.unwrap_or_default()));
    }
    if let Some(state) = &own.replication_state {
        body["replication_state"] = json!(state.name());
    }
    if view.state.paused() {
        body["pause"] = json!(true);
    }
    if !own.pending_restart.is_empty() {
        body["pending_restart"] = json!(true);
        body["pending_restart_reason"] = pending_restart_reason(&own.pending_restart);
    }
    if !own.wal_senders.is_empty() {
        body["replication"] = json!(own.wal_senders.iter().map(standby).collect::<Vec<_>>());
    }
    if view.is_sync_standby(view.me) {
        let quorum = view.state.settings.synchronous_mode == Mode::Quorum;
        body[if quorum { "quorum_standby" } else { "sync_standby" }] = json!(true);
    }
    if let Some(restart) = scheduled_restart(view.state, view.me) {
        body["scheduled_restart"] = restart;
    }
    if view.state.first_upstream().is_none() {
        body["cluster_unlocked"] = json!(true);
    }
    if let Some(me) = view.member_report(view.me) {
        body["tags"] = tags(&me.tags);
    }
    body
}

/// Gives a response with the document of [`member`] this version, and Patroni's format of times.
pub(super) fn as_patroni(answer: Answer, version: &str) -> Answer {
    let mut body: Value = serde_json::from_str(&answer.body).unwrap_or_default();
    let Some(reported) = body.pointer_mut("/patroni/version") else { return answer };
    *reported = json!(version);
    for place in ["/postmaster_start_time", "/xlog/replayed_timestamp"] {
        if let Some(time) = body.pointer_mut(place)
            && let Some(at) = time.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok())
        {
            *time = json!(at.strftime("%F %T%.6f+00:00").to_string());
        }
    }
    Answer { body: body.to_string(), ..answer }
}

fn scheduled_restart(state: &ClusterState, member: &MemberName) -> Option<Value> {
    let entry = state
        .schedule
        .iter()
        .find(|scheduled| !scheduled.is_switchover() && scheduled.member == *member)?;
    Some(json!({ "schedule": rfc3339(entry.at) }))
}

/// The tags that Howdah uses are booleans or numbers, as in Patroni. The types of the others are not
/// in the replicated log.
fn tags(tags: &BTreeMap<String, String>) -> Value {
    let typed = |(name, text): (&String, &String)| {
        let is_typed = KNOWN_TAGS.contains(&name.as_str()) || name == "nostream";
        let parsed = serde_json::from_str(text).ok().filter(|_| is_typed);
        (name.clone(), parsed.unwrap_or_else(|| json!(text)))
    };
    tags.iter().map(typed).collect()
}

/// The cluster, as in Patroni's `GET /cluster`.
pub(super) fn cluster(view: &ClusterView<'_>) -> Value {
    let report = view.report_at(howdah_node::clock::wall());
    let members: Vec<Value> =
        report.members.iter().map(|member| listed_member(view.state, member)).collect();
    let mut body = json!({ "members": members, "scope": report.scope });
    if report.paused {
        body["pause"] = json!(true);
    }
    if let Some(switchover) = scheduled_switchover(&report) {
        body["scheduled_switchover"] = switchover;
    }
    let slots = view.last_status_of_leader().into_iter().flat_map(|status| &status.slot_positions);
    body["slots"] = slots.map(|(name, position)| (name, position.to_string())).collect();
    body["howdah"] = json!({ "epoch": report.epoch, "candidates": report.candidates, "summary": report.summary });
    body
}

fn listed_member(state: &ClusterState, member: &MemberReport) -> Value {
    let unparsed = || HostPort { host: member.host.clone(), port: 5432 };
    let HostPort { host, port } = HostPort::parse(&member.host).unwrap_or_else(unparsed);
    let mut body = json!({
        "name": member.name,
        // `Sync Standby` becomes `sync_standby`.
        "role": member.role.name().to_ascii_lowercase().replace(' ', "_"),
        "state": member.state.name(),
        "api_url": member.api_url,
        "host": host,
        "port": port,
        "timeline": member.timeline.unwrap_or_default(),
        "tags": tags(&member.tags),
    });
    if !member.pending_restart.is_empty() {
        body["pending_restart"] = json!(true);
        body["pending_restart_reason"] = pending_restart_reason(&member.pending_restart);
    }
    if let Some(restart) = scheduled_restart(state, &member.name) {
        body["scheduled_restart"] = restart;
    }
    if member.fenced {
        body["fenced"] = json!(true);
    }
    if !member.problems.is_empty() {
        body["troubles"] = member.problem_texts().into();
    }
    if state.first_upstream() != Some(&member.name) {
        let lag = |bytes: Option<u64>| bytes.map_or(json!("unknown"), Value::from);
        body["receive_lsn"] = json!(member.receive_lsn.unwrap_or_default().to_string());
        body["receive_lag"] = lag(member.lag.map(|lag| lag.receive_bytes));
        body["replay_lsn"] = json!(member.replay_lsn.unwrap_or_default().to_string());
        body["replay_lag"] = lag(member.lag.map(|lag| lag.replay_bytes));
        body["lsn"] = body["replay_lsn"].clone();
        body["lag"] = body["replay_lag"].clone();
    }
    body
}

/// The switchover that is in progress, or else the one that is scheduled.
fn scheduled_switchover(report: &ClusterReport) -> Option<Value> {
    if let Some((from, to)) = &report.switchover {
        return Some(json!({ "from": from, "to": to }));
    }
    let entry =
        report.scheduled.iter().find(|scheduled| scheduled.kind == ScheduledKind::Switchover)?;
    Some(json!({ "at": rfc3339(entry.at), "from": entry.member, "to": entry.candidate }))
}

/// The parameters whose change takes effect only after a restart of PostgreSQL.
fn pending_restart_reason(parameters: &BTreeMap<String, PendingChange>) -> Value {
    let reason =
        |change: &PendingChange| json!({ "old_value": change.old, "new_value": change.new });
    parameters.iter().map(|(name, change)| (name, reason(change))).collect()
}

/// A standby that replicates from this member, as in PostgreSQL's `pg_stat_replication`.
fn standby(standby: &WalSender) -> Value {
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
                rfc3339(change.at),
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
                "at": rfc3339(event.at),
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
    let Some((_, lines)) = message::explain::explain_view(view, Epoch(epoch), rfc3339) else {
        let error = format!("epoch {epoch} is not in the history");
        return Answer::error(404, &error, "see GET /history");
    };
    let not_writable = view.why_not_writable().map(|why| why.to_string());
    let body = json!({ "lines": lines, "not_writable_because": not_writable });
    Answer::json(200, body)
}
