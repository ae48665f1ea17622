//! `/metrics` in Prometheus's text format: Patroni's metrics and Howdah's own.
//! docs/metrics.md describes each of them.

mod backups;
mod health;
mod proxy;
mod server;

use std::fmt::Write as _;

use howdah_core::Lsn;
use howdah_core::cluster::sync::Mode;
use howdah_core::status::{ClusterView, MemberReport, MemberState, ReplicationState};
use howdah_core::text::plain;
use howdah_postgres::check_results::statistics::Statistics;
use howdah_proxy::ListenerStatus;

use crate::metrics::{Histogram, LocalFacts, Metrics};

/// The response, and the labels that every sample has.
struct Page<'a> {
    text: String,
    scope: &'a str,
    name: &'a str,
}

/// Escapes a label value. People read the metrics in terminals, too.
fn escaped(value: &str) -> String {
    plain(value).replace('\\', "\\\\").replace('"', "\\\"")
}

impl Page<'_> {
    fn head(&mut self, metric: &str, kind: &str, help: &str) {
        let _ = writeln!(self.text, "# HELP {metric} {help}\n# TYPE {metric} {kind}");
    }

    fn labels(&self, more: &[(&str, &str)]) -> String {
        let own = [("scope", self.scope), ("name", self.name)];
        let all =
            own.iter().chain(more).map(|(key, value)| format!("{key}=\"{}\"", escaped(value)));
        all.collect::<Vec<_>>().join(",")
    }

    fn sample(&mut self, metric: &str, more: &[(&str, &str)], value: f64) {
        let labels = self.labels(more);
        let sign = if value == f64::INFINITY { "+" } else { "" };
        let _ = writeln!(self.text, "{metric}{{{labels}}} {sign}{value}");
    }

    fn gauge(&mut self, metric: &str, help: &str, value: f64) {
        self.head(metric, "gauge", help);
        self.sample(metric, &[], value);
    }

    /// A metric with one sample for each value of a label. It is a counter if its name ends with `_total`.
    fn labeled<'v>(
        &mut self,
        metric: &str,
        help: &str,
        label: &str,
        samples: impl IntoIterator<Item = (&'v str, f64)>,
    ) {
        self.head(metric, if metric.ends_with("_total") { "counter" } else { "gauge" }, help);
        for (text, value) in samples {
            self.sample(metric, &[(label, text)], value);
        }
    }

    /// An unknown value has no sample. The metric is a counter if its name ends with `_total`.
    fn optional(&mut self, metric: &str, help: &str, value: Option<f64>) {
        self.labeled(metric, help, "", []);
        if let Some(value) = value {
            self.sample(metric, &[], value);
        }
    }

    /// A gauge with one sample for each member that has a value.
    fn member_gauge(
        &mut self,
        metric: &str,
        help: &str,
        members: &[MemberReport],
        value: impl Fn(&MemberReport) -> Option<u64>,
    ) {
        self.head(metric, "gauge", help);
        for (name, value) in
            members.iter().filter_map(|member| Some((&member.name, value(member)?)))
        {
            self.sample(metric, &[("member", name.as_str())], value as f64);
        }
    }

    fn flag(&mut self, metric: &str, help: &str, value: bool) {
        self.gauge(metric, help, f64::from(u8::from(value)));
    }

    fn counter(&mut self, metric: &str, help: &str, value: u64) {
        self.head(metric, "counter", help);
        self.sample(metric, &[], value as f64);
    }

    fn histogram(&mut self, metric: &str, help: &str, histogram: &Histogram) {
        self.head(metric, "histogram", help);
        let (buckets, sum, count) = histogram.read();
        for (upper_bound, count) in buckets {
            self.sample(&format!("{metric}_bucket"), &[("le", &upper_bound)], count as f64);
        }
        self.sample(&format!("{metric}_sum"), &[], sum);
        self.sample(&format!("{metric}_count"), &[], count as f64);
    }
}

/// The page of `howdah proxy`.
pub fn of_proxy(scope: &str, name: &str, ports: &[ListenerStatus], counters: &Metrics) -> String {
    let mut page = Page { text: String::new(), scope, name };
    proxy::render(&mut page, ports);
    certificates(&mut page, counters);
    page.text
}

fn certificates(page: &mut Page<'_>, counters: &Metrics) {
    let metric = "howdah_certificate_expiry_timestamp_seconds";
    let help = "Expiry of the certificate, in seconds since 1970";
    page.head(metric, "gauge", help);
    for (file, end) in counters.certificate_expiry().into_iter().flatten() {
        page.sample(metric, &[("file", file)], end as f64);
    }
}

pub(super) fn render(
    view: &ClusterView<'_>,
    scope: &str,
    counters: &Metrics,
    statistics: &Statistics,
) -> String {
    // `scope` is the configured name. A new member's state has none yet, and samples with an empty label would look like
    // another cluster, which disappears when the member joins.
    let mut page = Page { text: String::new(), scope, name: view.me.as_str() };
    patroni(&mut page, view);
    patroni_state(&mut page, view, counters.local());
    lease_and_raft(&mut page, view, counters);
    let report = view.report();
    members(&mut page, view, &report.members);
    health::render(&mut page, view, &report);
    server::render(&mut page, statistics, view.own.running);
    agent(&mut page, counters);
    backups::render(&mut page, view);
    proxy::render(&mut page, &counters.proxy_ports());
    page.text
}

fn version_number() -> f64 {
    let mut parts = env!("CARGO_PKG_VERSION").split('.').map(|part| part.parse().unwrap_or(0.0));
    let mut next = || parts.next().unwrap_or(0.0);
    next() * 10_000.0 + next() * 100.0 + next()
}

/// The metrics with Patroni's names.
fn patroni(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let own = view.own;
    let primary = own.is_primary();
    let standby = own.is_standby();
    let help = "Version of Howdah as a number, for example 10203 for 1.2.3";
    page.gauge("patroni_version", help, version_number());
    page.flag("patroni_postgres_running", "1 if PostgreSQL is running", own.running);
    let started = own.started_at.unwrap_or_default().0 as f64 / 1000.0;
    page.gauge(
        "patroni_postmaster_start_time",
        "Start time of PostgreSQL, in seconds since 1970",
        started,
    );
    page.flag("patroni_primary", "1 if this member is the primary", primary);
    // 0 if this member does not have the role.
    let position = |has_role: bool, lsn: Lsn| if has_role { lsn.0 as f64 } else { 0.0 };
    page.gauge(
        "patroni_xlog_location",
        "WAL position of this member in bytes, if it is the primary; otherwise 0",
        position(primary, own.position.lsn),
    );
    let leads = view.state.standby_leader() == Some(view.me);
    page.flag("patroni_standby_leader", "1 if this member is the standby leader", standby && leads);
    page.flag(
        "patroni_replica",
        "1 if this member is a standby, but not the standby leader",
        standby && !leads,
    );
    let mode = view.state.settings.synchronous_mode;
    let is_sync = |required: Mode| standby && mode == required && view.is_sync_standby(view.me);
    page.flag(
        "patroni_sync_standby",
        "1 if synchronous_mode is on and commits wait for this member",
        is_sync(Mode::On),
    );
    page.flag(
        "patroni_quorum_standby",
        "1 if synchronous_mode is quorum and commits can wait for this member",
        is_sync(Mode::Quorum),
    );
    let received = position(standby, own.position.lsn);
    page.gauge(
        "patroni_xlog_received_location",
        "Received WAL position in bytes, if this member is a standby; otherwise 0",
        received,
    );
    let replayed = position(standby, own.replay_lsn.unwrap_or_default());
    page.gauge(
        "patroni_xlog_replayed_location",
        "Replayed WAL position in bytes, if this member is a standby; otherwise 0",
        replayed,
    );
    patroni_server(page, view);
}

fn patroni_server(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let own = view.own;
    let streaming = view.streams();
    page.flag("patroni_postgres_streaming", "1 if the standby is streaming", streaming);
    let in_archive_recovery = own.replication_state == Some(ReplicationState::ArchiveRecovery);
    page.flag(
        "patroni_postgres_in_archive_recovery",
        "1 if the standby is in recovery without streaming",
        in_archive_recovery,
    );
    let version = f64::from(own.server_version.unwrap_or(0));
    page.gauge(
        "patroni_postgres_server_version",
        "Version of PostgreSQL, for example 150018",
        version,
    );
    let unlocked = view.state.first_upstream().is_none();
    page.flag(
        "patroni_cluster_unlocked",
        "1 if there is neither a leader nor a standby leader",
        unlocked,
    );
    page.gauge(
        "patroni_postgres_timeline",
        "Timeline of the data",
        f64::from(own.position.timeline.0),
    );
    let pending = !own.pending_restart.is_empty();
    page.flag("patroni_pending_restart", "1 if a changed parameter requires a restart", pending);
    page.flag("patroni_is_paused", "1 in maintenance mode", view.state.paused());
}

/// Patroni's number for a state of PostgreSQL.
fn state_number(state: &MemberState) -> f64 {
    match state {
        MemberState::Initializing => 0.0,
        MemberState::Copying => 4.0,
        MemberState::Running | MemberState::Streaming => 5.0,
        MemberState::Starting => 6.0,
        MemberState::Restarting => 9.0,
        MemberState::Stopping => 11.0,
        MemberState::Stopped | MemberState::Rewinding => 12.0,
        MemberState::Hung => 14.0,
        MemberState::Unknown
        | MemberState::Stalled
        | MemberState::Unreachable
        | MemberState::Other(_) => -1.0,
    }
}

/// Patroni's metrics about the replay, the state and the store.
fn patroni_state(page: &mut Page<'_>, view: &ClusterView<'_>, local: LocalFacts) {
    let own = view.own;
    let standby = own.is_standby();
    let replayed = local.last_replayed.filter(|_| standby).map_or(0.0, |at| at.0 as f64 / 1000.0);
    let help = "Time of the last replayed commit in seconds since 1970, if this member is a standby; otherwise 0";
    page.gauge("patroni_xlog_replayed_timestamp", help, replayed);
    page.flag(
        "patroni_xlog_paused",
        "1 if the replay of WAL is paused",
        standby && local.replay_paused,
    );
    let help = "When this member last reached a majority of the Raft group, in seconds since 1970";
    page.gauge("patroni_dcs_last_seen", help, local.quorum_seen.map_or(0, |at| at.0 / 1000) as f64);
    page.gauge(
        "patroni_postgres_state",
        "State of PostgreSQL as a number",
        state_number(&own.state),
    );
    let tags = view.state.members.get(view.me).map(|member| &member.tags);
    let priority = tags.map_or(1, |tags| if tags.nofailover { 0 } else { tags.failover_priority });
    let help = "The tag failover_priority; 0 with nofailover";
    page.gauge("patroni_failover_priority", help, f64::from(priority));
    for metric in [
        "patroni_failsafe_mode_enabled",
        "patroni_failsafe_mode_is_active",
        "patroni_failsafe_member",
    ] {
        page.flag(metric, "Always 0: Howdah needs no failsafe mode", false);
    }
}

fn lease_and_raft(page: &mut Page<'_>, view: &ClusterView<'_>, counters: &Metrics) {
    let raft = view.raft;
    let own = view.own;
    page.gauge("howdah_epoch", "Epoch of the leader record", view.state.epoch().0 as f64);
    let writable = view.why_not_writable().is_none();
    page.flag("howdah_writable", "1 if a write can succeed, according to this member", writable);
    page.flag("howdah_raft_leader", "1 if this member is the Raft leader", raft.is_leader);
    page.flag(
        "howdah_raft_quorum",
        "1 if this member can reach a majority of the Raft group",
        raft.quorum,
    );
    page.gauge("howdah_raft_term", "Raft term", raft.term as f64);
    page.gauge("howdah_raft_last_log_index", "Index of the last log entry", raft.last_log as f64);
    let applied = raft.last_applied as f64;
    page.gauge("howdah_raft_last_applied_index", "Index of the last applied log entry", applied);
    page.gauge(
        "howdah_raft_voters",
        "Number of voters in the Raft group",
        raft.voters.len() as f64,
    );
    let margin = counters.fence_margin_ms(view.now);
    let help = "Time until the guard would kill PostgreSQL, in milliseconds; -1 without a deadline";
    page.gauge("howdah_fence_margin_ms", help, margin.map_or(-1.0, |ms| ms as f64));
    let help = "Time until the guard would kill PostgreSQL";
    page.optional("howdah_fence_margin_seconds", help, margin.map(|ms| ms as f64 / 1000.0));
    page.gauge(
        "howdah_troubles",
        "Number of this member's problems in `howdah list`",
        own.problems.len() as f64,
    );
}

/// The state of each member according to this member, and this member's own replay lag in seconds.
fn members(page: &mut Page<'_>, view: &ClusterView<'_>, members: &[MemberReport]) {
    let help = "WAL that the standby has not received yet, in bytes";
    page.member_gauge("howdah_replication_receive_lag_bytes", help, members, |member| {
        Some(member.lag?.receive_bytes)
    });
    let help = "WAL that the standby has not replayed yet, in bytes";
    page.member_gauge("howdah_replication_replay_lag_bytes", help, members, |member| {
        Some(member.lag?.replay_bytes)
    });
    let help = "1 if the member can be reached and its PostgreSQL is running";
    page.member_gauge("howdah_member_up", help, members, |member| {
        Some(u64::from(member.state.is_up()))
    });
    let help = "1 if an operator keeps the member's PostgreSQL stopped";
    page.member_gauge("howdah_member_fenced", help, members, |member| {
        Some(u64::from(member.fenced))
    });
    let help = "Age of the oldest WAL that the standby has not received, in seconds";
    page.member_gauge("howdah_replication_receive_delay_seconds", help, members, |member| {
        Some(view.delay_of(&member.name)?.receive_s)
    });
    let help = "Age of the oldest WAL that the standby has not replayed, in seconds";
    page.member_gauge("howdah_replication_replay_delay_seconds", help, members, |member| {
        Some(view.delay_of(&member.name)?.replay_s)
    });
    // Without the leader, a standby that gets no WAL cannot know how far it is behind. Released versions always have this sample.
    let own = view.own;
    let is_known = own.is_primary()
        || own.is_streaming()
        || own.replay_lag_ms > 0
        || view.delay_of(view.me).is_some();
    let lag = if is_known { own.replay_lag_ms as f64 / 1000.0 } else { f64::NAN };
    let help = "Age of the oldest WAL that this member has not replayed, in seconds";
    page.gauge("howdah_replication_replay_lag_seconds", help, lag);
}

/// Counters and histograms since the start of the agent, the virtual address, and the expiry of the
/// certificates.
fn agent(page: &mut Page<'_>, counters: &Metrics) {
    page.head("howdah_leader_changes_total", "counter", "Changes of leader, by kind");
    for (kind, count) in counters.leader_changes() {
        let kind = kind.to_string();
        page.sample("howdah_leader_changes_total", &[("kind", &kind)], count as f64);
    }
    let vip = f64::from(u8::from(counters.has_vip()));
    page.gauge("howdah_vip_held", "1 if this machine holds the virtual address", vip);
    certificates(page, counters);
    page.counter(
        "howdah_suspensions_total",
        "Number of times that the guard suspended PostgreSQL because it lacked support",
        counters.suspensions(),
    );
    let (rewinds, clones) = counters.rewinds_and_clones();
    page.counter(
        "howdah_rewinds_total",
        "Number of times that this member's data was rewound",
        rewinds,
    );
    page.counter(
        "howdah_clones_total",
        "Number of times that this member copied the leader's data",
        clones,
    );
    let renewals = "Time from sending a renewal of the lease until it was applied, in seconds";
    page.histogram("howdah_lease_renew_seconds", renewals, &counters.renewals);
    let elections = "Duration of elections, in seconds";
    page.histogram("howdah_election_seconds", elections, &counters.elections);
    let outages = "How long writes were impossible, in seconds";
    page.histogram("howdah_outage_seconds", outages, &counters.outages);
}
