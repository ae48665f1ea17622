//! Switchovers: requested, carried out, cancelled, or reclaimed by their source.

use serde::{Deserialize, Serialize};

use super::election::eligible_by_state;
use super::{Apply, ProposalKind, Rejection};
use crate::cluster::history::event::{CancelReason, ChangeReason, EventDetail};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::{Entry, change_of, grant, held_record, mark_complete};
use crate::cluster::rules::election::eligibility::not_synchronous;
use crate::cluster::rules::election::judge;
use crate::cluster::{Ballot, ChangeKind, ClusterState, Switchover, Transfer};
use crate::ids::{Epoch, Incarnation, Lsn, MemberName, WallTime};

/// Asks the holder to hand over to another member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestSwitchover {
    pub epoch: Epoch,
    pub from: MemberName,
    pub to: MemberName,
    pub at: WallTime,
}

impl Apply for RequestSwitchover {
    const KIND: ProposalKind = ProposalKind::Switchover;

    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Switchover)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, from, to, at } = self;
        let record = held_record(state, epoch)?;
        if record.holder != from {
            return Err(Rejection::OtherHolder(record.holder.clone()));
        }
        eligible_by_state(state, &to)?;
        state.switchover = Some(Switchover { from: from.clone(), epoch, to: to.clone() });
        entry.record(state, at, &from, EventDetail::SwitchoverRequested { to });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("request-switchover epoch={} to={}", self.epoch, self.to)
    }
}

/// Withdraws the switchover that was requested in `epoch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CancelSwitchover {
    pub epoch: Epoch,
    pub reason: CancelReason,
    pub at: WallTime,
}

impl Apply for CancelSwitchover {
    const KIND: ProposalKind = ProposalKind::Switchover;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, reason, at } = self;
        let pending = state.switchover.take_if(|pending| pending.epoch == epoch);
        let pending = pending.ok_or(Rejection::NoSwitchover)?;
        let event = EventDetail::SwitchoverCancelled { reason };
        entry.record(state, at, &pending.from, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("cancel-switchover epoch={}", self.epoch)
    }
}

/// Transfers the lease to the target of a switchover. It replaces an election, because `from`
/// proves where its WAL ends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferLease {
    pub from: MemberName,
    pub incarnation: Incarnation,
    pub epoch: Epoch,
    pub renewals: u64,
    pub to: MemberName,
    /// End of the shutdown checkpoint of `from`.
    pub shutdown_lsn: Lsn,
    pub ballot: Ballot,
    pub at: WallTime,
}

impl Apply for TransferLease {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Lease)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { from, incarnation, epoch, renewals, to, shutdown_lsn, ballot, at } = self;
        let record = held_record(state, epoch)?;
        // The holder has renewed the lease since it proposed the transfer, so its PostgreSQL may accept writes again
        // (rule S5).
        if record.renewals != renewals {
            return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
        }
        if record.incarnation != incarnation || record.holder != from {
            return Err(Rejection::OtherIncarnation(record.incarnation));
        }
        let wanted = Switchover { from: from.clone(), epoch, to: to.clone() };
        if state.switchover.as_ref() != Some(&wanted) {
            return Err(Rejection::NoSwitchover);
        }
        if state.barrier_pending() {
            return Err(Rejection::BarrierPending(epoch));
        }
        if let Some(why) = not_synchronous(state, &to, ballot.data_id) {
            return Err(Rejection::NotEligible { member: to, why });
        }
        let mut verdict = judge(state, &to, &ballot, None);
        if let Some(why) = verdict.ineligible {
            return Err(Rejection::NotEligible { member: to, why });
        }
        // Only a position on the source's own timeline is comparable.
        let reach = verdict.reach.filter(|reach| reach.epoch == epoch).unwrap_or_default();
        if reach.lsn < shutdown_lsn {
            let reached = reach.lsn;
            let wanted = shutdown_lsn;
            return Err(Rejection::Behind { to, reached, wanted });
        }
        verdict.chosen = true;
        let mut reason = ChangeReason::Switchover { shutdown_lsn };

        if !state.settings.failback_after.is_off() && state.is_preferred_to(&to, &from) {
            reason = ChangeReason::Failback;
        }
        let mut change = change_of(state, ChangeKind::Switchover, &to, at, reason);
        change.former_wal_lsn = shutdown_lsn;
        change.verdicts.push(verdict);
        let granted = grant(state, to.clone(), ballot.incarnation);
        mark_complete(state, &to, ballot.data_id);
        if let Some(record) = state.leader.as_mut() {
            record.wal_lsn = record.wal_lsn.max(shutdown_lsn);
        }
        state.transfer = Some(Transfer { from: from.clone(), incarnation, epoch: granted });
        state.record_change(change);
        let event = EventDetail::LeadershipTransferred { from, shutdown_lsn };
        entry.record(state, at, &to, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("transfer epoch={} to={}", self.epoch, self.to)
    }
}

/// The source of a switchover reclaims the lease, because the target has not renewed it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaim {
    /// The target's epoch.
    pub epoch: Epoch,
    pub by: MemberName,
    pub incarnation: Incarnation,
    pub at: WallTime,
}

impl Apply for Reclaim {
    const KIND: ProposalKind = ProposalKind::Reclaim;

    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Lease)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, by, incarnation, at } = self;
        let record = held_record(state, epoch)?;
        // A target that has renewed its lease may have accepted writes (rule S5), so the source can no longer reclaim the
        // lease.
        if record.renewals != 0 {
            return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
        }
        if state.transfer != Some(Transfer { from: by.clone(), incarnation, epoch }) {
            return Err(Rejection::NoSwitchover);
        }
        let change = change_of(state, ChangeKind::Reclaim, &by, at, ChangeReason::Reclaimed);
        grant(state, by.clone(), incarnation);
        state.record_change(change);
        entry.record(state, at, &by, EventDetail::LeadershipReclaimed);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("take-back epoch={}", self.epoch)
    }
}
