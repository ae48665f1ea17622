//! Outages, drills, and members that leave and return. No decision depends on them.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::history::event::{ChangeReason, Event, EventDetail};
use crate::cluster::history::incident::Incident;
use crate::cluster::history::journal::{Drill, Outage, OutageCause, OutageLoss, Term, append};
use crate::cluster::rules::apply::Entry;
use crate::cluster::upgrade::UpgradeEvent;
use crate::cluster::{Change, ChangeKind, ClusterState, EventKind, OpenReason};
use crate::ids::{Epoch, MemberName, WallTime};

/// Of more steps, the first and the last ones are kept.
const MAX_STEPS: usize = 12;
/// The clocks of two members are assumed to differ by less. This affects only the choice of steps.
const CLOCK_ERROR_MS: u64 = 1000;

/// An outage, as the leader that has ended it has measured it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordOutage {
    pub began: WallTime,
    pub duration_ms: u64,
    pub is_estimate: bool,
    /// What the members have observed. The log may know more.
    pub cause: OutageCause,
    /// `None` for the last leader that has accepted writes before `to`.
    pub from: Option<Term>,
    pub to: Term,
}

impl Apply for RecordOutage {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { began, duration_ms, is_estimate, cause, from, to } = self;
        let is_repeated =
            state.journal.outages.iter().any(|outage| outage.began == began && outage.to == to);
        if is_repeated {
            return Ok(());
        }
        // The time before the first leader is no outage.
        let Some(from) = from.or_else(|| last_writer(state, to.epoch)) else { return Ok(()) };
        let between = |change: &&Change| from.epoch < change.epoch && change.epoch <= to.epoch;
        let changes: Vec<&Change> = state.changes.iter().filter(between).collect();
        let loss = changes.iter().map(|change| loss(change)).max().unwrap_or(OutageLoss::Nothing);
        let index = entry.index;
        let mut outage = Outage {
            index,
            began,
            duration_ms,
            is_estimate,
            cause,
            from,
            to,
            steps: Vec::new(),
            loss,
        };
        outage.steps = steps(state, &outage);
        outage.cause = cause_in_log(&outage, &changes).unwrap_or(outage.cause);
        let ended = outage.ended();
        let leader = outage.to.leader.clone();
        let cause = outage.cause.clone();
        let former = outage.from.leader.clone();
        entry.record(
            state,
            ended,
            &leader,
            EventDetail::OutageEnded { duration_ms, cause, former },
        );
        state.journal.edit().add_outage(outage);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// The last leader before the epoch `before` that has begun a timeline, and so may have accepted writes.
fn last_writer(state: &ClusterState, before: Epoch) -> Option<Term> {
    let change =
        state.changes.iter().rfind(|change| change.epoch < before && change.timeline.is_some())?;
    Some(Term { leader: change.to.clone(), epoch: change.epoch })
}

/// The acknowledged writes that this change of leader may have lost.
fn loss(change: &Change) -> OutageLoss {
    let bytes = change.timeline.map_or(0, |(_, fork)| change.former_wal_lsn.bytes_since(fork));
    // A leader that has succeeded itself, and has continued from its last reported position or a later one, has lost
    // nothing.
    let is_same = change.from.as_ref() == Some(&change.to) && bytes == 0;
    match change.kind {
        ChangeKind::Restore => OutageLoss::AfterRestoreTarget,
        ChangeKind::Election if is_same => OutageLoss::Nothing,
        ChangeKind::Election if change.synchronous => OutageLoss::NoSynchronousCommit,
        ChangeKind::Election => OutageLoss::LastWrites { bytes },
        ChangeKind::UpgradeUndo => OutageLoss::SinceUpgrade,
        ChangeKind::Bootstrap
        | ChangeKind::Switchover
        | ChangeKind::Reclaim
        | ChangeKind::Upgrade => OutageLoss::Nothing,
    }
}

/// The events of the changes of leader, and those of other kinds that occurred during the outage.
fn steps(state: &ClusterState, outage: &Outage) -> Vec<Event> {
    use EventKind as K;
    let from = outage.from.epoch;
    let to = outage.to.epoch;
    let is_during = |at: WallTime| {
        outage.began.0.saturating_sub(CLOCK_ERROR_MS) <= at.0
            && at.0 <= outage.ended().0.saturating_add(CLOCK_ERROR_MS)
    };
    let is_step = |event: &&Event| match event.detail.kind() {
        K::Released | K::Failover | K::ElectionOpened | K::Ballot => {
            (from..to).contains(&event.epoch)
        }
        K::Elected | K::Timeline => from < event.epoch && event.epoch <= to,
        K::Member
        | K::Switchover
        | K::Sync
        | K::Fence
        | K::Pause
        | K::Backup
        | K::Upgrade
        | K::Site => is_during(event.at),
        K::Bootstrap | K::Rights | K::Order | K::Config | K::Outage | K::Drill => false,
    };
    let mut steps: Vec<Event> = state.events.iter().filter(is_step).cloned().collect();
    // If there are too many steps, those in the middle are dropped.
    let surplus = steps.len().saturating_sub(MAX_STEPS);
    steps.drain((MAX_STEPS / 2).min(steps.len())..(MAX_STEPS / 2 + surplus).min(steps.len()));
    steps
}

fn is_step_of_upgrade(detail: &EventDetail) -> bool {
    matches!(
        detail,
        EventDetail::Upgrade(UpgradeEvent::Converted { .. } | UpgradeEvent::Cancelled { .. })
    )
}

/// The cause of an outage according to the log, if that is more precise than the cause that the members have observed.
fn cause_in_log(outage: &Outage, changes: &[&Change]) -> Option<OutageCause> {
    let details = || outage.steps.iter().map(|event| &event.detail);
    if changes.iter().any(|change| change.kind == ChangeKind::Restore) {
        return Some(OutageCause::Restore);
    }
    if changes.iter().any(|change| change.kind == ChangeKind::UpgradeUndo) {
        return Some(OutageCause::UpgradeUndo);
    }
    let is_own_stop = matches!(outage.cause, OutageCause::ServerStopped | OutageCause::ServerEnded);
    if is_own_stop && details().any(is_step_of_upgrade) {
        return Some(OutageCause::Upgrade);
    }
    if details().any(|detail| matches!(detail, EventDetail::Recovered { .. })) {
        return Some(OutageCause::NoMajority);
    }
    if matches!(outage.cause, OutageCause::NoMajority | OutageCause::AllStopped) {
        return None;
    }
    // A switchover or a failover that was requested after the outage had begun is not its cause, but an attempt to end it.
    let is_late_request = |event: &Event| {
        matches!(
            event.detail,
            EventDetail::SwitchoverRequested { .. } | EventDetail::FailoverRequested { .. }
        ) && event.at.0 > outage.began.0.saturating_add(CLOCK_ERROR_MS)
    };
    let is_repair =
        outage.cause != OutageCause::ServerStopped && outage.steps.iter().any(is_late_request);
    match changes.first()?.reason {
        ChangeReason::Switchover { .. } | ChangeReason::Failback if is_repair => None,
        ChangeReason::Switchover { .. } | ChangeReason::Failback => Some(OutageCause::Switchover),
        ChangeReason::Election { opened: OpenReason::Operator, .. } if is_repair => None,
        ChangeReason::Election { opened: OpenReason::Operator, .. } => {
            Some(OutageCause::FailoverRequested)
        }
        _ => details().find_map(|detail| match detail {
            EventDetail::LeaseReleased { reason } => Some(OutageCause::Released(reason.clone())),
            _ => None,
        }),
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordDrill(pub Drill);

impl Apply for RecordDrill {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self(drill) = self;
        if !state.journal.drills.contains(&drill) {
            let ended = WallTime(drill.began.0.saturating_add(drill.rejoin_ms.unwrap_or(0)));
            let event = EventDetail::DrillEnded(Box::new(drill.clone()));
            entry.record(state, ended, &drill.from.leader, event);
            append(&mut state.journal.edit().drills, drill, |drill| drill.began);
        }
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// The leader has lost contact with a member, or has it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordPresence {
    pub member: MemberName,
    pub is_present: bool,
    /// The time of the last or first status.
    pub at: WallTime,
}

impl Apply for RecordPresence {
    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, is_present, at } = self;
        if state.any_member(&member).is_none() {
            return Err(Rejection::UnknownMember(member));
        }
        let absent = &mut state.journal.edit().absent;
        if is_present && absent.remove(&member) {
            entry.record(state, at, &member, EventDetail::Incident(Incident::Returned));
        } else if !is_present && absent.insert(member.clone()) {
            entry.record(state, at, &member, EventDetail::Incident(Incident::Unreachable));
        }
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}
