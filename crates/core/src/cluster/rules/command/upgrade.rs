//! The steps of a major upgrade, and of its undo (docs/protocol.md, "Major upgrades").

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Rejection;
use super::dispatch::{Apply, ProposalKind};
use crate::cluster::backup::{BackupConflict, Backups};
use crate::cluster::earlier::Earlier;
use crate::cluster::history::event::ChangeReason;
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::{Entry, change_of, grant, held_record};
use crate::cluster::sync::{ElectionQuorum, Mode, Standby};
use crate::cluster::upgrade::{
    Attempt, Bundle, FIRST_TIMELINE, Previous, UpgradeConflict, UpgradeEvent, UpgradeFailure,
    UpgradePlan, Upgraded, WayBack,
};
use crate::cluster::{
    Bootstrap, ChangeKind, ClusterState, EventDetail, SyncRecord, SyncState, Timelines,
};
use crate::ids::{DataId, Epoch, Incarnation, MemberName, WallTime};
use crate::safety_rules::safety_rules;
use crate::text::{Diagnostic, clip};

/// One step of the attempt `id`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdvanceUpgrade {
    pub id: u64,
    pub change: UpgradeChange,
    pub at: WallTime,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeChange {
    /// Begins an attempt under the lease of this epoch.
    Request {
        epoch: Epoch,
        plan: UpgradePlan,
    },
    /// The leader has stopped PostgreSQL, and `pg_upgrade` has succeeded.
    Converted(Bundle),
    /// The member has built the new data from its data with this id, or cannot build it.
    Answer {
        member: MemberName,
        result: Result<DataId, Diagnostic>,
    },
    /// Makes the new data the cluster's.
    Complete,
    /// Ends an attempt to upgrade or to undo.
    Cancel(UpgradeFailure),
    Analyzed,
    /// Lets the keeper delete the old data.
    Finish,
    /// Begins an attempt to undo the last upgrade.
    Undo,
    /// Makes the keeper's old data the cluster's, and grants the lease to this incarnation of the keeper's guard.
    CompleteUndo(Incarnation),
}

impl AdvanceUpgrade {
    pub fn new(id: u64, change: UpgradeChange) -> Self {
        Self { id, change, at: WallTime::default() }
    }
}

impl Apply for AdvanceUpgrade {
    const KIND: ProposalKind = ProposalKind::Upgrade;

    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        match self.change {
            UpgradeChange::Request { .. } => Some(ActivityRequest::Upgrade),
            UpgradeChange::Undo => Some(ActivityRequest::Undo),
            UpgradeChange::Finish => Some(ActivityRequest::FinishUpgrade),
            _ => None,
        }
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { id, change, at } = self;
        let (member, event) = match change {
            UpgradeChange::Request { epoch, plan } => {
                let to = plan.to;
                let requested = request(state, id, epoch, plan)?;
                let is_noted = !state.replays(Earlier::ForgetsUpgradeRequest);
                state.requested.upgrade = is_noted.then_some((to, at));
                requested
            }
            UpgradeChange::Converted(bundle) => {
                let attempt = attempt(state, id).ok().filter(|attempt| attempt.bundle.is_none());
                let end = attempt.ok_or(OUTDATED)?.bundle.insert(bundle).old_end;
                (holder(state), UpgradeEvent::Converted { end })
            }
            UpgradeChange::Answer { member, result } => answer(state, id, member, result)?,
            UpgradeChange::Complete => complete(state, id, at)?,
            UpgradeChange::Cancel(mut cause) => {
                if state.upgrades.begun != id || !state.upgrades.is_running() {
                    return Err(OUTDATED);
                }
                if let UpgradeFailure::Failed(text) = &mut cause {
                    clip(&mut text.0);
                }
                state.cancel_upgrade(entry.index, at, cause);
                return Ok(());
            }
            UpgradeChange::Analyzed => {
                let last = state
                    .upgrades
                    .last
                    .as_mut()
                    .filter(|upgraded| upgraded.id == id && !upgraded.is_analyzed);
                last.ok_or(OUTDATED)?.is_analyzed = true;
                (holder(state), UpgradeEvent::Analyzed)
            }
            UpgradeChange::Finish => finish(state, id)?,
            UpgradeChange::Undo => begin_undo(state, id)?,
            UpgradeChange::CompleteUndo(incarnation) => complete_undo(state, id, incarnation, at)?,
        };
        entry.record(state, at, &member, EventDetail::Upgrade(event));
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        let change = match &self.change {
            UpgradeChange::Request { .. } => "request",
            UpgradeChange::Converted(_) => "converted",
            UpgradeChange::Answer { result: Ok(_), .. } => "ready",
            UpgradeChange::Answer { result: Err(_), .. } => "decline",
            UpgradeChange::Complete => "complete",
            UpgradeChange::Cancel(_) => "cancel",
            UpgradeChange::Analyzed => "analyzed",
            UpgradeChange::Finish => "finish",
            UpgradeChange::Undo => "undo",
            UpgradeChange::CompleteUndo(_) => "complete-undo",
        };
        format!("upgrade {} {change}", self.id)
    }
}

/// The event of a step, and the member that it concerns.
type Applied = Result<(MemberName, UpgradeEvent), Rejection>;

const OUTDATED: Rejection = Rejection::Upgrade(UpgradeConflict::Outdated);
const NO_WAY_BACK: Rejection = Rejection::Upgrade(UpgradeConflict::NoWayBack);

fn holder(state: &ClusterState) -> MemberName {
    state.leader.as_ref().map(|record| record.holder.clone()).unwrap_or_default()
}

fn attempt(state: &mut ClusterState, id: u64) -> Result<&mut Attempt, Rejection> {
    state.upgrades.attempt.as_mut().filter(|attempt| attempt.id == id).ok_or(OUTDATED)
}

fn check_is_next(state: &ClusterState, id: u64) -> Result<(), Rejection> {
    if Some(id) == state.upgrades.begun.checked_add(1) { Ok(()) } else { Err(OUTDATED) }
}

fn request(state: &mut ClusterState, id: u64, epoch: Epoch, plan: UpgradePlan) -> Applied {
    check_is_next(state, id)?;
    let leader = held_record(state, epoch)?.holder.clone();
    let keeper = plan.keeper.as_ref();
    // The keeper must be a member with PostgreSQL other than the leader.
    if let Some(keeper) =
        keeper.filter(|name| **name == leader || !state.members.contains_key(*name))
    {
        return Err(Rejection::UnknownMember(keeper.clone()));
    }
    // `synchronous_node_count` standbys must link their files, or all that can if the leader's site has fewer.
    let needed = state
        .linking_standbys(keeper)
        .filter(|name| state.is_at_leaders_site(name))
        .count()
        .min(state.settings.sync_policy().count.max(1));
    let bundle = None;
    let answers = BTreeMap::new();
    state.upgrades.begun = id;
    state.upgrades.attempt =
        Some(Attempt { id, epoch, plan: plan.clone(), needed, bundle, answers });
    Ok((leader, UpgradeEvent::Requested(plan)))
}

fn answer(
    state: &mut ClusterState,
    id: u64,
    member: MemberName,
    result: Result<DataId, Diagnostic>,
) -> Applied {
    let attempt = attempt(state, id)?;
    // Members answer only after `pg_upgrade` has produced the bundle, and each member only once.
    if attempt.bundle.is_none() || attempt.answers.contains_key(&member) {
        return Err(OUTDATED);
    }
    attempt.answers.insert(member.clone(), result.as_ref().ok().copied());
    let event = match result {
        Ok(_) => UpgradeEvent::Ready { is_keeper: attempt.is_keeper(&member) },
        Err(mut cause) => {
            clip(&mut cause.0);
            UpgradeEvent::Declined(cause)
        }
    };
    Ok((member, event))
}

/// Makes the new data the cluster's, and grants the next epoch to the same leader. As after a bootstrap, the leader
/// continues the timeline of its data.
fn complete(state: &mut ClusterState, id: u64, at: WallTime) -> Applied {
    let attempt = attempt(state, id)?.clone();
    let record = held_record(state, attempt.epoch)?.clone();
    let bundle = match &attempt.bundle {
        Some(bundle) if state.is_ready_for(&attempt) => bundle.clone(),
        _ => return Err(Rejection::Upgrade(UpgradeConflict::NotReady)),
    };
    let previous = facts_for_undo(state)?;
    let UpgradePlan { from, to, .. } = attempt.plan;
    let reason = ChangeReason::Upgrade { from, to };
    let mut change = change_of(state, ChangeKind::Upgrade, &record.holder, at, reason);
    change.timeline = Some((FIRST_TIMELINE, bundle.new_end));
    change.former_wal_lsn = bundle.new_end;

    let epoch = grant(state, record.holder.clone(), record.incarnation);
    change_system(state, bundle.system_identifier, None);
    state.timelines = Timelines::default();
    state.timelines.begin_with(epoch, FIRST_TIMELINE, &[]);
    if let Some(record) = state.leader.as_mut() {
        record.reserved = FIRST_TIMELINE;
        record.wal_lsn = bundle.new_end;
    }
    let ready =
        state.members.keys().filter_map(|name| Some((name.clone(), attempt.data_of(name)?)));
    let ready = ready.collect();
    record_quorum(state, &attempt, &ready, &record.holder);
    state.record_change(change);

    let way_back = if attempt.plan.keeper.is_some() { WayBack::Open } else { WayBack::Closed };
    let plan = attempt.plan;
    let is_analyzed = false;
    state.upgrades.attempt = None;
    state.requested.upgrade = None;
    state.upgrades.last =
        Some(Upgraded { id, plan, at, bundle, ready, previous, way_back, is_analyzed });
    Ok((record.holder, UpgradeEvent::Completed { from, to }))
}

/// What the state says about the present data, and must say again after an undo.
fn facts_for_undo(state: &ClusterState) -> Result<Previous, Rejection> {
    let keeps_timeline = !state.replays(Earlier::UndoForgetsForeignTimeline);
    Ok(Previous {
        system_identifier: state.system_identifier().ok_or(OUTDATED)?,
        timelines: state.timelines.clone(),
        archive_group: state.archive_group(),
        archive: state.backups.archive.clone(),
        other_archive: state.backups.other_archive.clone(),
        foreign_timeline: if keeps_timeline { state.backups.foreign_timeline } else { None },
    })
}

/// Records the election quorum for the new data. Each member that has linked its files has all commits, so any of them can
/// succeed a leader that fails now (rule U3). The quorum belongs to the old epoch, so the leader must pass the visibility
/// barrier.
fn record_quorum(
    state: &mut ClusterState,
    attempt: &Attempt,
    ready: &BTreeMap<MemberName, DataId>,
    leader: &MemberName,
) {
    let linked = ready.iter().filter(|(member, _)| !attempt.is_keeper(member));
    let complete: BTreeSet<Standby> =
        linked.map(|(member, id)| Standby { member: member.clone(), data_id: *id }).collect();
    let voters: BTreeSet<Standby> =
        complete.iter().filter(|standby| standby.member != *leader).cloned().collect();
    let is_wanted = state.settings.synchronous_mode != Mode::Off && safety_rules().upgrade_quorum;
    if is_wanted && !voters.is_empty() {
        let generation = state.sync.generation();
        let elections = ElectionQuorum { votes: 1, voters };
        state.sync =
            SyncState::Sync(SyncRecord { epoch: attempt.epoch, complete, generation, elections });
    }
}

/// Forgets what refers to positions in the WAL of the present system. Called after the grant.
fn change_system(state: &mut ClusterState, system_identifier: u64, previous: Option<&Previous>) {
    state.upgrades.retired.extend(state.system_identifier());
    state.upgrades.retired.remove(&system_identifier);
    state.bootstrap = Bootstrap::Done { system_identifier };
    state.sync = SyncState::Async { since: state.epoch(), generation: state.sync.generation() + 1 };
    state.acknowledged = None;
    let Backups { key, key_exported, begun, .. } = std::mem::take(&mut state.backups);
    state.backups = Backups { key, key_exported, begun, ..Backups::default() };
    if let Some(previous) = previous {
        state.backups.archive = previous.archive.clone();
        state.backups.other_archive = previous.other_archive.clone();
        state.backups.foreign_timeline = previous.foreign_timeline;
    }
    state.end_recovery();
    if let Some(recovery) = &mut state.recovery {
        recovery.archived = None;
        recovery.last_skipped = None;
    }
}

fn finish(state: &mut ClusterState, id: u64) -> Applied {
    let last = state
        .upgrades
        .last
        .as_mut()
        .filter(|upgraded| upgraded.id == id && upgraded.way_back == WayBack::Open);
    let last = last.ok_or(NO_WAY_BACK)?;
    last.way_back = WayBack::Closed;
    Ok((
        last.plan.keeper.clone().unwrap_or_default(),
        UpgradeEvent::Finished { from: last.plan.from },
    ))
}

/// Fences all members for an undo (rule U5), and remembers which of them were fenced before.
fn begin_undo(state: &mut ClusterState, id: u64) -> Applied {
    check_is_next(state, id)?;
    let (last, keeper) = state.upgrades.way_back().ok_or(NO_WAY_BACK)?;
    let to = last.plan.from;
    let keeper = keeper.clone();
    if !state.members.contains_key(&keeper) {
        return Err(Rejection::UnknownMember(keeper));
    }
    let all = state.members.keys().cloned().collect();
    state.upgrades.undoing = Some(std::mem::replace(&mut state.fenced, all));
    state.upgrades.begun = id;
    state.switchover = None;
    Ok((keeper, UpgradeEvent::UndoRequested { to }))
}

/// Makes the keeper's old data the cluster's, and grants the lease to the keeper. The old data is that of a standby, so the
/// keeper continues like the winner of an election.
fn complete_undo(
    state: &mut ClusterState,
    id: u64,
    incarnation: Incarnation,
    at: WallTime,
) -> Applied {
    if state.upgrades.begun != id {
        return Err(OUTDATED);
    }
    let fenced_before = state.upgrades.undoing.clone().ok_or(OUTDATED)?;
    let (last, keeper) = state.upgrades.way_back().ok_or(NO_WAY_BACK)?;
    let last = last.clone();
    let keeper = keeper.clone();
    // The new version could still accept writes (rule U5).
    if state.held().is_some() && safety_rules().undo_after_release {
        return Err(Rejection::Backup(BackupConflict::LeaseHeld));
    }
    let to = last.plan.from;
    let end = last.bundle.old_end;
    let mut change =
        change_of(state, ChangeKind::UpgradeUndo, &keeper, at, ChangeReason::Undo { to });
    change.allow_data_loss = true;
    change.synchronous = false;
    change.former_wal_lsn = end;

    state.timelines = last.previous.timelines.clone();
    grant(state, keeper.clone(), incarnation);
    change_system(state, last.previous.system_identifier, Some(&last.previous));
    if let Some(record) = state.leader.as_mut() {
        record.wal_lsn = end;
    }
    state.record_change(change);
    state.fenced = fenced_before;
    state.fenced.remove(&keeper);
    state.upgrades.undoing = None;
    state.upgrades.last = Some(Upgraded { way_back: WayBack::Taken, ..last });
    Ok((keeper, UpgradeEvent::Undone { to }))
}
