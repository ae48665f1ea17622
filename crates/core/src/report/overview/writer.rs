//! The texts of the overview.

use super::{Advice, Fact, Leadership, MemberRow, OutageSpan, Overview, TermSpan, entries};
use crate::cluster::backup::{BACKUP, Done, StoreTask};
use crate::cluster::history::journal::DrillKind;
use crate::cluster::{Change, ChangeKind, ClusterState};
use crate::ids::{Epoch, WallTime};
use crate::message::{
    ProblemCode, duration, explain, postgres_version, precise_duration, sentence, size,
};
use crate::report::{ClusterReport, Level, ProblemReport};
use crate::status::{ClusterView, MemberReport, MemberState, ProxyState, Reported};
use crate::text::{clip, plain};

/// The history of leaders covers at most this time and this number of terms.
const HISTORY_MS: u64 = 7 * 86_400_000;
const MAX_TERMS: usize = 50;
const MAX_TAGS: usize = 8;

fn fact(name: &str, value: impl AsRef<str>, level: Level) -> Fact {
    Fact { name: name.to_owned(), value: plain(value.as_ref()), level }
}

/// The log still names a leader that has failed, or that has lost its majority.
fn is_leading(member: &MemberReport, report: &ClusterReport) -> bool {
    let has_majority = report.voters.has_quorum || report.voters.lacks_only_a_raft_leader();
    member.leads() && member.state != MemberState::Unreachable && (has_majority || report.paused)
}

/// The problems of a member, except those that its state or the clients already show.
fn advice_for(member: &MemberReport, problems: &[ProblemReport]) -> Vec<Advice> {
    use ProblemCode::{
        ClientsBlocked, Copying, Fenced, LockWaits, NotReplicating, Stopped, Unreachable,
    };
    let is_shown = |problem: &&ProblemReport| {
        problem.member.as_ref() == Some(&member.name)
            && !matches!(problem.code, Copying | Fenced | NotReplicating | Stopped | Unreachable)
            && !matches!(problem.code, ClientsBlocked | LockWaits)
    };
    let advice = |problem: &ProblemReport| Advice {
        level: problem.severity.into(),
        what: plain(&problem.what),
        remedy: plain(&problem.remedy),
    };
    problems.iter().filter(is_shown).map(advice).collect()
}

const SHOWN_PROXIES: usize = 10;

impl ClusterView<'_> {
    /// What the web page and `howdah top` show. It explains how the leader of `epoch` was chosen, or the present leader if
    /// `epoch` is 0.
    pub fn overview(&self, now: WallTime, epoch: Epoch) -> Overview {
        let state = self.state;
        let report = self.report_at(now);
        let terms = terms(state, now);
        let since = terms.first().map_or(now, |term| term.from);
        let outages =
            state.journal.outages.iter().rev().take_while(|outage| outage.ended() >= since);
        let change =
            state.changes.iter().rfind(|change| epoch == Epoch(0) || change.epoch == epoch);
        let running = self.own.outage.as_ref().filter(|open| open.from.is_some());
        let running_entry = running.map(|open| entries::of_running_outage(state, open, now));
        let has_leader = report.members.iter().any(|member| is_leading(member, &report));
        Overview {
            scope: plain(&report.scope),
            seen_from: plain(report.answered_by.as_str()),
            now,
            facts: facts(&report),
            clients: super::clients::part(self.clients(), self.largest_lag_bytes()),
            members: report.all_members().map(|member| self.member_row(member, &report)).collect(),
            outages: outages
                .map(|outage| OutageSpan { began: outage.began, duration_ms: outage.duration_ms })
                .chain(running.iter().map(|open| entries::span_until(open, now)))
                .collect(),
            terms,
            leadership: change.map(|change| leadership(state, change, has_leader)),
            safeguards: [self.safeguards(now), proxies(&report, now)].concat(),
            entries: running_entry.into_iter().chain(entries::entries(state)).collect(),
            paused: report.pause_wanted,
            has_backups: state.backups.archive.is_some(),
            summary: report.summary.unwrap_or_default(),
            ..Overview::default()
        }
    }

    fn member_row(&self, member: &MemberReport, report: &ClusterReport) -> MemberRow {
        let problems = advice_for(member, &report.problems);
        let leads = is_leading(member, report);
        let is_late = member.age > self.state.settings.timings().leader_late;
        let is_second_primary = self.leader().is_some_and(|leader| *leader != member.name)
            && self.recent_status(&member.name).is_some_and(|status| status.is_primary());
        let (level, state) = match &member.state {
            state if member.fenced && *state != MemberState::Unreachable => {
                (Level::Info, "fenced".to_owned())
            }
            MemberState::Stopped if self.state.system_identifier().is_none() => {
                (Level::Info, "waiting for data".to_owned())
            }
            state @ (MemberState::Unreachable
            | MemberState::Stopped
            | MemberState::Hung
            | MemberState::Stalled) => (Level::Error, state.to_string()),
            _ if is_late => (Level::Warning, "not responding".to_owned()),
            _ if is_second_primary => (Level::Error, "running as a primary".to_owned()),
            MemberState::Unknown => (Level::Info, "starting".to_owned()),
            state if !state.is_up() => {
                let progress = member.progress.map(|copy| format!(" {} %", copy.percent));
                (Level::Info, format!("{state}{}", progress.unwrap_or_default()))
            }
            _ if member.has_stalled_stream => (Level::Warning, "gets no WAL".to_owned()),
            state => (
                problems.iter().map(|advice| advice.level).max().unwrap_or_default(),
                state.to_string(),
            ),
        };
        let tag = |(name, value): (&String, &String)| {
            let mut tag = format!("{name}={value}");
            clip(&mut tag);
            tag
        };
        MemberRow {
            name: plain(member.name.as_str()),
            host: plain(if member.is_witness() { &member.control_address } else { &member.host }),
            page: page(&member.api_url),
            role: if member.leads() && !leads {
                "Last leader".to_owned()
            } else {
                member.role.to_string()
            },
            leads,
            is_witness: member.is_witness(),
            fenced: member.fenced,
            is_unreachable: member.state == MemberState::Unreachable,
            cannot_lead: member.state != MemberState::Streaming
                || !member.restrictions().permit_leading(),
            level,
            state: plain(&state),
            activity: match member.state == MemberState::Unreachable && !member.age.is_zero()
                || is_late
            {
                true => format!("no status for {}", duration(member.age)),
                false if member.has_stalled_stream => String::new(),
                false => plain(&member.reason.to_string()),
            },
            lag: self.lag_text(member, is_late),
            load: self
                .recent_status(&member.name)
                .map(|status| status.facts.load)
                .unwrap_or_default(),
            tags: member.tags.iter().take(MAX_TAGS).map(tag).collect(),
            problems,
        }
    }

    /// How far the replay of the slowest standby is behind. A standby that is delayed on purpose does not count.
    pub fn largest_lag_bytes(&self) -> Option<u64> {
        let members = self.state.members.keys().filter_map(|name| self.member_report(name));
        let standbys =
            members.filter(|member| !member.leads() && !member.has_tag("delayed_replay"));
        standbys.filter_map(|member| Some(member.lag?.replay_bytes)).max()
    }

    fn lag_text(&self, member: &MemberReport, is_late: bool) -> String {
        let delay_s = self.delay_of(&member.name).map_or(0, |delay| delay.replay_s);
        match member.lag.filter(|_| !is_late) {
            _ if self.state.first_upstream() == Some(&member.name) || member.is_witness() => {
                String::new()
            }
            None => "unknown".to_owned(),
            Some(lag) if delay_s == 0 => size(lag.replay_bytes),
            Some(lag) => {
                format!("{}, {}", size(lag.replay_bytes), crate::message::seconds(delay_s))
            }
        }
    }

    fn safeguards(&self, now: WallTime) -> Vec<Fact> {
        let backups = &self.state.backups;
        let mut facts = Vec::new();
        let ago = |at: WallTime| format!("{} ago", duration(now.since(at)));
        let last = |task: &StoreTask| match backups.results_of(task).next() {
            None => ("none yet".to_owned(), Level::Ok),
            Some(ended) => match &ended.result {
                Err(why) => (format!("failed {}: {why}", ago(ended.at)), Level::Warning),
                Ok(Done::BackedUp { stored_bytes, .. }) => {
                    let size = size(*stored_bytes);
                    let runner = &ended.run.runner;
                    (format!("{}, {size}, taken on {runner}", ago(ended.at)), Level::Ok)
                }
                Ok(_) => (format!("passed {}", ago(ended.at)), Level::Ok),
            },
        };
        if let Some(archive) = backups.foremost() {
            let backup = last(&BACKUP);
            let drill = last(&StoreTask::Drill);
            facts.push(fact("Last backup", backup.0, backup.1));
            facts.extend(backups.running.as_ref().map(|run| {
                fact(
                    "Running",
                    format!("{} on {}, begun {}", run.task, run.runner, ago(run.at)),
                    Level::Info,
                )
            }));
            if let Some(since) = self.recoverable_since() {
                let text = format!("any moment of the last {}", duration(now.since(since)));
                facts.push(fact("Recoverable", text, Level::Ok));
            } else if archive.recoverable_since.is_some_and(|since| since.0 > 0) {
                facts.push(fact("Recoverable", "unknown, because the store fails", Level::Warning));
            }
            facts.push(fact("Restore drill", drill.0, drill.1));
        } else {
            facts.push(fact("Backups", "none are configured in Howdah", Level::Ok));
        }
        for (kind, name) in DrillKind::ALL.into_iter().zip(["Switchover drill", "Failover drill"]) {
            facts.push(match self.state.journal.drills.iter().rfind(|drill| drill.kind == kind) {
                None => fact(name, "none yet", Level::Ok),
                Some(drill) => match &drill.failure {
                    Some(why) => {
                        fact(name, format!("failed {}: {why}", ago(drill.began)), Level::Warning)
                    }
                    None => {
                        let outage = precise_duration(drill.outage_ms);
                        fact(
                            name,
                            format!("passed {}, {outage} without writes", ago(drill.began)),
                            Level::Ok,
                        )
                    }
                },
            });
        }
        facts
    }
}

/// The address of a member's web page. It becomes a link, so it must not have another scheme.
fn page(api_url: &str) -> String {
    let is_web = api_url.starts_with("http://") || api_url.starts_with("https://");
    if is_web {
        plain(&format!("{}/ui/", api_url.trim_end_matches("/patroni")))
    } else {
        "./".to_owned()
    }
}

fn facts(report: &ClusterReport) -> Vec<String> {
    let Some(timeline) = report.timeline else { return Vec::new() };
    let version = report
        .members
        .iter()
        .max_by_key(|member| (member.server_version.is_some(), member.leads()));
    let commits = report
        .synchrony
        .as_ref()
        .and_then(Reported::known)
        .and_then(|synchrony| synchrony.commits.as_ref());
    let mut facts = vec![format!("timeline {timeline}")];
    facts.extend(
        version
            .and_then(|member| member.server_version)
            .map(|version| format!("PostgreSQL {}", postgres_version(version))),
    );
    facts.push(plain(
        &commits.map_or("asynchronous".to_owned(), |quorum| format!("synchronous: {quorum}")),
    ));
    facts
}

fn terms(state: &ClusterState, now: WallTime) -> Vec<TermSpan> {
    let oldest = WallTime(now.0.saturating_sub(HISTORY_MS));
    let mut end = now;
    let mut terms = Vec::new();
    for change in state.changes.iter().rev().take(MAX_TERMS) {
        let from = change.at.clamp(oldest.min(end), end);
        terms.push(TermSpan {
            leader: plain(change.to.as_str()),
            epoch: change.epoch,
            from,
            to: end,
        });
        end = from;
        if from <= oldest {
            break;
        }
    }
    terms.reverse();
    terms
}

fn leadership(state: &ClusterState, change: &Change, has_leader: bool) -> Leadership {
    let ballots = change.verdicts.iter().map(|verdict| {
        let result = match (&verdict.ineligible, verdict.chosen) {
            (Some(why), _) => why.to_string(),
            (None, true) => "elected".to_owned(),
            (None, false) => "eligible".to_owned(),
        };
        [verdict.member.to_string(), verdict.position.lsn.to_string(), result]
    });
    let missing = change
        .missing
        .iter()
        .map(|name| [name.to_string(), "–".to_owned(), "did not vote".to_owned()]);
    let is_election = change.kind == ChangeKind::Election;
    let outage =
        state.journal.outages.iter().rfind(|outage| outage.includes_start_of(change.epoch));
    let loss =
        outage.map(|outage| outage.loss.to_string()).or_else(|| explain::loss(state, change));
    let facts = [
        (
            "Outage",
            outage.map(|outage| format!("{}: {}", outage.duration_text(), outage.cause_text())),
        ),
        ("Decided after", is_election.then(|| precise_duration(change.waited_ms))),
        ("Timeline", change.timeline.map(|(timeline, fork)| format!("{timeline}, from {fork}"))),
        ("Data loss", loss),
    ];
    let is_latest = state.held().is_some_and(|record| record.epoch == change.epoch);
    let verb = if is_latest && has_leader { "is" } else { "was" };
    Leadership {
        title: plain(&format!("Why {} {verb} the leader", change.to)),
        epoch: change.epoch,
        at: change.at,
        reason: plain(&sentence(&change.reason_text(), state.members.keys().chain(&change.from))),
        ballots: ballots
            .chain(missing)
            .filter(|_| is_election)
            .map(|row| row.map(|cell| plain(&cell)))
            .collect(),
        facts: facts
            .into_iter()
            .filter_map(|(name, value)| Some(fact(name, value?, Level::Ok)))
            .collect(),
    }
}

fn proxies(report: &ClusterReport, now: WallTime) -> Vec<Fact> {
    let known = report.proxies();
    let remaining = |end: WallTime| format!("for {}", duration(end.since(now)));
    let mut facts = Vec::new();
    for proxy in known.first.iter().take(SHOWN_PROXIES) {
        let level = match proxy.state {
            _ if proxy.is_fine() => Level::Ok,
            ProxyState::Stopped => Level::Info,
            _ => Level::Warning,
        };
        facts.push(fact(&format!("Proxy {proxy}"), report.describe_proxy(proxy, remaining), level));
    }
    let others = known.count - facts.len();
    facts.extend((others > 0).then(|| fact("Further proxies", others.to_string(), Level::Ok)));
    facts
}
