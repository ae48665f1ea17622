//! Finds what this member has to report. It performs no I/O.
//!
//! A member reports the events and problems that concern itself. The first reachable member reports what concerns the
//! cluster, or a member that cannot speak for itself.

use howdah_core::report::{ClusterView, Level, MemberState, ProblemCode, ProblemReport};
use howdah_core::text::plain;
use howdah_core::{BootInstant, Event, EventDetail, Operation, WallTime};

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Notification {
    /// Programs compare these names, so they never change.
    pub event: &'static str,
    pub level: Level,
    pub member: Option<String>,
    pub text: String,
    /// Only for a problem and its end.
    pub code: Option<ProblemCode>,
    pub remedy: Option<String>,
    pub at: WallTime,
}

struct Tracked {
    problem: ProblemReport,
    first_seen: BootInstant,
    last_seen: BootInstant,
    is_reported: bool,
}

pub(super) struct Sources {
    /// The index of the last event that was examined.
    index: u64,
    started: WallTime,
    problems: Vec<Tracked>,
}

/// Some problems are not sent: another one says the same more precisely, an operator has asked for the state, or the
/// notification could not be delivered anyway.
fn is_news(problem: &ProblemReport) -> bool {
    use ProblemCode as Code;
    !matches!(
        problem.code,
        Code::VotersMissing
            | Code::NoMajority
            | Code::NoRaftLeader
            | Code::MaintenanceRequested
            | Code::Copying
            | Code::NotificationsFail
    )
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
        code: None,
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
        Self { index, started: if index == 0 { now } else { WallTime(0) }, problems: Vec::new() }
    }

    pub fn find(&mut self, view: &ClusterView<'_>, now: WallTime) -> Vec<Notification> {
        let events = view
            .state
            .events
            .iter()
            .filter(|event| event.index > self.index && event.at >= self.started);
        let mut found: Vec<_> = events.filter_map(|event| of_event(view, event)).collect();
        self.index = view.state.events.back().map_or(0, |event| event.index).max(self.index);
        self.track(view);
        let limit = view.state.settings.timings().notify_after;
        self.problems.retain_mut(|tracked| {
            let is_gone = view.now.since(tracked.last_seen) >= limit;
            let is_new =
                !tracked.is_reported && tracked.last_seen.since(tracked.first_seen) >= limit;
            if is_new || is_gone && tracked.is_reported {
                found.push(of_problem(&tracked.problem, is_gone, now));
            }
            tracked.is_reported |= is_new;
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
            report.any_member(name).is_some_and(|member| member.state != MemberState::Unreachable)
        };
        let first = report
            .all_members()
            .map(|member| &member.name)
            .find(|name| is_reachable(name.as_str()));
        // A problem that cannot be observed at the moment must not count as resolved.
        let is_unknown = |problem: &ProblemReport| match (&problem.code, &problem.member) {
            (_, Some(name))
                if report.any_member(name.as_str()).is_some() && !is_reachable(name.as_str()) =>
            {
                true
            }
            (ProblemCode::NoCandidate | ProblemCode::NotReplicating | ProblemCode::Stopped, _) => {
                report.not_serving().is_some()
            }
            _ => false,
        };
        for tracked in self
            .problems
            .iter_mut()
            .filter(|tracked| tracked.is_reported && is_unknown(&tracked.problem))
        {
            tracked.last_seen = view.now;
        }
        for problem in report.problems.iter().filter(|problem| is_news(problem)).cloned() {
            let reporter =
                problem.member.as_ref().filter(|name| is_reachable(name.as_str())).or(first);
            match self.problems.iter_mut().find(|known| known.problem.is_same_as(&problem)) {
                // The member that has reported a problem also reports its end.
                Some(known) => (known.problem, known.last_seen) = (problem, view.now),
                None if reporter == Some(view.me) => {
                    self.problems.push(Tracked {
                        problem,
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

fn of_problem(problem: &ProblemReport, is_gone: bool, at: WallTime) -> Notification {
    let member = problem.member.as_ref().map(ToString::to_string);
    let prefix = member.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    let what = plain(&(prefix + &problem.what));
    let (event, level, text, remedy) = match is_gone {
        true => ("resolved", Level::Ok, format!("resolved: {what}"), None),
        false => ("problem", problem.severity.into(), what, Some(plain(&problem.remedy))),
    };
    Notification { event, level, member, text, code: Some(problem.code.clone()), remedy, at }
}
