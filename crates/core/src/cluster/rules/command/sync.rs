//! The election quorum of synchronous replication. Only the holder of the lease changes it, unless an operator lets an
//! election close without the required votes.
//!
//! Each change is a compare-and-set on the epoch, the guard's incarnation and the generation, and needs a
//! held lease, so that nothing changes while an election is open (rule S8). In a new epoch the previous
//! quorum stays in force until the holder has passed the visibility barrier (rule S9), or makes replication
//! asynchronous.

use serde::{Deserialize, Serialize};

use super::{Apply, Command, ProposalKind, Rejection};
use crate::cluster::history::event::{AsyncReason, EventDetail, Quorum};
use crate::cluster::outcome::InvalidQuorum;
use crate::cluster::rules::apply::{Entry, held_record};
use crate::cluster::sync::{CommitQuorum, ElectionQuorum, Standby};
use crate::cluster::{ClusterState, SyncRecord, SyncState};
use crate::ids::{DataId, Epoch, Incarnation, Lsn, MemberName, WallTime};

/// The holder changes the election quorum, in the order that rule S8 requires, or makes replication
/// asynchronous.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSync {
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    /// The last change that the proposer saw.
    pub generation: u64,
    pub data_id: DataId,
    /// `None`: replication is asynchronous from now on.
    #[serde(rename = "pair")]
    pub elections: Option<ElectionQuorum>,
    pub why: AsyncReason,
    pub at: WallTime,
}

impl Apply for ChangeSync {
    const KIND: ProposalKind = ProposalKind::Sync;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, incarnation, generation, data_id, elections, why, at } = self;
        let holder = check_proposer(state, epoch, incarnation, generation)?;
        let event = match elections {
            // The previous quorum stays in force until the new leader has passed the barrier (rule S9).
            Some(_) if state.barrier_pending() => {
                return Err(Rejection::BarrierPending(epoch));
            }
            Some(elections) => change(state, epoch, &holder, data_id, elections)?
                .map(|elections| EventDetail::ElectionQuorumChanged { elections }),
            None => {
                let was_synchronous = state.sync.record().is_some();
                make_asynchronous(state, epoch)?;
                was_synchronous.then_some(EventDetail::ReplicationAsynchronous { reason: why })
            }
        };
        if let Some(event) = event {
            entry.record(state, at, &holder, event);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        match &self.elections {
            Some(elections) => format!("sync epoch={} votes={elections}", self.epoch),
            None => format!("async epoch={}", self.epoch),
        }
    }
}

/// The synchronous standbys have all WAL from before the promotion, so the holder's own election
/// quorum replaces the previous one (rule S9).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barrier {
    pub epoch: Epoch,
    pub incarnation: Incarnation,
    /// The last change that the proposer saw.
    pub generation: u64,
    pub data_id: DataId,
    /// Position that the standbys have flushed.
    pub lsn: Lsn,
    #[serde(rename = "demand")]
    pub commits: CommitQuorum,
    pub at: WallTime,
}

impl Apply for Barrier {
    const KIND: ProposalKind = ProposalKind::Sync;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, incarnation, generation, data_id, lsn, commits, at } = self;
        let holder = check_proposer(state, epoch, incarnation, generation)?;
        let recorded = state.timelines.recorded_by(epoch).is_some();
        // A leader passes the barrier once in its epoch, and only after it has recorded its timeline (rule S9).
        if !recorded || !state.barrier_pending() {
            return Err(Rejection::NoBarrier);
        }
        if !commits.is_meaningful() {
            let why = InvalidQuorum::CannotBeMet(Quorum::from(&commits));
            return Err(Rejection::InvalidQuorum(why));
        }
        let elections = change(state, epoch, &holder, data_id, commits.election_quorum())?;
        let commits = Quorum::from(&commits);
        entry.record(state, at, &holder, EventDetail::BarrierPassed { lsn, commits, elections });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("barrier epoch={} at={} acks={}", self.epoch, self.lsn, self.commits)
    }
}

impl Command {
    /// The generation of the synchronous standbys after this command, if it changes them.
    pub fn brings_generation(&self) -> Option<u64> {
        let (Self::ChangeSync(ChangeSync { generation, .. })
        | Self::Barrier(Barrier { generation, .. })) = self
        else {
            return None;
        };
        Some(generation.saturating_add(1))
    }
}

/// The holder, if it is the proposer and has seen the last change.
fn check_proposer(
    state: &mut ClusterState,
    epoch: Epoch,
    incarnation: Incarnation,
    generation: u64,
) -> Result<MemberName, Rejection> {
    let record = held_record(state, epoch)?;
    if record.incarnation != incarnation {
        return Err(Rejection::OtherIncarnation(record.incarnation));
    }
    let holder = record.holder.clone();
    if state.sync.generation() != generation {
        return Err(Rejection::OtherGeneration(state.sync.generation()));
    }
    Ok(holder)
}

/// Sets the election quorum, and returns it unless the same one was already recorded in this epoch.
fn change(
    state: &mut ClusterState,
    epoch: Epoch,
    holder: &MemberName,
    data_id: DataId,
    elections: ElectionQuorum,
) -> Result<Option<Quorum>, Rejection> {
    let shown = Quorum::from(&elections);
    if elections.votes == 0 || !elections.can_be_met() {
        return Err(Rejection::InvalidQuorum(InvalidQuorum::CannotBeMet(shown)));
    }
    for voter in &elections.voters {
        if voter.member == *holder {
            let why = InvalidQuorum::IncludesLeader(holder.clone());
            return Err(Rejection::InvalidQuorum(why));
        }
        if !state.members.contains_key(&voter.member) {
            return Err(Rejection::UnknownMember(voter.member.clone()));
        }
    }
    let known = state.sync.record();
    let same = known.is_some_and(|sync| sync.elections == elections && sync.epoch == epoch);
    state.sync = SyncState::Sync(SyncRecord {
        epoch,
        complete: [Standby { member: holder.clone(), data_id }].into(),
        generation: state.sync.generation() + 1,
        elections,
    });
    Ok((!same).then_some(shown))
}

fn make_asynchronous(state: &mut ClusterState, epoch: Epoch) -> Result<(), Rejection> {
    // Strict mode forbids giving up a recorded quorum. If replication is asynchronous already, the change is permitted,
    // because it only invalidates earlier proposals.
    if state.is_strict() && state.sync.record().is_some() {
        return Err(Rejection::InvalidQuorum(InvalidQuorum::Strict));
    }
    state.sync = SyncState::Async { since: epoch, generation: state.sync.generation() + 1 };
    Ok(())
}
