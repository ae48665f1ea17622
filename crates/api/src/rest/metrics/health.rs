//! The summary, outages and drills, and the agent's process.

use std::collections::BTreeMap;

use howdah_core::cluster::history::journal::{Drill, DrillKind};
use howdah_core::report::{ClusterReport, Level};
use howdah_core::status::ClusterView;
use howdah_core::{MemberName, WallTime};
use howdah_os::process::Stat;

use howdah_core::status::{ProxyFacts, ProxyState};

use super::Page;

/// The unit of the times in `/proc`, on all architectures of Linux.
const TICKS_PER_SECOND: f64 = 100.0;

pub(super) fn seconds(at: WallTime) -> f64 {
    at.0 as f64 / 1000.0
}

pub(super) fn render(page: &mut Page<'_>, view: &ClusterView<'_>, report: &ClusterReport) {
    let situation = view.situation(report);
    page.labeled(
        "howdah_state",
        "1 for the state in the summary",
        "state",
        [(situation.name(), 1.0)],
    );
    let levels = Level::ALL
        .map(|level| (level.name(), f64::from(u8::from(level == situation.level(report)))));
    page.labeled(
        "howdah_level",
        "1 for the level of the summary, 0 for the others",
        "level",
        levels,
    );
    sites(page, view);
    page.gauge("howdah_members", "Number of members with PostgreSQL", report.members.len() as f64);
    // Without a leader that this member hears from, it cannot know who could replace it.
    let has_leader = view.leader().is_some_and(|leader| view.recent_status(leader).is_some());
    let candidates =
        report.candidates.as_ref().filter(|_| has_leader).map(|candidates| candidates.len() as f64);
    page.optional("howdah_failover_candidates", "Members that could take over now", candidates);
    let help = "1 if the witness can be reached";
    page.member_gauge("howdah_witness_up", help, &report.witnesses, |member| {
        Some(u64::from(member.state.is_up()))
    });
    let help = "Silence of the leader after which an early election opens";
    page.optional(
        "howdah_failover_after_seconds",
        help,
        view.failover_after().map(|delay| delay.as_secs_f64()),
    );
    problems(page, report);
    separate_proxies(page, report);
    journal(page, view);
    process(page);
}

fn separate_proxies(page: &mut Page<'_>, report: &ClusterReport) {
    let known = report.proxies();
    page.gauge(
        "howdah_separate_proxies",
        "Separate proxies that have called in the last ten minutes",
        known.count as f64,
    );
    let each =
        |page: &mut Page<'_>, metric, proxy: &ProxyFacts, more: &[(&str, &str)], value: u64| {
            let port = proxy.report.port.to_string();
            let labels = [("proxy", &*proxy.name), ("host", &proxy.host), ("port", &port)];
            page.sample(metric, &[&labels, more].concat(), value as f64);
        };
    let metric = "howdah_separate_proxy_up";
    page.head(metric, "gauge", "Whether the members accept the calls of this proxy");
    for proxy in &known.first {
        let is_up = proxy.state == ProxyState::Running;
        each(page, metric, proxy, &[("version", &proxy.report.version)], is_up.into());
    }
    let metric = "howdah_separate_proxy_unreached_servers";
    page.head(metric, "gauge", "Servers that are up, but that this proxy cannot reach");
    for proxy in &known.first {
        each(page, metric, proxy, &[], report.unreached_by(proxy).count() as u64);
    }
    let metric = "howdah_separate_proxy_certificate_expiry_timestamp_seconds";
    page.head(metric, "gauge", "Expiry of this proxy's certificate, in seconds since 1970");
    for proxy in &known.first {
        if let Some(end) = proxy.report.certificate_ends {
            each(page, metric, proxy, &[], end.0 / 1000);
        }
    }
}

/// Without a majority, a member knows only its own problems.
fn problems(page: &mut Page<'_>, report: &ClusterReport) {
    page.head("howdah_problem", "gauge", "Number of problems with this code");
    let mut counts = BTreeMap::new();
    for problem in &report.problems {
        if report.voters.has_quorum || problem.member.as_ref() == Some(&report.answered_by) {
            let member = problem.member.as_ref().map_or("", MemberName::as_str);
            *counts
                .entry((problem.code.name(), member, Level::from(problem.severity)))
                .or_insert(0.0) += 1.0;
        }
    }
    for ((code, member, level), count) in counts {
        page.sample(
            "howdah_problem",
            &[("code", code), ("member", member), ("severity", level.name())],
            count,
        );
    }
}

fn journal(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let journal = &view.state.journal;
    let last = journal.outages.back();
    page.optional(
        "howdah_last_outage_seconds",
        "Duration of the last outage",
        last.map(|outage| outage.duration_ms as f64 / 1000.0),
    );
    page.optional(
        "howdah_last_outage_end_timestamp_seconds",
        "End of the last outage",
        last.map(|outage| seconds(outage.ended())),
    );
    let mut drills = |metric: &str, help: &str, has_passed: bool, value: fn(&Drill) -> f64| {
        let last = |kind: DrillKind| {
            let drill = journal
                .drills
                .iter()
                .rfind(|drill| drill.kind == kind && drill.failure.is_none() == has_passed);
            Some((kind.name(), value(drill?)))
        };
        page.labeled(metric, help, "drill", DrillKind::ALL.into_iter().filter_map(last));
    };
    drills(
        "howdah_leader_drill_last_success_timestamp_seconds",
        "Beginning of the last drill that has passed",
        true,
        |drill| seconds(drill.began),
    );
    drills(
        "howdah_leader_drill_last_failure_timestamp_seconds",
        "Beginning of the last drill that has failed",
        false,
        |drill| seconds(drill.began),
    );
    drills(
        "howdah_leader_drill_outage_seconds",
        "Outage in the last drill that has passed",
        true,
        |drill| drill.outage_ms as f64 / 1000.0,
    );
}

fn process(page: &mut Page<'_>) {
    page.labeled(
        "howdah_build_info",
        "Always 1; the label is the version of Howdah",
        "version",
        [(env!("CARGO_PKG_VERSION"), 1.0)],
    );
    let stat = Stat::of(std::process::id().cast_signed());
    page.optional(
        "process_cpu_seconds_total",
        "CPU time of the agent",
        stat.map(|stat| stat.cpu_ticks as f64 / TICKS_PER_SECOND),
    );
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident =
        status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    let resident_kb = resident.and_then(|kb| kb.parse::<f64>().ok());
    page.optional(
        "process_resident_memory_bytes",
        "Resident memory of the agent",
        resident_kb.map(|kb| kb * 1024.0),
    );
}

/// A cluster with one site has no samples.
fn sites(page: &mut Page<'_>, view: &ClusterView<'_>) {
    let is_active = |site| (site, f64::from(u8::from(view.state.active_site() == Some(site))));
    let all = view.state.members_by_site().into_keys();
    page.labeled(
        "howdah_site_active",
        "1 for the site that leads, 0 for the others",
        "site",
        all.map(is_active),
    );
    let lag = |site| (site, view.site_lag(site).map_or(f64::INFINITY, |lag| lag.as_secs_f64()));
    let help = "Age of the oldest commit that no member of the site has; infinite if none gets WAL";
    page.labeled("howdah_site_lag_seconds", help, "site", view.passive_sites().map(lag));
}
