//! Output of `list` and `topology`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use howdah_core::MemberName;
use howdah_core::ids::millis;
use howdah_core::report::{ClusterReport, ScheduledOperation, Summary};
use howdah_core::status::{MemberReport, ProxyFacts, ScheduledKind};
use serde::Serialize;

use super::{bytes, push_line, table, time};

/// The cluster, for programs. [`ClusterReport`] describes the fields. LSNs are strings. Lags are in bytes, and null if
/// they are unknown.
#[derive(Debug, Serialize)]
pub struct StatusView {
    scope: String,
    /// A string, because not every JSON reader supports 64-bit numbers.
    system_identifier: String,
    epoch: u64,
    timeline: u32,
    leader: Option<String>,
    lease: String,
    ttl_ms: u64,
    writable: bool,
    not_writable_because: Option<String>,
    raft_leader: Option<String>,
    quorum: bool,
    quorum_reached: usize,
    quorum_size: usize,
    answered_by: String,
    open_election: Option<u64>,
    switchover: Option<SwitchoverView>,
    scheduled: Vec<ScheduledView>,
    synchronous_mode: String,
    pause: bool,
    pause_wanted: bool,
    reason: String,
    members: Vec<MemberView>,
    witnesses: Vec<MemberView>,
    /// The members that could take over now.
    candidates: Option<Vec<MemberName>>,
    /// The first 50 separate proxies.
    proxies: Vec<ProxyView>,
    summary: Option<Summary>,
}

#[derive(Debug, Serialize)]
struct ProxyView {
    name: String,
    host: String,
    port: u16,
    state: &'static str,
    version: String,
    certificate_expires: Option<String>,
    /// The members that are up, but that it cannot reach.
    unreached: Vec<MemberName>,
}

#[derive(Debug, Serialize)]
struct SwitchoverView {
    from: String,
    to: String,
}

#[derive(Debug, Serialize)]
struct ScheduledView {
    operation: String,
    at: String,
    member: String,
    candidate: Option<String>,
}

/// A member, for programs. [`MemberReport`] describes the fields.
#[derive(Debug, Serialize)]
struct MemberView {
    name: String,
    host: String,
    role: String,
    state: String,
    timeline: Option<u32>,
    receive_lsn: Option<String>,
    receive_lag: Option<u64>,
    replay_lsn: Option<String>,
    replay_lag: Option<u64>,
    reason: String,
    control_address: String,
    api_url: String,
    raft_role: String,
    node_id: String,
    open_for_clients: bool,
    /// Age of the member's status.
    age_ms: u64,
    progress_percent: Option<u32>,
    progress_bytes: Option<u64>,
    server_version: Option<u32>,
    postmaster_start: Option<String>,
    tags: BTreeMap<String, String>,
    fenced: bool,
    /// Parameters that need a restart, as `old->new`.
    pending_restart: BTreeMap<String, String>,
    replication_state: Option<String>,
    upstream: Option<String>,
    /// Problems that need attention, with their remedies.
    troubles: Vec<String>,
}

fn text(value: Option<impl ToString>) -> Option<String> {
    value.map(|value| value.to_string())
}

impl From<&ClusterReport> for StatusView {
    fn from(report: &ClusterReport) -> Self {
        let scheduled = |scheduled: &ScheduledOperation| ScheduledView {
            operation: scheduled.kind.to_string(),
            at: time(scheduled.at.0),
            member: scheduled.member.to_string(),
            candidate: text(scheduled.candidate.as_ref()),
        };
        let switchover = report.switchover.clone();
        let proxy = |proxy: &ProxyFacts| ProxyView {
            name: proxy.name.clone(),
            host: proxy.host.clone(),
            port: proxy.report.port,
            state: proxy.state.name(),
            version: proxy.report.version.clone(),
            certificate_expires: proxy.report.certificate_ends.map(|end| time(end.0)),
            unreached: report.unreached_by(proxy).map(|(name, _)| name.clone()).collect(),
        };
        StatusView {
            scope: report.scope.clone(),
            system_identifier: report.system_identifier.unwrap_or(0).to_string(),
            epoch: report.epoch.0,
            timeline: report.timeline.unwrap_or_default().0,
            leader: text(report.leader.as_ref()),
            lease: report.lease.to_string(),
            ttl_ms: report.ttl_ms,
            writable: report.not_writable.is_none(),
            not_writable_because: text(report.not_writable.as_ref()),
            raft_leader: text(report.raft_leader.as_ref()),
            quorum: report.voters.has_quorum,
            quorum_reached: report.voters.reachable,
            quorum_size: report.voters.total,
            answered_by: report.answered_by.to_string(),
            open_election: report.open_election.map(|epoch| epoch.0),
            switchover: switchover.map(|(from, to)| SwitchoverView { from: from.0, to: to.0 }),
            scheduled: report.scheduled.iter().map(scheduled).collect(),
            synchronous_mode: text(report.synchrony.as_ref()).unwrap_or("off".to_owned()),
            pause: report.paused,
            pause_wanted: report.pause_wanted,
            reason: report.reason.to_string(),
            members: report.members.iter().map(MemberView::from).collect(),
            witnesses: report.witnesses.iter().map(MemberView::from).collect(),
            candidates: report.candidates.clone(),
            proxies: report.proxies().first.iter().map(proxy).collect(),
            summary: report.summary.clone(),
        }
    }
}

impl From<&MemberReport> for MemberView {
    fn from(member: &MemberReport) -> Self {
        let pending = member.pending_restart.iter();
        MemberView {
            name: member.name.to_string(),
            host: member.host.clone(),
            role: member.role.to_string(),
            state: member.state.to_string(),
            timeline: member.timeline.map(|timeline| timeline.0),
            receive_lsn: text(member.receive_lsn),
            receive_lag: member.lag.map(|lag| lag.receive_bytes),
            replay_lsn: text(member.replay_lsn),
            replay_lag: member.lag.map(|lag| lag.replay_bytes),
            reason: member.reason.to_string(),
            control_address: member.control_address.clone(),
            api_url: member.api_url.clone(),
            raft_role: member.raft_role.to_string(),
            node_id: member.node_id.to_string(),
            open_for_clients: member.admits_clients,
            age_ms: millis(member.age),
            progress_percent: member.progress.map(|progress| progress.percent),
            progress_bytes: member.progress.map(|progress| progress.bytes),
            server_version: member.server_version,
            postmaster_start: member.started_at.map(|at| time(at.0)),
            tags: member.tags.clone(),
            fenced: member.fenced,
            pending_restart: pending
                .map(|(name, change)| (name.clone(), change.to_string()))
                .collect(),
            replication_state: text(member.replication_state.as_ref()),
            upstream: text(member.upstream.as_ref()),
            troubles: member.problem_texts(),
        }
    }
}

const HEADER: &[&str] =
    &["Member", "Host", "Role", "State", "TL", "Receive LSN", "Lag", "Replay LSN", "Lag"];
const RIGHT: &[usize] = &[4, 5, 6, 7, 8];

/// The table of `list`. With `extended`, it includes reasons, tags and pending restarts.
pub fn list(status: &ClusterReport, extended: bool) -> String {
    let members: Vec<_> = status.all_members().map(|member| (member, 0)).collect();
    format_cluster(status, &members, extended)
}

/// The table of `topology`: each member is followed by those that stream from it.
pub fn topology(status: &ClusterReport, extended: bool) -> String {
    let upstream = |member: &&MemberReport| status.member(member.upstream.as_ref()?.as_str());
    let path = |member| {
        // The limit ends a loop, which statuses of different ages can form.
        let chain = std::iter::successors(Some(member), upstream).take(status.members.len());
        let mut path: Vec<&str> =
            chain.filter(|member| !member.leads()).map(|member| member.name.as_str()).collect();
        path.reverse();
        path
    };
    let mut members: Vec<_> =
        status.members.iter().map(|member| (member, path(member).len())).collect();
    members.sort_by_key(|(member, _)| path(member));
    members.extend(status.witnesses.iter().map(|witness| (witness, 0)));
    format_cluster(status, &members, extended)
}

/// Each member has its depth in the tree.
fn format_cluster(
    status: &ClusterReport,
    members: &[(&MemberReport, usize)],
    extended: bool,
) -> String {
    let rows: Vec<Vec<String>> =
        members.iter().map(|(member, depth)| row(member, *depth)).collect();
    let mut text = title(status) + "\n" + &table(HEADER, &rows, RIGHT);
    text += &footer(status);
    text += &proxies(status, extended);
    if extended {
        let name = status.raft_leader.as_ref().map_or("none", MemberName::as_str);
        push_line(&mut text, format_args!(" Raft leader: {name}"));
    }
    for (member, _) in members {
        for problem in member.problem_texts() {
            push_line(&mut text, format_args!(" Problem of {}: {problem}", member.name));
        }
        if extended {
            details(&mut text, member);
        }
    }
    text
}

fn proxies(status: &ClusterReport, extended: bool) -> String {
    let (known, mut text) = (status.proxies(), String::new());
    let shown = known.first.len().min(if extended { usize::MAX } else { 5 });
    let until = |end: howdah_core::WallTime| {
        format!("until {}", time(end.0).chars().take(10).collect::<String>())
    };
    for proxy in &known.first[..shown] {
        push_line(
            &mut text,
            format_args!(" Proxy {proxy}: {}", status.describe_proxy(proxy, until)),
        );
    }
    if known.count > shown {
        push_line(&mut text, format_args!(" Further proxies: {}", known.count - shown));
    }
    text
}

/// Details that only `--extended` shows.
fn details(text: &mut String, member: &MemberReport) {
    let name = &member.name;
    if !member.reason.to_string().is_empty() {
        push_line(text, format_args!(" Activity of {name}: {}", member.reason));
    }
    if !member.tags.is_empty() {
        let mut tags = pairs(&member.tags, "=");
        howdah_core::text::clip(&mut tags);
        push_line(text, format_args!(" Tags of {name}: {tags}"));
    }
    if !member.pending_restart.is_empty() {
        let pending = pairs(&member.pending_restart, ": ");
        push_line(text, format_args!(" Pending restart of {name}: {pending}"));
    }
}

fn pairs(map: &BTreeMap<String, impl std::fmt::Display>, separator: &str) -> String {
    let pairs = map.iter().map(|(key, value)| format!("{key}{separator}{value}"));
    pairs.collect::<Vec<_>>().join(", ")
}

fn title(status: &ClusterReport) -> String {
    let ClusterReport { scope, voters, .. } = status;
    let data = match status.system_identifier {
        _ if status.is_standby_cluster() => "standby cluster".to_owned(),
        Some(identifier) => {
            format!("{identifier}, timeline {}", status.timeline.unwrap_or_default())
        }
        None => "not bootstrapped".to_owned(),
    };
    let has_majority = voters.has_quorum || voters.lacks_only_a_raft_leader();
    let lost = if has_majority { "" } else { " (no majority)" };
    format!(
        "Cluster {scope} ({data})   {} of {} voters reachable{lost}",
        voters.reachable, voters.total
    )
}

fn row(member: &MemberReport, depth: usize) -> Vec<String> {
    let indent = depth.checked_sub(1).map_or(String::new(), |above| "  ".repeat(above) + "+ ");
    let name = indent + member.name.as_str();
    let fenced = if member.fenced { " (fenced)" } else { "" };
    let pending = if member.pending_restart.is_empty() { "" } else { " *" };
    let state = match member.progress {
        Some(progress) => format!("{} {}%", member.state, progress.percent),
        None => format!("{}{fenced}{pending}", member.state),
    };
    let timeline = text(member.timeline).unwrap_or_default();
    let host = if member.is_witness() { &member.control_address } else { &member.host };
    let mut row = vec![name, host.clone(), member.role.to_string(), state, timeline];
    if member.leads()
        || member.is_witness()
        || member.role == howdah_core::status::MemberRole::StandbyLeader
    {
        row.extend(std::iter::repeat_n(String::new(), 4));
    } else {
        let lag = |lag: Option<u64>| lag.map_or("unknown".to_owned(), bytes);
        row.push(text(member.receive_lsn).unwrap_or_default());
        row.push(lag(member.lag.map(|lag| lag.receive_bytes)));
        row.push(text(member.replay_lsn).unwrap_or_default());
        row.push(lag(member.lag.map(|lag| lag.replay_bytes)));
    }
    row
}

fn footer(status: &ClusterReport) -> String {
    let mut text = String::new();
    if let Some(synchrony) = &status.synchrony {
        let _ = writeln!(text, " Synchronous mode: {synchrony}");
    }
    if status.paused {
        text += " Maintenance mode: on\n";
    } else if status.pause_wanted {
        text += " Maintenance mode: requested; it begins when the leader accepts clients\n";
    }
    if status.members.iter().any(|member| !member.pending_restart.is_empty()) {
        text += " * needs a restart: `howdah restart --pending --rolling`\n";
    }
    for step in &status.steps_in_progress {
        push_line(&mut text, format_args!(" In progress: {step}"));
    }
    if let Some((from, to)) = &status.switchover {
        let _ = writeln!(text, " Switchover in progress from {from} to {to}");
    }
    for ScheduledOperation { kind, at, member, candidate } in &status.scheduled {
        let to = candidate.as_ref().map_or(String::new(), |name| format!(" to {name}"));
        let of = if *kind == ScheduledKind::Restart { "of" } else { "from" };
        let at = time(at.0);
        push_line(&mut text, format_args!(" Scheduled {kind} {of} {member}{to}: {at}"));
    }
    if status.open_election.is_some() {
        text += " Election in progress\n";
    }
    if !status.voters.has_quorum {
        let member = Some(status.answered_by.as_str()).filter(|name| !name.is_empty());
        let member = member.unwrap_or("this member");
        let cause = if status.voters.lacks_only_a_raft_leader() {
            "has no contact with a Raft leader"
        } else {
            "cannot reach a majority of the voters"
        };
        let _ = writeln!(text, " {member} {cause}; this information may be out of date");
    }
    if let Some(why) = &status.not_writable {
        push_line(&mut text, format_args!(" Not writable: {why}"));
    }
    text
}
