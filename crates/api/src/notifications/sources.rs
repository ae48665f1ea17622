//! Finds what this member has to report. It performs no I/O.
//!
//! A member reports the events and problems that concern itself. The first reachable member reports what concerns the
//! cluster, or a member that cannot speak for itself.

use std::mem::discriminant;

use howdah_core::report::{ClusterView, Finding, Level, MemberFinding, MemberState, Severity};
use howdah_core::text::plain;
use howdah_core::{BootInstant, Event, EventDetail, Operation, Problem, WallTime};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Notification {
    /// Programs compare these names, so they never change.
    pub event: &'static str,
    pub level: Level,
    pub member: Option<String>,
    pub text: String,
    pub remedy: Option<String>,
    pub at: WallTime,
}

struct Tracked {
    finding: Finding,
    first_seen: BootInstant,
    last_seen: BootInstant,
    is_reported: bool,
}

pub(super) struct Sources {
    /// The index of the last event that was examined.
    index: u64,
    started: WallTime,
    findings: Vec<Tracked>,
}

/// Whether two findings are the same, apart from their figures.
fn is_same(one: &Finding, other: &Finding) -> bool {
    use MemberFinding::Problem as P;
    match (one, other) {
        (
            Finding::Member(a, P { problem: one, .. }),
            Finding::Member(b, P { problem: other, .. }),
        ) => {
            a == b
                && match (one.known(), other.known()) {
                    (Some(Problem::Backup(one)), Some(Problem::Backup(other))) => {
                        discriminant(one) == discriminant(other)
                    }
                    (
                        Some(Problem::Volume { volume: a, state: one, .. }),
                        Some(Problem::Volume { volume: b, state: other, .. }),
                    ) => a == b && discriminant(one) == discriminant(other),
                    (one, other) => one.map(discriminant) == other.map(discriminant),
                }
        }
        (Finding::Member(a, one), Finding::Member(b, other)) => {
            a == b && discriminant(one) == discriminant(other)
        }
        _ => discriminant(one) == discriminant(other),
    }
}

/// Other findings say the same more precisely, or an operator has asked for the state.
fn is_news(finding: &Finding) -> bool {
    match finding {
        Finding::VotersMissing(_)
        | Finding::NoMajority { .. }
        | Finding::NoRaftLeader(_)
        | Finding::PauseRequested => false,
        Finding::Member(_, MemberFinding::Copying { .. }) => false,
        Finding::Member(_, MemberFinding::Problem { problem, .. }) => {
            !matches!(problem.known(), Some(Problem::NotificationsFail(_)))
        }
        _ => true,
    }
}

fn of_event(view: &ClusterView<'_>, event: &Event) -> Option<Notification> {
    use EventDetail as E;
    let reporter = match &event.detail {
        E::OperationEnded { .. } => &view.state.held()?.holder,
        E::DrillEnded(drill) => &drill.to.as_ref().unwrap_or(&drill.from).leader,
        _ => &event.member,
    };
    let (name, level) = match &event.detail {
        _ if reporter != view.me => return None,
        E::LeaderElected { .. } | E::LeadershipReclaimed => ("leader_changed", Level::Warning),
        E::LeadershipTransferred { .. } => ("leader_changed", Level::Info),
        E::OutageEnded { .. } => ("outage_ended", Level::Ok),
        E::BackupTaskEnded { result: Err(_), .. } => ("backup_failed", Level::Warning),
        E::DrillEnded(drill) if drill.failure.is_some() => ("drill_failed", Level::Warning),
        E::DrillEnded(_) => ("drill_passed", Level::Ok),
        E::OperationEnded { operation: Operation::Drill(_), end, .. }
            if !end.done && !has_run(view, event) =>
        {
            ("drill_failed", Level::Warning)
        }
        _ => return None,
    };
    let member = Some(event.member.to_string()).filter(|name| !name.is_empty());
    Some(Notification {
        event: name,
        level,
        member,
        text: plain(&event.text()),
        remedy: None,
        at: event.at,
    })
}

/// Whether a drill that ends with this event has a result of its own. One that was refused has none.
fn has_run(view: &ClusterView<'_>, end: &Event) -> bool {
    let earlier = view.state.events.iter().rev().skip_while(|event| event.index >= end.index);
    let mut of_drills = earlier.filter_map(|event| match &event.detail {
        EventDetail::DrillEnded(_) => Some(true),
        EventDetail::OperationEnded { operation: Operation::Drill(_), .. } => Some(false),
        _ => None,
    });
    of_drills.next() == Some(true)
}

impl Sources {
    /// Events up to `index` are old. A new member has no log, and knows old events by their time.
    pub fn new(index: u64, now: WallTime) -> Self {
        Self { index, started: if index == 0 { now } else { WallTime(0) }, findings: Vec::new() }
    }

    pub fn find(&mut self, view: &ClusterView<'_>, now: WallTime) -> Vec<Notification> {
        let events =
            view.state.events.iter().filter(|it| it.index > self.index && it.at >= self.started);
        let mut found: Vec<_> = events.filter_map(|event| of_event(view, event)).collect();
        self.index = view.state.events.back().map_or(0, |event| event.index).max(self.index);
        self.track(view);
        let limit = view.state.settings.timings().notify_after;
        self.findings.retain_mut(|it| {
            let is_gone = view.now.since(it.last_seen) >= limit;
            let is_new = !it.is_reported && it.last_seen.since(it.first_seen) >= limit;
            if is_new || is_gone && it.is_reported {
                found.push(of_finding(&it.finding, is_gone, now));
            }
            it.is_reported |= is_new;
            !is_gone
        });
        found
    }

    fn track(&mut self, view: &ClusterView<'_>) {
        let report = view.report();
        if report.system_identifier.is_none() {
            return;
        }
        let is_reachable = |name: &str| {
            report.any_member(name).is_some_and(|it| it.state != MemberState::Unreachable)
        };
        let first =
            report.all_members().map(|it| &it.name).find(|name| is_reachable(name.as_str()));
        // What cannot be observed now is not resolved.
        let is_unknown = |finding: &Finding| match finding {
            Finding::Member(name, _)
                if report.any_member(name.as_str()).is_some() && !is_reachable(name.as_str()) =>
            {
                true
            }
            Finding::NoCandidate | Finding::Member(_, MemberFinding::NotReplicating { .. }) => {
                report.not_serving().is_some()
            }
            _ => false,
        };
        for tracked in
            self.findings.iter_mut().filter(|it| it.is_reported && is_unknown(&it.finding))
        {
            tracked.last_seen = view.now;
        }
        for finding in report.findings().into_iter().filter(is_news) {
            let reporter = finding.member().filter(|name| is_reachable(name.as_str())).or(first);
            match self.findings.iter_mut().find(|it| is_same(&it.finding, &finding)) {
                // The member that has reported a finding also reports its end.
                Some(known) => (known.finding, known.last_seen) = (finding, view.now),
                None if reporter == Some(view.me) => {
                    self.findings.push(Tracked {
                        finding,
                        first_seen: view.now,
                        last_seen: view.now,
                        is_reported: false,
                    });
                }
                None => {}
            }
        }
    }
}

fn of_finding(finding: &Finding, is_gone: bool, at: WallTime) -> Notification {
    let (text, member) = (finding.text(), finding.member().map(ToString::to_string));
    let what =
        plain(&member.as_ref().map_or(text.what.clone(), |name| format!("{name}: {}", text.what)));
    if is_gone {
        return Notification {
            event: "resolved",
            level: Level::Ok,
            member,
            text: format!("resolved: {what}"),
            remedy: None,
            at,
        };
    }
    let level = if finding.severity() == Severity::Error { Level::Error } else { Level::Warning };
    Notification {
        event: "problem",
        level,
        member,
        text: what,
        remedy: Some(plain(&text.remedy)),
        at,
    }
}
