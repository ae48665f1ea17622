//! Finds the events that this member has to report: those that concern itself. It performs no I/O.

use std::time::Duration;

use howdah_core::cluster::history::journal::{DrillKind, OutageCause};
use howdah_core::report::Level;
use howdah_core::status::ClusterView;
use howdah_core::text::plain;
use howdah_core::{Event, EventDetail, Operation, WallTime, millis};

use super::{Notification, policy};

/// Of repeated outages with the same leader and cause, one is reported in this time.
const REPEAT_AFTER: Duration = Duration::from_secs(600);

pub(super) struct Events {
    /// The index of the last event that was examined.
    index: u64,
    started: WallTime,
    lowest: Level,
    /// The last outage without a change of leader that was reported.
    last_outage: Option<(OutageCause, WallTime)>,
}

impl Events {
    /// Events up to `index` are old. A new member has no log, and knows old events by their time.
    pub fn new(index: u64, now: WallTime, lowest: Level) -> Self {
        Self {
            index,
            started: if index == 0 { now } else { WallTime(0) },
            lowest,
            last_outage: None,
        }
    }

    pub fn find(&mut self, view: &ClusterView<'_>) -> Vec<Notification> {
        let events = &view.state.events;
        let index = self.index;
        let started = self.started;
        self.index = events.back().map_or(0, |event| event.index).max(index);
        let new = events.iter().filter(|event| event.index > index && event.at >= started);
        new.filter_map(|event| self.of_event(view, event)).collect()
    }

    fn of_event(&mut self, view: &ClusterView<'_>, event: &Event) -> Option<Notification> {
        use EventDetail as E;
        let reporter = match &event.detail {
            E::OperationEnded { .. } => &view.state.held()?.holder,
            E::DrillEnded(drill) => &drill.to.as_ref().unwrap_or(&drill.from).leader,
            _ => &event.member,
        };
        if reporter != view.me {
            return None;
        }
        let is_running =
            |wanted: fn(&Operation) -> bool| policy::running(view.state, event.at).any(wanted);
        let is_drill = is_running(|operation| *operation == Operation::Drill(DrillKind::Failover));
        let (name, level) = match &event.detail {
            E::LeaderElected { .. } if is_drill => ("leader_changed", Level::Info),
            E::LeaderElected { .. } | E::LeadershipReclaimed => ("leader_changed", Level::Warning),
            E::LeadershipTransferred { .. } => ("leader_changed", Level::Info),
            E::OutageEnded { duration_ms, cause, former } => {
                let is_news =
                    former != view.me || self.is_news(view, (cause, *duration_ms), event.at);
                is_news.then_some(("outage_ended", Level::Ok))?
            }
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
        let prefix = if is_drill && !name.starts_with("drill") { "failover drill: " } else { "" };
        (level >= self.lowest).then(|| Notification::Event {
            name,
            level,
            member: Some(event.member.to_string()).filter(|name| !name.is_empty()),
            text: plain(&format!(
                "{prefix}{}",
                howdah_core::report::overview::headline(view.state, event)
                    .unwrap_or_else(|| event.text())
            )),
            at: event.at,
        })
    }

    /// Whether an outage without a change of leader is reported. A short wait for a standby belongs to the problem of
    /// that standby.
    fn is_news(
        &mut self,
        view: &ClusterView<'_>,
        (cause, duration_ms): (&OutageCause, u64),
        at: WallTime,
    ) -> bool {
        let is_short = duration_ms < millis(view.state.settings.timings().notify_after);
        let is_of_standby =
            matches!(cause, OutageCause::StandbysMissing(_) | OutageCause::StandbysSilent(_));
        let is_repeated = self
            .last_outage
            .as_ref()
            .is_some_and(|(last, when)| last == cause && at.since(*when) < REPEAT_AFTER);
        if is_short && (is_of_standby || is_repeated) {
            return false;
        }
        self.last_outage = Some((cause.clone(), at));
        true
    }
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
