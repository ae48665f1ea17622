//! Finds the beginnings and ends of problems. It performs no I/O.
//!
//! One member sends them for the whole cluster. All members measure how long each problem has lasted, so that another one
//! can continue at any time; the replicated log tells it what was sent.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::command::RecordNotification;
use howdah_core::cluster::history::journal::{NotifiedProblem, Severity};
use howdah_core::message::{Announce, ProblemCode};
use howdah_core::report::{ClusterReport, Level, ProblemReport};
use howdah_core::status::ClusterView;
use howdah_core::text::{clip, plain};
use howdah_core::{BootInstant, MemberName, WallTime};

use super::cut_off::{self, CutOff};
use super::{Notification, policy};

/// A longer time between two checks means that this agent has stalled, and has seen nothing.
const MAX_STEP: Duration = Duration::from_secs(2);

/// However long a problem has lasted, this much of that time counts when it returns.
const MAX_CREDIT: Duration = Duration::from_secs(20);

/// A notification that the receiver has refused is found again after this time.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// A problem that was sent, and is open or has ended recently.
#[derive(Debug)]
struct Reported {
    last_seen: BootInstant,
    is_open: bool,
    returns: u32,
}

#[derive(Debug, Default)]
pub(super) struct Problems {
    lowest: Level,
    checked: Option<BootInstant>,
    /// The time in which each problem was present, less the time in which it was not. Short stalls thus never add up.
    lasted: BTreeMap<(String, Severity), Duration>,
    reported: BTreeMap<String, Reported>,
    /// What this member has sent or is sending, until the log has it.
    unrecorded: BTreeMap<String, Option<NotifiedProblem>>,
    cut_off: Option<CutOff>,
    /// When the last notification with each key was given up.
    failed: BTreeMap<String, BootInstant>,
}

/// Whether this member reports the problems of the cluster and of all members.
fn is_reporter(view: &ClusterView<'_>) -> bool {
    let mut names = view.state.all_members().map(|(name, _)| name);
    let notifies = |name: &&MemberName| {
        view.recent_status(name).is_some_and(|status| status.facts.notifies && status.has_quorum)
    };
    let raft_leader = view.raft.leader_name.clone().map(MemberName);
    raft_leader.as_ref().filter(notifies).or_else(|| names.find(notifies)) == Some(view.me)
}

fn is_absence(key: &str) -> bool {
    key.split('/').next() == Some(ProblemCode::Unreachable.name())
}

fn notified(
    problem: &ProblemReport,
    key: &str,
    report: &ClusterReport,
    at: WallTime,
) -> NotifiedProblem {
    let prefix = problem.member.as_ref().map(|name| format!("{name}: ")).unwrap_or_default();
    let mut text = prefix + &problem.what;
    let mut remedy = plain(&problem.remedy);
    let is_mentioned = |problem: &&ProblemReport| {
        is_absence(key)
            && matches!(problem.code, ProblemCode::NoCandidate | ProblemCode::NoSynchronousStandby)
    };
    text.extend(
        report.problems.iter().filter(is_mentioned).map(|problem| format!("; {}", problem.what)),
    );
    [&mut text, &mut remedy].into_iter().for_each(clip);
    let code = problem.code.to_string();
    let member = problem.member.clone();
    let severity = problem.severity;
    NotifiedProblem { code, member, severity, text, remedy, at }
}

impl Problems {
    /// `delivered` is what the previous agent could not record.
    pub fn new(lowest: Level, delivered: Vec<RecordNotification>) -> Self {
        let unrecorded = delivered.into_iter().map(|record| (record.key, record.problem)).collect();
        Self { lowest, unrecorded, ..Self::default() }
    }

    /// Called when this member has applied the record.
    pub fn recorded(&mut self, record: &RecordNotification) {
        self.unrecorded.retain(|key, problem| (key, &*problem) != (&record.key, &record.problem));
    }

    /// Called when a notification was given up.
    pub fn failed(&mut self, notification: Notification, now: BootInstant) {
        if let Some(record) = notification.record() {
            self.recorded(&record);
            self.reported.remove(&record.key);
            self.failed.insert(record.key, now);
        }
    }

    fn open(&self, view: &ClusterView<'_>) -> BTreeMap<String, NotifiedProblem> {
        let mut open = view.state.journal.notified.clone();
        for (key, problem) in &self.unrecorded {
            match problem {
                Some(problem) => open.insert(key.clone(), problem.clone()),
                None => open.remove(key),
            };
        }
        open
    }

    /// The open problems for which this member is responsible.
    pub fn open_problems(&self, view: &ClusterView<'_>) -> Vec<Notification> {
        if self.cut_off.is_some() || !is_reporter(view) {
            return Vec::new();
        }
        let open = self.open(view).into_iter();
        open.map(|(key, problem)| Notification::Problem { key, problem, earlier: None }).collect()
    }

    pub fn find(&mut self, view: &ClusterView<'_>, now: WallTime) -> Vec<Notification> {
        let report = view.report();
        let open = self.open(view);
        let step = self
            .checked
            .replace(view.now)
            .map_or(Duration::ZERO, |at| view.now.since(at).min(MAX_STEP));
        self.note_open(&open, view.now);
        let mut found = if report.system_identifier.is_none() {
            Vec::new()
        } else if report.voters.has_quorum {
            self.cut_off = None;
            let present = Self::present(&report, &open);
            self.count(&present, step);
            [
                self.beginnings(view, &report, (&present, &open), now),
                self.ends(view, &report, (&present, &open), now),
            ]
            .concat()
        } else {
            self.while_cut_off(view, &report, &open, now).into_iter().collect()
        };
        self.failed.retain(|_, at| view.now.since(*at) < RETRY_AFTER);
        found.retain(|notification| {
            notification
                .clone()
                .record()
                .is_none_or(|record| !self.failed.contains_key(&record.key))
        });
        let records = found.iter().cloned().filter_map(Notification::record);
        self.unrecorded.extend(records.map(|record| (record.key, record.problem)));
        found
    }

    fn note_open(&mut self, open: &BTreeMap<String, NotifiedProblem>, now: BootInstant) {
        self.reported.retain(|key, known| {
            let was_open = std::mem::replace(&mut known.is_open, open.contains_key(key));
            if known.is_open != was_open {
                (known.last_seen, known.returns) = (now, known.returns + u32::from(known.is_open));
            }
            known.is_open || now.since(known.last_seen) < policy::MAX_HOLD
        });
        for key in open.keys() {
            self.reported.entry(key.clone()).or_insert(Reported {
                last_seen: now,
                is_open: true,
                returns: 0,
            });
        }
    }

    fn while_cut_off(
        &mut self,
        view: &ClusterView<'_>,
        report: &ClusterReport,
        open: &BTreeMap<String, NotifiedProblem>,
        now: WallTime,
    ) -> Option<Notification> {
        // Without a majority, this member cannot see that a problem has ended.
        self.reported
            .values_mut()
            .filter(|reported| reported.is_open)
            .for_each(|reported| reported.last_seen = view.now);
        let key = policy::absence_key(view.me);
        let is_due =
            self.cut_off.get_or_insert(CutOff::new(view.now)).is_due(view, open.contains_key(&key));
        let has_said_so = self.unrecorded.get(&key).is_some_and(Option::is_some);
        (is_due && !has_said_so && !view.state.fenced.contains(view.me)).then(|| {
            let earlier = open
                .get(&key)
                .map(|notified| notified.severity)
                .filter(|severity| *severity != Severity::Error);
            Notification::Problem { key, problem: cut_off::problem(report, now), earlier }
        })
    }

    /// The worst problem for each key.
    fn present<'r>(
        report: &'r ClusterReport,
        open: &BTreeMap<String, NotifiedProblem>,
    ) -> BTreeMap<String, &'r ProblemReport> {
        let mut present = BTreeMap::new();
        for problem in report.problems.iter().filter(|problem| policy::is_news(problem, report)) {
            present.entry(policy::key(problem)).or_insert(problem);
        }
        let absences: Vec<String> =
            present.keys().chain(open.keys()).filter(|key| is_absence(key)).cloned().collect();
        // The loss of the last synchronous standby must be named, by a message that was sent or is about to be.
        let is_pending = present.iter().any(|(key, problem)| {
            is_absence(key) && !open.contains_key(key) && problem.code != ProblemCode::Flapping
        });
        let is_named = |problem: &ProblemReport| {
            problem.severity == Severity::Warning
                || is_pending
                || open.values().any(|notified| notified.text.contains(&problem.what))
        };
        present.retain(|key, problem| {
            let is_own = problem
                .member
                .as_ref()
                .is_some_and(|name| absences.contains(&policy::absence_key(name)));
            let is_covered = is_own && problem.code.is_announced(&Announce::WithOwnAbsence)
                || !absences.is_empty()
                    && problem.code.is_announced(&Announce::WithAnyAbsence)
                    && is_named(problem);
            !is_covered || open.contains_key(key)
        });
        present
    }

    fn count(&mut self, present: &BTreeMap<String, &ProblemReport>, step: Duration) {
        let is_present = |(key, severity): &(String, Severity)| {
            present.get(key).is_some_and(|problem| problem.severity <= *severity)
        };
        self.lasted.retain(|id, lasted| {
            *lasted = if is_present(id) {
                *lasted + step
            } else {
                lasted.saturating_sub(step).min(MAX_CREDIT)
            };
            is_present(id) || !lasted.is_zero()
        });
        for (key, problem) in present {
            // The time of an error also counts for the warning.
            for severity in [problem.severity, Severity::Warning] {
                self.lasted.entry((key.clone(), severity)).or_default();
            }
        }
    }

    fn beginnings(
        &self,
        view: &ClusterView<'_>,
        report: &ClusterReport,
        (present, open): Seen<'_>,
        now: WallTime,
    ) -> Vec<Notification> {
        let begin = |(key, problem): (&String, &&ProblemReport)| {
            let earlier = open.get(key).map(|notified| notified.severity);
            let counts_warnings = earlier.is_none() && self.lowest <= Level::Warning;
            let lasted = *self.lasted.get(&(
                key.clone(),
                if counts_warnings { Severity::Warning } else { problem.severity },
            ))?;
            // Errors are sorted first.
            let is_due = earlier.is_none_or(|severity| problem.severity < severity)
                && Level::from(problem.severity) >= self.lowest
                && lasted >= policy::patience(problem, view, now)
                && is_reporter(view);
            is_due.then(|| Notification::Problem {
                key: key.clone(),
                problem: notified(problem, key, report, now),
                earlier,
            })
        };
        present.iter().filter_map(begin).collect()
    }

    fn ends(
        &mut self,
        view: &ClusterView<'_>,
        report: &ClusterReport,
        (present, open): Seen<'_>,
        now: WallTime,
    ) -> Vec<Notification> {
        let mut found = Vec::new();
        for (key, problem) in open {
            let Some(known) = self.reported.get_mut(key) else { continue };
            let code = ProblemCode::from(problem.code.as_str());
            let member = problem.member.as_ref();
            let code = if is_absence(key) { ProblemCode::Unreachable } else { code };
            if present.contains_key(key) || policy::is_unknown(&code, member, report) {
                known.last_seen = view.now;
            } else if is_reporter(view)
                && view.now.since(known.last_seen) >= policy::hold(&code, known.returns)
            {
                found.push(Notification::Resolved {
                    key: key.clone(),
                    problem: problem.clone(),
                    at: now,
                });
            }
        }
        found
    }
}

/// The problems that exist, and those that were sent.
type Seen<'a> = (&'a BTreeMap<String, &'a ProblemReport>, &'a BTreeMap<String, NotifiedProblem>);
