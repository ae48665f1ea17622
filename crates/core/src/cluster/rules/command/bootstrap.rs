//! The cluster's first data: one member at a time may provide it, and it is accepted once.

use serde::{Deserialize, Serialize};

use super::{Apply, ProposalKind, Rejection};
use crate::cluster::earlier::Earlier;
use crate::cluster::history::event::{ChangeReason, EventDetail};
use crate::cluster::lineage::in_order;
use crate::cluster::outcome::BootstrapConflict;
use crate::cluster::rules::apply::{Entry, change_of, grant};
use crate::cluster::{Bootstrap, ChangeKind, ClusterState, SyncState};
use crate::ids::{HistoryEntry, Incarnation, MemberName, Position, Timeline, WallTime};

/// Lets one member create the cluster's first data, or contribute its own. In a standby cluster, it becomes the standby leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantBootstrap {
    /// One more than the previous attempt.
    pub attempt: u64,
    pub member: MemberName,
    pub incarnation: Incarnation,
    pub at: WallTime,
}

impl Apply for GrantBootstrap {
    const KIND: ProposalKind = ProposalKind::Bootstrap;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { attempt, member, incarnation, at } = self;
        let last = match &state.bootstrap {
            Bootstrap::Pending => 0,
            Bootstrap::Granted { attempt, .. } => *attempt,
            Bootstrap::Done { .. } => {
                return Err(Rejection::Bootstrap(BootstrapConflict::Finished));
            }
        };
        // Several members can propose the same attempt. Only the first of these proposals gets the grant.
        if Some(attempt) != last.checked_add(1) {
            let conflict = BootstrapConflict::InProgress { attempt: last };
            return Err(Rejection::Bootstrap(conflict));
        }
        if !state.members.contains_key(&member) {
            return Err(Rejection::UnknownMember(member));
        }
        state.bootstrap = Bootstrap::Granted { attempt, member: member.clone(), incarnation };
        state.promotion = None;
        state.own_hba_replaces |= state.is_standby_cluster();
        let event = if state.is_standby_cluster() {
            EventDetail::StandbyLeaderChosen
        } else {
            EventDetail::BootstrapStarted { attempt }
        };
        entry.record(state, at, &member, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("grant-bootstrap attempt={} member={}", self.attempt, self.member)
    }
}

/// The cluster has data, and the member that brought it leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinishBootstrap {
    pub attempt: u64,
    pub member: MemberName,
    pub incarnation: Incarnation,
    pub system_identifier: u64,
    pub position: Position,
    pub history: Vec<HistoryEntry>,
    pub at: WallTime,
}

impl Apply for FinishBootstrap {
    const KIND: ProposalKind = ProposalKind::Bootstrap;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { attempt, member, incarnation, system_identifier, position, history, at } = self;
        let granted = Bootstrap::Granted { attempt, member: member.clone(), incarnation };
        // Only the holder of the present grant may provide the data. A standby cluster ends its bootstrap with a promotion
        // instead.
        if state.bootstrap != granted || state.is_standby_cluster() {
            return Err(Rejection::Bootstrap(BootstrapConflict::OtherAttempt));
        }
        can_begin_with(position.timeline, &history)?;
        state.bootstrap = Bootstrap::Done { system_identifier };
        state.own_hba_replaces = !state.replays(Earlier::AddsOwnHba);
        let reason = ChangeReason::Bootstrap { position };
        let mut change = change_of(state, ChangeKind::Bootstrap, &member, at, reason);
        let epoch = grant(state, member.clone(), incarnation);
        // The first leader continues the timeline of its data, so no new number is reserved.
        state.timelines.reserved.clear();
        state.timelines.begin_with(epoch, position.timeline, &history);
        if let Some(record) = state.leader.as_mut() {
            record.reserved = position.timeline;
            record.wal_lsn = position.lsn;
        }
        state.sync = SyncState::Async { since: epoch, generation: 0 };
        change.timeline = Some((position.timeline, position.lsn));
        state.record_change(change);
        entry.record(state, at, &member, EventDetail::BootstrapFinished);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("finish-bootstrap attempt={} member={}", self.attempt, self.member)
    }
}

/// Checks that other members can follow data with this history.
pub(super) fn can_begin_with(
    timeline: Timeline,
    history: &[HistoryEntry],
) -> Result<(), Rejection> {
    if timeline == Timeline(0) || timeline == Timeline(u32::MAX) {
        return Err(Rejection::Bootstrap(BootstrapConflict::UnusableTimeline(timeline)));
    }
    in_order(history, timeline).map_err(Rejection::History)
}
