//! The latest events. The steps of a change of leader or of an outage form one entry.

use std::collections::BTreeSet;

use super::{OutageSpan, OverviewEntry};
use crate::cluster::history::journal::{Outage, OutageCause};
use crate::cluster::{
    Change, ChangeKind, ClusterState, Event, EventDetail, EventKind, OpenReason, Operation,
};
use crate::ids::WallTime;
use crate::message::{duration, sentence, user_name};
use crate::status::OpenOutage;
use crate::text::plain;

const MAX_ENTRIES: usize = 12;

/// The entries of the page and of `howdah top`, newest first.
pub(super) fn entries(state: &ClusterState) -> Vec<OverviewEntry> {
    let outages: Vec<&Outage> = state.journal.outages.iter().rev().take(MAX_ENTRIES).collect();
    let has_outage =
        |change: &&Change| outages.iter().any(|outage| outage.includes_start_of(change.epoch));
    let changes = state.changes.iter().rev().take(MAX_ENTRIES).filter(|change| !has_outage(change));
    let grouped: BTreeSet<u64> =
        outages.iter().flat_map(|outage| &outage.steps).map(|event| event.index).collect();
    let single = state.events.iter().rev().filter(|event| !grouped.contains(&event.index));
    let mut entries: Vec<OverviewEntry> =
        single.filter_map(|event| of_event(state, event)).take(MAX_ENTRIES).collect();
    entries.extend(outages.iter().map(|outage| of_outage(state, outage)));
    entries.extend(changes.map(|change| of_change(state, change)));
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.at));
    entries.truncate(MAX_ENTRIES);
    entries
}

fn text(state: &ClusterState, text: &str, event: Option<&Event>) -> String {
    let names = state.all_members().map(|(name, _)| name).chain(event.map(|event| &event.member));
    let mut text = plain(&sentence(text, names));
    text.pop();
    text
}

fn step(state: &ClusterState, event: &Event) -> (WallTime, String) {
    (event.at, text(state, &event.text(), Some(event)))
}

/// The user whose command of this kind was running at that time.
fn requested_by(state: &ClusterState, at: WallTime, is_kind: fn(&Operation) -> bool) -> String {
    let running = state.audits.iter().rfind(|audit| {
        is_kind(&audit.operation)
            && audit.at <= at
            && audit.end.as_ref().is_none_or(|end| at <= end.at)
    });
    running.map(|audit| plain(user_name(&audit.who))).unwrap_or_default()
}

fn stops_writes(operation: &Operation) -> bool {
    use Operation as O;
    matches!(
        operation,
        O::Switchover { .. }
            | O::Failover { .. }
            | O::Drill(_)
            | O::Upgrade { .. }
            | O::UndoUpgrade
            | O::Restart { .. }
            | O::Fence { .. }
    )
}

/// A change of leader in a few words, with its cause. `None` for other events.
pub fn headline(state: &ClusterState, event: &Event) -> Option<String> {
    let change = state.changes.iter().rfind(|change| change.epoch == event.epoch)?;
    let title = title(change);
    let former = change.from.as_ref()?;
    let released = || {
        state
            .events
            .iter()
            .rev()
            .filter(|earlier| earlier.index < event.index && earlier.member == *former)
            .find_map(|event| match &event.detail {
                EventDetail::LeaseReleased { reason } => {
                    Some(OutageCause::Released(reason.clone()))
                }
                _ => None,
            })
    };
    let cause = match &event.detail {
        EventDetail::LeaderElected { opened: OpenReason::Operator, .. } => {
            Some(OutageCause::FailoverRequested)
        }
        EventDetail::LeaderElected { opened: OpenReason::Released, .. } => released(),
        EventDetail::LeaderElected { .. } => Some(OutageCause::LeaderSilent),
        EventDetail::LeadershipTransferred { .. } | EventDetail::LeadershipReclaimed => None,
        _ => return None,
    };
    Some(cause.map_or(title.clone(), |cause| format!("{title}: {}", cause.text(former))))
}

fn title(change: &Change) -> String {
    let from = change.from.clone().unwrap_or_default();
    let to = &change.to;
    match change.kind {
        ChangeKind::Bootstrap => format!("Cluster initialized on {to}"),
        ChangeKind::Election if from == *to => format!("{to} elected again"),
        ChangeKind::Election => format!("Failover from {from} to {to}"),
        ChangeKind::Switchover => format!("Switchover from {from} to {to}"),
        ChangeKind::Reclaim => format!("Switchover abandoned; {to} leads again"),
        ChangeKind::Upgrade | ChangeKind::UpgradeUndo => change.reason_text(),
        ChangeKind::Restore => format!("Backup restored on {to}"),
    }
}

fn of_outage(state: &ClusterState, outage: &Outage) -> OverviewEntry {
    let change = state
        .changes
        .iter()
        .rfind(|change| change.epoch == outage.to.epoch && change.epoch != outage.from.epoch);
    let title = match change {
        Some(change) if change.kind == ChangeKind::Election => {
            let change = Change { from: Some(outage.from.leader.clone()), ..change.clone() };
            format!("{}: {}", title(&change), outage.cause_text())
        }
        Some(change) => title(change),
        None => text(state, &outage.cause_text(), None),
    };
    let mut steps = vec![(outage.began, "Writes stopped".to_owned())];
    steps.extend(outage.steps.iter().map(|event| step(state, event)));
    steps.push((
        outage.ended(),
        plain(&format!("{} accepts writes; {}", outage.to.leader, outage.loss)),
    ));
    steps.sort_by_key(|(at, _)| *at);
    OverviewEntry {
        id: change
            .map_or(format!("outage-{}", outage.index), |change| format!("epoch-{}", change.epoch)),
        at: outage.began,
        text: plain(&title),
        by: requested_by(state, WallTime(outage.began.0 + outage.duration_ms / 2), stops_writes),
        outage: outage.duration_text(),
        steps,
    }
}

pub(super) fn span_until(open: &OpenOutage, now: WallTime) -> OutageSpan {
    OutageSpan { began: open.began, duration_ms: now.0.saturating_sub(open.began.0) }
}

pub(super) fn of_running_outage(
    state: &ClusterState,
    open: &OpenOutage,
    now: WallTime,
) -> OverviewEntry {
    let leader = open.from.as_ref().map(|term| term.leader.clone()).unwrap_or_default();
    OverviewEntry {
        id: "running-outage".to_owned(),
        at: open.began,
        text: text(state, &format!("writes have stopped: {}", open.cause.text(&leader)), None),
        outage: duration(now.since(open.began)),
        ..OverviewEntry::default()
    }
}

/// The entry for a change of leader that belongs to no recorded outage, because that has not ended or was not measured.
fn of_change(state: &ClusterState, change: &Change) -> OverviewEntry {
    use EventKind as K;
    let is_step = |event: &&Event| match event.detail.kind() {
        K::Released | K::Failover | K::ElectionOpened | K::Ballot => {
            event.epoch.next() == change.epoch
        }
        K::Elected | K::Timeline => event.epoch == change.epoch,
        K::Bootstrap => change.kind == ChangeKind::Bootstrap,
        _ => false,
    };
    OverviewEntry {
        id: format!("epoch-{}", change.epoch),
        at: change.at,
        text: plain(&title(change)),
        by: requested_by(state, change.at, stops_writes),
        outage: String::new(),
        steps: state.events.iter().filter(is_step).map(|event| step(state, event)).collect(),
    }
}

/// `None` for events that are steps of other entries, or that only the protocol needs.
fn of_event(state: &ClusterState, event: &Event) -> Option<OverviewEntry> {
    use EventDetail as E;
    let member = &event.member;
    let user = |is_kind| requested_by(state, event.at, is_kind);
    let (what, by) = match &event.detail {
        E::MaintenanceMode { on: true } => {
            ("maintenance mode turned on".to_owned(), user(|command| *command == Operation::Pause))
        }
        E::MaintenanceMode { on: false } => (
            "maintenance mode turned off".to_owned(),
            user(|command| *command == Operation::Resume),
        ),
        E::Fenced => {
            (format!("{member} fenced"), user(|command| matches!(command, Operation::Fence { .. })))
        }
        E::Unfenced => (
            format!("{member} unfenced"),
            user(|command| matches!(command, Operation::Unfence { .. })),
        ),
        E::SettingsChanged { keys, by, .. } => {
            (format!("settings changed: {keys}"), user_name(by).to_owned())
        }
        E::OperationEnded { who, operation, end, .. } if !end.done => (
            format!("not done: {} ({})", operation.request(), end.result),
            user_name(who).to_owned(),
        ),
        E::OperationEnded {
            who,
            operation: Operation::Restart { .. } | Operation::Reinit { .. },
            end,
            ..
        } => (end.result.to_string(), user_name(who).to_owned()),
        E::OperationEnded {
            who,
            operation: Operation::EndSession { session, only_statement },
            ..
        } => {
            let what = if *only_statement { "canceled the statement of" } else { "ended" };
            (format!("{what} {session}"), user_name(who).to_owned())
        }
        E::LeaseReleased { .. } | E::ElectionOpened { .. } if event.epoch == state.epoch() => {
            (event.text(), String::new())
        }
        E::SwitchoverCancelled { .. } | E::ReplicationAsynchronous { .. } => {
            (event.text(), String::new())
        }
        detail => {
            use EventKind as K;
            let is_shown = matches!(detail.kind(), K::Member | K::Rights | K::Backup | K::Drill);
            (is_shown.then(|| event.text())?, String::new())
        }
    };
    let id = format!("event-{}-{}", event.index, event.detail.kind());
    let text = text(state, &what, Some(event));
    Some(OverviewEntry { id, at: event.at, text, by: plain(&by), ..OverviewEntry::default() })
}
