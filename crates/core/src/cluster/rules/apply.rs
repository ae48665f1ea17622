//! `apply`: the only function that changes the replicated state.
//!
//! Every member applies the same committed entries in the same order and must get the same state, so
//! there is no clock, randomness, I/O or configuration here. A rejected command changes nothing.
//!
//! Members of two releases can apply the same log. If a changed rule gives another result than in the previous release,
//! it must therefore apply only from a new feature level on ([`crate::level`]).

use super::election::protection::Protection;
use crate::cluster::command::Command;
use crate::cluster::earlier::{Earlier, sentences};
use crate::cluster::history::event::{ChangeReason, EventDetail};
use crate::cluster::outcome::Counter;
use crate::cluster::sync::Standby;
use crate::cluster::{CHANGES_KEPT, EVENTS_KEPT, Event};
use crate::cluster::{
    Change, ChangeKind, ClusterState, LeaderRecord, LeaseState, Outcome, Rejection, SyncState,
};
use crate::ids::{DataId, Epoch, Incarnation, MemberName, Nonce, Timeline, WallTime};

impl ClusterState {
    /// Applies the command of the log entry `index`.
    pub fn apply(&mut self, index: u64, command: Command) -> Outcome {
        if let Some(counter) = self.exhausted_counter() {
            return Outcome::Rejected(Rejection::CounterExhausted(counter));
        }
        let result = command.apply(self, Entry { index });
        if result.is_ok() {
            self.raise_feature_level();
            self.end_void_upgrade(index);
            self.settle_sites(index);
        }
        result.into()
    }

    /// The counter that has reached its highest value, if there is one. This check before each command prevents an overflow,
    /// because a command increments each counter at most once. The exception is the number of the newest timeline, whose
    /// limit `can_begin_with` and `before_promotion_by_hand` check.
    fn exhausted_counter(&self) -> Option<Counter> {
        let renewals = self.leader.as_ref().map_or(0, |record| record.renewals);
        if self.epoch().0 == u64::MAX {
            Some(Counter::Epoch)
        } else if renewals == u64::MAX {
            Some(Counter::Renewal)
        } else if self.sync.generation() == u64::MAX {
            Some(Counter::SyncChange)
        } else {
            self.timelines.is_exhausted().then_some(Counter::Timeline)
        }
    }

    pub(crate) fn record_event(
        &mut self,
        index: u64,
        at: WallTime,
        member: &MemberName,
        mut detail: EventDetail,
    ) {
        let epoch = self.epoch();
        if self.replays(Earlier::EventsAreSentences) {
            let kind = detail.kind();
            let text = sentences::event(&detail, member, epoch);
            detail = EventDetail::Format1 { kind, text };
        }
        self.events.push_back(Event { index, at, epoch, member: member.clone(), detail });
        while self.events.len() > EVENTS_KEPT {
            self.events.pop_front();
        }
    }

    pub(crate) fn record_change(&mut self, change: Change) {
        let is_sentence = self.replays(Earlier::ChangesAreSentences);
        self.changes.push_back(if is_sentence { change.into_format1() } else { change });
        while self.changes.len() > CHANGES_KEPT {
            self.changes.pop_front();
        }
    }
}

/// The log entry that is being applied.
#[derive(Clone, Copy)]
pub(crate) struct Entry {
    pub index: u64,
}

impl Entry {
    pub(crate) fn record(
        self,
        state: &mut ClusterState,
        at: WallTime,
        member: &MemberName,
        what: EventDetail,
    ) {
        state.record_event(self.index, at, member, what);
    }
}

/// The leader record, if it belongs to `epoch` and the lease is held.
pub(crate) fn held_record(
    state: &mut ClusterState,
    epoch: Epoch,
) -> Result<&mut LeaderRecord, Rejection> {
    let stale = Rejection::Stale { epoch: Epoch(0), renewals: 0 };
    let record = state.leader.as_mut().ok_or(stale)?;
    if record.epoch != epoch {
        return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
    }
    if record.state != LeaseState::Held {
        return Err(Rejection::LeaseState(record.state));
    }
    Ok(record)
}

/// Grants the lease: the next epoch, and a timeline number that was never reserved before. All requests
/// that belong to the previous epoch are void.
pub(crate) fn grant(state: &mut ClusterState, to: MemberName, incarnation: Incarnation) -> Epoch {
    let before = state.leader.clone().unwrap_or_default();
    let epoch = before.epoch.next();
    let reserved: Timeline = state.timelines.next_free();
    state.timelines.reserved.insert(reserved, epoch);
    state.leader = Some(LeaderRecord {
        holder: to,
        incarnation,
        epoch,
        ttl_ms: state.settings.ttl_ms,
        renewals: 0,
        nonce: Nonce(0),
        wal_lsn: before.wal_lsn,
        // If maintenance mode is requested, the new holder switches it on when its PostgreSQL accepts clients.
        paused: false,
        state: LeaseState::Held,
        evicted: false,
        reserved,
        node_replaced: false,
        support: None,
        grace: None,
    });
    state.election = None;
    state.switchover = None;
    state.transfer = None;
    state.failover = None;
    epoch
}

/// Records that the new leader has all commits that were acknowledged under the recorded election quorum. After an
/// election or a switchover, no further commit can be acknowledged under it.
pub(crate) fn mark_complete(state: &mut ClusterState, member: &MemberName, data_id: DataId) {
    if let SyncState::Sync(sync) = &mut state.sync {
        sync.complete.insert(Standby { member: member.clone(), data_id });
    }
}

/// A change of leader with the fields that every kind has.
pub(crate) fn change_of(
    state: &ClusterState,
    kind: ChangeKind,
    to: &MemberName,
    at: WallTime,
    reason: ChangeReason,
) -> Change {
    Change {
        epoch: state.epoch().next(),
        kind,
        from: state.leader.as_ref().map(|record| record.holder.clone()),
        to: to.clone(),
        at,
        reason,
        verdicts: Vec::new(),
        required_position: None,
        waited_ms: 0,
        missing: Vec::new(),
        timeline: None,
        former_wal_lsn: state.leader.as_ref().map(|record| record.wal_lsn).unwrap_or_default(),
        allow_data_loss: false,
        synchronous: state.protection() != Protection::None,
        withdrawn: Vec::new(),
    }
}
