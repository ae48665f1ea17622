//! Output of `list` and `topology`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use howdah_rpc::control::{ClusterStatus, Member, ScheduledOperation};
use serde::Serialize;

use super::{bytes, lsn, push_line, table};

/// The cluster, for programs. [`ClusterStatus`] describes the fields. LSNs are strings. Lags are in bytes, and null if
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
    quorum_reached: u32,
    quorum_size: u32,
    answered_by: String,
    open_election: Option<u64>,
    switchover: Option<SwitchoverView>,
    scheduled: Vec<ScheduledView>,
    synchronous_mode: String,
    pause: bool,
    pause_wanted: bool,
    reason: String,
    members: Vec<MemberView>,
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

/// Whether a standby gets WAL in the way that its tags call for.
pub fn gets_wal(member: &Member) -> bool {
    let nostream = member.tags.get("nostream").is_some_and(|value| value == "true");
    member.state == "streaming" || nostream && member.open_for_clients
}

/// A member, for programs. [`Member`] describes the fields.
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

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl From<&ClusterStatus> for StatusView {
    fn from(status: &ClusterStatus) -> Self {
        let pending = status.switchover.as_ref();
        let scheduled = |it: &ScheduledOperation| ScheduledView {
            operation: it.operation.clone(),
            at: super::time(it.at_ms),
            member: it.member.clone(),
            candidate: non_empty(&it.candidate),
        };
        StatusView {
            scope: status.scope.clone(),
            system_identifier: status.system_identifier.to_string(),
            epoch: status.epoch,
            timeline: status.timeline,
            leader: non_empty(&status.leader),
            lease: status.lease.clone(),
            ttl_ms: status.ttl_ms,
            writable: status.not_writable_because.is_empty(),
            not_writable_because: non_empty(&status.not_writable_because),
            raft_leader: non_empty(&status.raft_leader),
            quorum: status.quorum,
            quorum_reached: status.quorum_reached,
            quorum_size: status.quorum_size,
            answered_by: status.answered_by.clone(),
            open_election: (status.open_election != 0).then_some(status.open_election),
            switchover: pending
                .map(|it| SwitchoverView { from: it.from.clone(), to: it.to.clone() }),
            scheduled: status.scheduled.iter().map(scheduled).collect(),
            synchronous_mode: status.synchronous_mode.clone(),
            pause: status.paused,
            pause_wanted: status.pause_wanted,
            reason: status.reason.clone(),
            members: status.members.iter().map(MemberView::from).collect(),
        }
    }
}

impl From<&Member> for MemberView {
    fn from(member: &Member) -> Self {
        MemberView {
            name: member.name.clone(),
            host: member.host.clone(),
            role: member.role.clone(),
            state: member.state.clone(),
            timeline: (member.timeline != 0).then_some(member.timeline),
            receive_lsn: non_empty(&lsn(member.receive_lsn)),
            receive_lag: member.lag_known.then_some(member.receive_lag_bytes),
            replay_lsn: non_empty(&lsn(member.replay_lsn)),
            replay_lag: member.lag_known.then_some(member.replay_lag_bytes),
            reason: member.reason.clone(),
            control_address: member.control_address.clone(),
            api_url: member.api_url.clone(),
            raft_role: member.raft_role.clone(),
            node_id: member.node_id.clone(),
            open_for_clients: member.open_for_clients,
            age_ms: member.age_ms,
            progress_percent: member.in_progress.then_some(member.progress_percent),
            progress_bytes: member.in_progress.then_some(member.progress_bytes),
            server_version: (member.server_version != 0).then_some(member.server_version),
            postmaster_start: non_empty(&super::time(member.postmaster_start_ms)),
            tags: member.tags.clone().into_iter().collect(),
            fenced: member.fenced,
            pending_restart: member.pending_restart.clone().into_iter().collect(),
            replication_state: non_empty(&member.replication_state),
            upstream: non_empty(&member.upstream),
            troubles: member.troubles.clone(),
        }
    }
}

const HEADER: &[&str] =
    &["Member", "Host", "Role", "State", "TL", "Receive LSN", "Lag", "Replay LSN", "Lag"];
const RIGHT: &[usize] = &[4, 5, 6, 7, 8];

/// The table of `list`. With `extended`, it includes reasons, tags and pending restarts.
pub fn list(status: &ClusterStatus, extended: bool) -> String {
    let members: Vec<_> = status.members.iter().map(|member| (member, 0)).collect();
    format_cluster(status, &members, extended)
}

/// The table of `topology`: each member is followed by those that stream from it.
pub fn topology(status: &ClusterStatus, extended: bool) -> String {
    let upstream = |member: &&Member| status.members.iter().find(|it| it.name == member.upstream);
    let path = |member| {
        // The limit ends a loop, which statuses of different ages can form.
        let chain = std::iter::successors(Some(member), upstream).take(status.members.len());
        let mut path: Vec<&str> =
            chain.filter(|it| it.role != "Leader").map(|it| &*it.name).collect();
        path.reverse();
        path
    };
    let mut members: Vec<_> = status.members.iter().map(|it| (it, path(it).len())).collect();
    members.sort_by_key(|(member, _)| path(member));
    format_cluster(status, &members, extended)
}

/// Each member has its depth in the tree.
fn format_cluster(status: &ClusterStatus, members: &[(&Member, usize)], extended: bool) -> String {
    let rows: Vec<Vec<String>> =
        members.iter().map(|(member, depth)| row(member, *depth)).collect();
    let mut text = title(status) + "\n" + &table(HEADER, &rows, RIGHT);
    text += &footer(status);
    for (member, _) in members {
        for trouble in &member.troubles {
            push_line(&mut text, format_args!(" Problem of {}: {trouble}", member.name));
        }
        if extended {
            details(&mut text, member);
        }
    }
    text
}

/// Details that only `--extended` shows.
fn details(text: &mut String, member: &Member) {
    let name = &member.name;
    if !member.reason.is_empty() {
        push_line(text, format_args!(" Activity of {name}: {}", member.reason));
    }
    let pairs = |map: &std::collections::HashMap<String, String>, separator: &str| {
        let sorted: BTreeMap<&String, &String> = map.iter().collect();
        let pairs: Vec<String> =
            sorted.iter().map(|(key, value)| format!("{key}{separator}{value}")).collect();
        pairs.join(", ")
    };
    if !member.tags.is_empty() {
        let mut tags = pairs(&member.tags, "=");
        howdah_core::access_control::clip(&mut tags);
        push_line(text, format_args!(" Tags of {name}: {tags}"));
    }
    if !member.pending_restart.is_empty() {
        let pending = pairs(&member.pending_restart, ": ");
        push_line(text, format_args!(" Pending restart of {name}: {pending}"));
    }
}

fn title(status: &ClusterStatus) -> String {
    let identifier = match status.system_identifier {
        0 => "not bootstrapped".to_owned(),
        identifier => identifier.to_string(),
    };
    let raft_leader = if status.raft_leader.is_empty() { "none" } else { &status.raft_leader };
    let lost = if status.quorum || status.lacks_only_a_raft_leader() { "" } else { " (lost)" };
    format!(
        "Cluster {} ({identifier}, epoch {}, timeline {})   raft leader: {raft_leader}   quorum \
         {}/{}{lost}",
        status.scope, status.epoch, status.timeline, status.quorum_reached, status.quorum_size
    )
}

fn row(member: &Member, depth: usize) -> Vec<String> {
    let leads = member.role == "Leader";
    let indent = depth.checked_sub(1).map_or(String::new(), |above| "  ".repeat(above) + "+ ");
    let name = indent + &member.name;
    let fenced = if member.fenced { " (fenced)" } else { "" };
    let pending = if member.pending_restart.is_empty() { "" } else { " *" };
    let state = if member.in_progress {
        format!("{} {}%", member.state, member.progress_percent)
    } else {
        format!("{}{fenced}{pending}", member.state)
    };
    let timeline = if member.timeline == 0 { String::new() } else { member.timeline.to_string() };
    let mut row = vec![name, member.host.clone(), member.role.clone(), state, timeline];
    if leads {
        row.extend(std::iter::repeat_n(String::new(), 4));
    } else {
        let lag = |lag| if member.lag_known { bytes(lag) } else { "unknown".to_owned() };
        row.push(lsn(member.receive_lsn));
        row.push(lag(member.receive_lag_bytes));
        row.push(lsn(member.replay_lsn));
        row.push(lag(member.replay_lag_bytes));
    }
    row
}

fn footer(status: &ClusterStatus) -> String {
    let mut text = String::new();
    if !matches!(status.synchronous_mode.as_str(), "" | "off") {
        let _ = writeln!(text, " Synchronous mode: {}", status.synchronous_mode);
    }
    if status.paused {
        text += " Maintenance mode: on\n";
    } else if status.pause_wanted {
        text += " Maintenance mode: requested; it begins when the leader accepts clients\n";
    }
    if status.members.iter().any(|member| !member.pending_restart.is_empty()) {
        text += " * needs a restart: `howdah restart --pending`\n";
    }
    if let Some(pending) = &status.switchover {
        let _ = writeln!(text, " Switchover in progress from {} to {}", pending.from, pending.to);
    }
    for ScheduledOperation { operation, at_ms, member, candidate } in &status.scheduled {
        let to = non_empty(candidate).map_or(String::new(), |name| format!(" to {name}"));
        let (of, at) = (if operation == "restart" { "of" } else { "from" }, super::time(*at_ms));
        push_line(&mut text, format_args!(" Scheduled {operation} {of} {member}{to}: {at}"));
    }
    if status.open_election != 0 {
        let _ = writeln!(text, " Election in progress for epoch {}", status.open_election);
    }
    if !status.quorum {
        let member =
            if status.answered_by.is_empty() { "this member" } else { &status.answered_by };
        let cause = if status.lacks_only_a_raft_leader() {
            "has no contact with a Raft leader"
        } else {
            "cannot reach a majority of the voters"
        };
        let _ = writeln!(text, " {member} {cause}; this information may be out of date");
    }
    if !status.not_writable_because.is_empty() {
        push_line(&mut text, format_args!(" Not writable: {}", status.not_writable_because));
    }
    text
}
