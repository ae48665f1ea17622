//! The return of the lead to a member with a higher `failover_priority` (docs/two-data-centers.md).
//!
//! It is an ordinary switchover, which the leader begins. Nothing but the setting is stored, so a new agent begins the wait again.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster::history::journal::Severity;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::{ChangeKind, ClusterState, EventDetail};
use crate::forecast::{Check, Precondition};
use crate::ids::{BootInstant, Epoch, MemberName, WallTime};
use crate::status::{ClusterView, Failback, FailbackStage, LongWork};

/// Setbacks count for this long.
const HISTORY: Duration = Duration::from_secs(24 * 3600);
/// Without the setting, the operator gets advice after this time.
const ADVICE_AFTER: Duration = Duration::from_secs(3600);

enum Candidacy {
    Ready,
    /// The member is ready, but the cluster is busy.
    Later(String),
    /// Its wait begins again.
    NotReady(String),
}

/// What the leader remembers about the members that it should hand over to.
#[derive(Clone, Debug, Default)]
pub struct FailbackWatch {
    epoch: Epoch,
    ready_since: BTreeMap<MemberName, (BootInstant, WallTime)>,
}

impl ClusterState {
    /// For how long the member must be ready; `None` if the setting is off. A machine that fails only under the primary's load
    /// would cause a pause after each wait, so each setback after the first doubles it.
    pub fn failback_wait(&self, member: &MemberName, now: WallTime) -> Option<Duration> {
        if self.settings.failback_after.is_off() {
            return None;
        }
        let is_recent = |at| now.since(at) < HISTORY;
        let changes = self.changes.iter().filter(|change| is_recent(change.at));
        let replaced = changes.filter(|change| {
            let has_lost_lead = |name: &MemberName| {
                *name != change.to && self.priority(name) >= self.priority(member)
            };
            matches!(change.kind, ChangeKind::Election | ChangeKind::Reclaim)
                && change.from.as_ref().is_some_and(has_lost_lead)
        });
        let cancelled = self.events.iter().filter(|event| {
            is_recent(event.at) && matches!(event.detail, EventDetail::SwitchoverCancelled { .. })
        });
        let doublings = (replaced.count() + cancelled.count()).saturating_sub(1).min(20);
        let wait = Duration::from_millis(self.settings.failback_after.ms);
        Some(wait.saturating_mul(1 << doublings).min(HISTORY.max(wait)))
    }
}

impl FailbackWatch {
    /// `None` unless this member leads, and another one is preferred. The caller switches over when the result is due.
    pub fn observe(&mut self, view: &ClusterView<'_>, wall: WallTime) -> Option<Failback> {
        let state = view.state;
        if view.leader() != Some(view.me) || self.epoch != state.epoch() {
            *self = Self { epoch: state.epoch(), ready_since: BTreeMap::new() };
        }
        if view.leader() != Some(view.me) {
            return None;
        }
        let mut candidates = Vec::new();
        for name in state.members.keys().filter(|name| state.is_preferred_to(name, view.me)) {
            candidates.push((name, view.candidacy(name)));
        }
        let is_ready = |candidacy: &Candidacy| !matches!(candidacy, Candidacy::NotReady(_));
        self.ready_since.retain(|name, _| {
            candidates.iter().any(|(known, candidacy)| *known == name && is_ready(candidacy))
        });
        for (name, _) in candidates.iter().filter(|(_, candidacy)| is_ready(candidacy)) {
            self.ready_since.entry((*name).clone()).or_insert((view.now, wall));
        }
        let (member, candidacy) = candidates.into_iter().min_by_key(|(name, _)| {
            let since = self.ready_since.get(*name);
            (since.is_none(), std::cmp::Reverse(state.priority(name)), since.copied())
        })?;
        let (began, began_at) = self.ready_since.get(member).copied().unwrap_or((view.now, wall));
        let waited = view.now.since(began);
        let stage = match (state.failback_wait(member, wall), candidacy) {
            (None, _) if waited >= ADVICE_AFTER => FailbackStage::LeftToOperator,
            (None, _) => return None,
            (_, Candidacy::NotReady(why)) => FailbackStage::Blocked(why),
            (Some(wait), _) if waited < wait => {
                FailbackStage::Until(WallTime(began_at.0 + crate::ids::millis(wait)))
            }
            (_, Candidacy::Later(why)) => FailbackStage::Blocked(why),
            (Some(wait), Candidacy::Ready) => match view.long_work([view.me, member]).first() {
                Some((_, work)) if waited < wait.saturating_add(LongWork::PATIENCE) => {
                    FailbackStage::Blocked(format!("it waits for up to 10 min for {work}"))
                }
                _ => FailbackStage::Due,
            },
        };
        Some(Failback { member: member.clone(), stage })
    }
}

impl ClusterView<'_> {
    /// No operator is present who could accept a loss, so the switchover must leave nothing behind. It may take time for unlogged tables.
    fn candidacy(&self, member: &MemberName) -> Candidacy {
        let mut checks = self.switchover_checks(None, Some(member)).0;
        checks.extend(self.collation_check(member));
        let text = |check: &Check| {
            check.unmet.as_ref().map_or_else(
                || check.found.to_string(),
                |why| why.to_string().trim_start_matches("refused: ").to_owned(),
            )
        };
        let concerns_member = |check: &&Check| match check.precondition {
            Precondition::Candidate(_) => check.unmet.is_some(),
            Precondition::Fitness | Precondition::SlotCopies | Precondition::LogicalSlots => true,
            _ => false,
        };
        if let Some(check) = checks.iter().find(concerns_member) {
            return Candidacy::NotReady(text(check));
        }
        if self.has_unchecked_databases(member) {
            return Candidacy::NotReady(format!("{member} has not checked its databases yet"));
        }
        let is_error = |problem: &crate::status::Problem| {
            crate::message::describe(problem, member.as_str()).severity.severity(true)
                == Severity::Error
        };
        let report = self.member_report(member);
        let mut problems =
            report.iter().flat_map(|report| &report.problems).filter_map(|problem| problem.known());
        if problems.any(is_error) {
            return Candidacy::NotReady(format!(
                "{member} has a problem that `howdah doctor` shows"
            ));
        }
        let delays = |check: &&Check| {
            check.unmet.is_some()
                || matches!(
                    check.precondition,
                    Precondition::CatchUp | Precondition::RunningWork | Precondition::PhysicalSlots
                )
        };
        let requests = [ActivityRequest::Unattended, ActivityRequest::Drill];
        let refusal = requests.into_iter().find_map(|request| self.state.admit(request).err());
        let why = refusal.map(|why| why.to_string());
        let why = why.or_else(|| checks.iter().find(delays).map(text));
        why.or_else(|| self.why_not_writable().map(|why| why.to_string()))
            .map_or(Candidacy::Ready, Candidacy::Later)
    }
}
