//! Elections, from their opening to the grant of the lease to the winner, and failovers that operators request.

use serde::{Deserialize, Serialize};

use super::{Apply, ProposalKind, Rejection};
use crate::cluster::earlier::Earlier;
use crate::cluster::history::event::{ChangeReason, Choice, ChosenBy, EventDetail};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::{Entry, change_of, grant, mark_complete};
use crate::cluster::rules::election::eligibility::{Evidence, why_ineligible};
use crate::cluster::rules::election::{Count, before_promotion_by_hand, count, written_outside};
use crate::cluster::sync::Standby;
use crate::cluster::{
    Ballot, Change, ChangeKind, ClusterState, Election, FailoverRequest, Ineligible, LeaseState,
    OpenReason, SyncState, Verdict,
};
use crate::ids::{Epoch, MemberName, WallTime};

/// Ends the epoch and starts an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenElection {
    pub observed_epoch: Epoch,
    pub observed_renewals: u64,
    pub reason: OpenReason,
    pub by: MemberName,
    pub at: WallTime,
}

impl Apply for OpenElection {
    const KIND: ProposalKind = ProposalKind::OpenElection;

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { observed_epoch, observed_renewals, reason, by, at } = self;
        if let Some(election) = &state.election {
            return Err(Rejection::ElectionOpen(election.epoch));
        }
        // After a recovery, a survivor that has not joined yet could still help the old group to renew a lease (rule S12).
        let awaited = state.awaited_survivors();
        if !awaited.is_empty() {
            return Err(Rejection::SurvivorsMissing(awaited));
        }
        let Some(record) = state.leader.as_mut() else {
            return Err(Rejection::Stale { epoch: Epoch(0), renewals: 0 });
        };
        // The proposer has waited for the lease that it observed (rule S3). A renewal since then makes that wait void.
        if record.epoch != observed_epoch || record.renewals != observed_renewals {
            return Err(Rejection::Stale { epoch: record.epoch, renewals: record.renewals });
        }
        let requested = state.failover.as_ref().filter(|request| request.epoch == record.epoch);
        let allowed = requested.is_some_and(|request| {
            // In maintenance mode the holder's guard has no deadline, so an unreachable holder may still
            // accept writes.
            record.state == LeaseState::Released || request.holder_is_stopped
        });
        if record.paused && !allowed {
            return Err(Rejection::Paused);
        }
        // From now on, all commands of the holder are rejected (rule S4).
        record.state = LeaseState::Revoked;
        let request = state.failover.take().filter(|request| request.epoch == observed_epoch);
        state.election = Some(Election {
            opened_by: by.clone(),
            opened_at: at,
            ..Election::after(record, reason, request.as_ref())
        });
        state.switchover = None;
        state.transfer = None;
        entry.record(state, at, &by, EventDetail::ElectionOpened { reason });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!(
            "open-election over={}/{} ({})",
            self.observed_epoch, self.observed_renewals, self.reason
        )
    }
}

/// Votes, or replaces the member's earlier ballot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CastBallot {
    pub epoch: Epoch,
    pub member: MemberName,
    pub ballot: Ballot,
    pub at: WallTime,
}

impl Apply for CastBallot {
    const KIND: ProposalKind = ProposalKind::Ballot;

    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Lease)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, member, mut ballot, at } = self;
        if !state.members.contains_key(&member) {
            return Err(Rejection::UnknownMember(member));
        }
        if log_shows_origin(state, &member, &ballot) {
            ballot.unknown_origin = false;
        }
        let election = state.election.as_mut().filter(|election| election.epoch == epoch);
        let election = election.ok_or(Rejection::NoElection(epoch))?;
        let position = ballot.position;
        let previous = election.ballots.insert(member.clone(), ballot.clone());
        // A repeated ballot causes no second event.
        if previous != Some(ballot) {
            entry.record(state, at, &member, EventDetail::BallotCast { position });
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("ballot epoch={} of {}", self.epoch, self.member)
    }
}

/// Whether the data is the cluster's, although the member has not recorded this yet, or has nothing to compare it with.
/// A place in the election quorum proves nothing, because a member gets it before it streams.
fn log_shows_origin(state: &ClusterState, member: &MemberName, ballot: &Ballot) -> bool {
    // The only server of a cluster has no other data with which it could compare its own.
    if state.members.len() == 1 {
        return true;
    }
    let last_start = state.changes.iter().rev().find_map(|change| Some((change, change.timeline?)));
    let Some((change, (timeline, lsn))) = last_start else {
        // No leader has begun a timeline yet. This happens if a standby leader fails between its promotion in the log and
        // the start of its timeline. Its data is the cluster's if it still ends at the position that the promotion has
        // recorded.
        let promotion = ChangeReason::Bootstrap { position: ballot.position };
        let is_promoted = |first: &Change| first.to == *member && first.reason == promotion;
        return state.changes.front().is_some_and(is_promoted)
            && !state.replays(Earlier::DoubtsPromotedLeader);
    };

    // Only the member that has provided the data of the last timeline needs no comparison.
    if change.to != *member || ballot.position.timeline != timeline {
        return false;
    }
    match change.kind {
        ChangeKind::Bootstrap => ballot.position.lsn == lsn,
        ChangeKind::Restore => ballot.position.lsn >= lsn,
        ChangeKind::Election
        | ChangeKind::Switchover
        | ChangeKind::Reclaim
        | ChangeKind::Upgrade
        | ChangeKind::UpgradeUndo => false,
    }
}

/// Determines the winner of an election.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CloseElection {
    pub epoch: Epoch,
    /// How long the proposer waited for ballots.
    pub waited_ms: u64,
    /// Members without a ballot.
    #[serde(rename = "not_heard")]
    pub missing: Vec<MemberName>,
    /// The winner that the proposer saw when it decided not to wait any longer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<MemberName>,
    pub at: WallTime,
}

impl Apply for CloseElection {
    const KIND: ProposalKind = ProposalKind::CloseElection;

    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Lease)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, waited_ms, missing, expected, at } = self;
        let election = state.election.clone().filter(|election| election.epoch == epoch);
        let election = election.ok_or(Rejection::NoElection(epoch))?;
        let count = count(state, &election);
        let winner = count.winner.clone()?;
        // A further ballot has changed the winner since the proposer decided not to wait any longer, so it must decide
        // again.
        if expected.is_some_and(|expected| expected != winner) {
            return Err(Rejection::OtherWinner(winner));
        }
        let opened = election.reason;
        let choice = choice(state, &election, &count, &winner);
        let reason = ChangeReason::Election { opened, choice };
        let mut change = change_of(state, ChangeKind::Election, &winner, at, reason);
        change.required_position = count.required_position;
        change.verdicts = count.verdicts;
        change.waited_ms = waited_ms;
        change.missing = missing;
        let support = state.leader.as_ref().and_then(|record| record.support.as_ref());
        let early = support.filter(|support| support.opens_election());
        change.withdrawn.extend(early.into_iter().flat_map(|support| support.withdrawn.clone()));
        change.allow_data_loss = election.allow_data_loss;
        change.synchronous &= !election.allow_data_loss;
        let ballot = &election.ballots[&winner];
        let incarnation = ballot.incarnation;
        let data_id = ballot.data_id;
        adopt_history(state, &election, ballot);
        let missing_standbys = missing_votes(state, &election);
        let epoch = grant(state, winner.clone(), incarnation);
        // An operator has allowed data loss, so the election has ignored the recorded quorum. That quorum ends here, and
        // replication is asynchronous until the winner records a new one.
        if let Some(missing) = missing_standbys {
            state.sync = SyncState::Async { since: epoch, generation: state.sync.generation() + 1 };
            entry.record(state, at, &winner, EventDetail::ElectedWithoutQuorum { missing });
        }
        mark_complete(state, &winner, data_id);
        state.end_recovery();
        state.record_change(change);
        entry.record(state, at, &winner, EventDetail::LeaderElected { opened, choice });
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        let names: Vec<&str> = self.missing.iter().map(MemberName::as_str).collect();
        format!("close-election epoch={} waited={}ms missing={names:?}", self.epoch, self.waited_ms)
    }
}

/// Makes the winner's history that of the cluster.
fn adopt_history(state: &mut ClusterState, election: &Election, winner: &Ballot) {
    let by_hand = before_promotion_by_hand(state, winner);
    let Ballot { position, history, .. } = by_hand.as_ref().map_or(winner, |(before, _)| before);
    let reach = state.timelines.reach(*position, history);
    // The winner may lack WAL that was acknowledged. Later elections must not require a position that the cluster has given
    // up.
    if election.allow_data_loss || reach < state.acknowledged {
        state.acknowledged = None;
    }
    // If the winner fails before its promotion, the accepted loss must not count as lag in the next election.
    let has_accepted_loss =
        election.allow_data_loss && !state.replays(Earlier::CountsAcceptedLossAsLag);
    if has_accepted_loss
        && let Some(record) = &mut state.leader
        && let Some(reach) = reach
    {
        record.wal_lsn = record.wal_lsn.min(reach.lsn);
    }
    // An operator has chosen data of unknown origin, so the other members may have different WAL at the same positions.
    if winner.unknown_origin {
        state.foreign_data_since = Some(election.epoch);
    }
    state.timelines.continue_from(*position, history);
    // The winner's data is on a timeline that the log has not granted. The log must know this timeline and its ancestors
    // before it can record the history of the winner's next one.
    if let Some((_, timeline)) = by_hand {
        // A recovery has skipped numbers, so an unknown ancestor can be below the next free number, where the last call of
        // `reserve_up_to` would miss it.
        for ancestor in winner.history.iter().map(|entry| entry.timeline) {
            if state.recovery.is_some() && !state.timelines.is_known(ancestor) {
                state.timelines.reserve_up_to(ancestor, election.epoch);
            }
        }
        state.timelines.reserve_up_to(timeline, election.epoch);
    }
}

/// The synchronous standbys that have not voted; `None` if the election quorum applies or replication is asynchronous.
fn missing_votes(state: &ClusterState, election: &Election) -> Option<Vec<MemberName>> {
    if !election.allow_data_loss {
        return None;
    }
    let has_voted = |voter: &Standby| {
        election.ballots.get(&voter.member).is_some_and(|ballot| ballot.data_id == voter.data_id)
    };
    let missing = state.sync.record()?.elections.voters.iter().filter(|voter| !has_voted(voter));
    Some(missing.map(|voter| voter.member.clone()).collect())
}

/// What has made the difference between the winner and the others, for the explanation that users see.
fn choice(state: &ClusterState, election: &Election, count: &Count, winner: &MemberName) -> Choice {
    let eligible: Vec<&Verdict> =
        count.verdicts.iter().filter(|verdict| verdict.ineligible.is_none()).collect();
    let position = eligible.iter().find(|verdict| verdict.chosen).and_then(|verdict| verdict.reach);
    let chosen = |by| Choice { by, position: position.unwrap_or_default() };
    if eligible.len() == 1 {
        return chosen(ChosenBy::OnlyEligible);
    }
    let own = &election.ballots[winner];
    let ballot_of = |verdict: &Verdict| &election.ballots[&verdict.member];

    // A member with more WAL was passed over, because it has much more to replay.
    if eligible.iter().any(|other| other.reach > position && ballot_of(other).backlog > own.backlog)
    {
        let equals = eligible.iter().filter(|verdict| verdict.reach >= position).count();
        return chosen(ChosenBy::Replay { equals });
    }

    let with_same_wal: Vec<&Ballot> = eligible
        .iter()
        .filter(|verdict| verdict.reach == position)
        .map(|verdict| ballot_of(verdict))
        .filter(|ballot| written_outside(state, ballot) == written_outside(state, own))
        .collect();
    let equals = with_same_wal.len();
    if equals == 1 {
        return chosen(ChosenBy::Position);
    }
    if election.preferred.as_ref() == Some(winner) {
        return chosen(ChosenBy::Operator { equals });
    }
    if !own.lacks_room && with_same_wal.iter().any(|other| other.lacks_room) {
        return chosen(ChosenBy::Room { equals });
    }
    let is_only_slower = |other: &&Ballot| {
        other.priority == own.priority
            && other.lacks_slot == own.lacks_slot
            && other.backlog > own.backlog
    };
    if with_same_wal.iter().any(is_only_slower) {
        return chosen(ChosenBy::Replay { equals });
    }
    chosen(ChosenBy::Priority { equals })
}

/// An operator wants another leader: the present epoch ends, or the open election is changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failover {
    pub epoch: Epoch,
    pub candidate: Option<MemberName>,
    pub allow_data_loss: bool,
    /// The operator guarantees that the holder's PostgreSQL is stopped (maintenance mode only).
    #[serde(default)]
    pub holder_is_stopped: bool,
    pub at: WallTime,
}

impl Apply for Failover {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Failover)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { epoch, candidate, allow_data_loss, holder_is_stopped, at } = self;
        let request = FailoverRequest { epoch, candidate, allow_data_loss, holder_is_stopped };
        let current = state.epoch();
        if request.epoch != current {
            let renewals = state.leader.as_ref().map_or(0, |record| record.renewals);
            return Err(Rejection::Stale { epoch: current, renewals });
        }
        if let Some(candidate) = &request.candidate {
            eligible_by_state(state, candidate)?;
            // The election after a recovery allows data loss, but only among the survivors. The data of a lost member is of
            // unknown origin (rule S12), so a request that names such a member must itself allow data loss.
            let is_recovering =
                state.members.keys().any(|name| state.is_survivor_before_election(name));
            let is_lost = is_recovering && !state.is_survivor_before_election(candidate);
            if is_lost && !allow_data_loss && !state.replays(Earlier::AcceptsLostCandidate) {
                return Err(Rejection::NotEligible {
                    member: candidate.clone(),
                    why: Ineligible::UnknownOrigin,
                });
            }
        }
        let event = EventDetail::FailoverRequested {
            candidate: request.candidate.clone(),
            allow_data_loss: request.allow_data_loss,
            holder_is_stopped: request.holder_is_stopped,
        };
        let candidate = request.candidate.clone().unwrap_or_default();
        // An operator who allows data loss also ends the wait for the survivors of a recovery.
        if allow_data_loss {
            state.end_recovery();
        }
        // The candidate's site becomes the next one (rule T7).
        if let Some(name) = &request.candidate {
            state.permit_site_of(name);
        }
        let is_noted = !state.replays(Earlier::ElectionForgetsRequest);
        match state.election.as_mut() {
            Some(election) => {
                // An election is open already. The request changes its conditions, and all ballots remain valid.
                election.preferred = request.candidate.or(election.preferred.take());
                election.allow_data_loss |= request.allow_data_loss;
                election.is_requested = is_noted;
            }
            None => {
                if let Some(record) = state.leader.as_mut() {
                    // The holder's renewals are rejected from now on. The request is kept for the election that follows.
                    record.evicted = true;
                }
                state.switchover = None;
                // A further request takes back nothing that was accepted, for example in a recovery.
                let mut request = request;
                if let Some(earlier) = &state.failover
                    && earlier.epoch == request.epoch
                    && !state.replays(Earlier::RequestReplacesRequest)
                {
                    request.allow_data_loss |= earlier.allow_data_loss;
                    request.holder_is_stopped |= earlier.holder_is_stopped;
                }
                state.failover = Some(request);
            }
        }
        entry.record(state, at, &candidate, event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }

    fn brief(&self) -> String {
        format!("failover epoch={}", self.epoch)
    }
}

/// Checks some conditions for the candidate of a switchover or failover. The proposer has checked the others, such as
/// fencing.
pub(super) fn eligible_by_state(
    state: &ClusterState,
    candidate: &MemberName,
) -> Result<(), Rejection> {
    match why_ineligible(state, candidate, &Evidence::None) {
        None => Ok(()),
        Some(Ineligible::NotAMember) => Err(Rejection::UnknownMember(candidate.clone())),
        Some(why) => Err(Rejection::NotEligible { member: candidate.clone(), why }),
    }
}
