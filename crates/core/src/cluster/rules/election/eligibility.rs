//! Whether a member may lead. Elections, switchovers, recoveries, the choice of synchronous standbys, the summary and
//! `howdah doctor` all ask this module, so that each condition has only one definition.

use std::cmp::Reverse;

use crate::cluster::earlier::Earlier;
use crate::cluster::rules::peer::{PeerData, PeerView};
use crate::cluster::sync::{Mode, Standby};
use crate::cluster::{Ballot, ClusterState, Ineligible, Unfit};
use crate::ids::{Epoch, Lsn, MemberName};
use crate::safety_rules::safety_rules;

/// The decisions of an operator that keep a member from leading, whatever the state of its server and its data. A client
/// finds them in a member's report, and a member in the replicated state.
#[derive(Clone, Copy, Debug)]
pub struct Restrictions {
    pub has_nofailover: bool,
    pub is_fenced: bool,
}

impl Restrictions {
    pub fn permit_leading(self) -> bool {
        !self.has_nofailover && !self.is_fenced
    }
}

/// One condition that a candidate must meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    IsMember,
    IsNotLeader,
    TagAllowsFailover,
    IsNotFenced,
    IsAtActiveSite,
    PassesOwnChecks,
    DidNotFailInLastLease,
    HasRelatedData,
    HasKnownTimeline,
    HasKnownOrigin,
    HasNotDiverged,
    IsReachable,
    HasData,
    IsReady,
    IsStandby,
    StreamsFromLeader,
    LeaderPassedBarrier,
    IsSynchronous,
    HasRecentWal,
    HasSameCollation,
    HasExtensions,
    IsFit,
}

/// What is known of a candidate, in addition to the replicated state.
#[derive(Clone, Copy, Debug)]
pub enum Evidence<'a> {
    /// Nothing. `apply` uses this to check the candidate of a requested switchover or failover.
    None,
    /// Its ballot. The former leader has written WAL up to `written`; `None` means that the lag is not limited.
    Ballot { ballot: &'a Ballot, written: Option<Lsn> },
    /// Its last status, if that is recent, for a switchover from the leader of `epoch`. Its lag is not limited, because the
    /// leader lets it catch up.
    Switchover { status: Option<&'a PeerView>, epoch: Epoch },
    /// Its last status, if that is recent, for a failover that an operator requests. The former leader has
    /// written WAL up to `written`; `None` means that the lag is not limited.
    Failover { status: Option<&'a PeerView>, written: Option<Lsn> },
    /// The same for a leader that considers releasing its lease: the candidate must be ready now.
    Replacement { status: Option<&'a PeerView>, written: Option<Lsn> },
}

impl<'a> Evidence<'a> {
    /// What a candidate must meet, in the order in which it is checked.
    pub fn requirements(&self) -> &'static [Requirement] {
        use Requirement as R;
        match self {
            Self::None => &[R::IsMember, R::IsNotLeader, R::TagAllowsFailover],
            Self::Ballot { .. } => &[
                R::PassesOwnChecks,
                R::IsMember,
                R::TagAllowsFailover,
                R::IsNotFenced,
                R::IsAtActiveSite,
                R::DidNotFailInLastLease,
                R::HasRelatedData,
                R::HasKnownTimeline,
                R::HasKnownOrigin,
                R::HasNotDiverged,
                R::HasRecentWal,
                R::HasSameCollation,
                R::HasExtensions,
                R::IsFit,
            ],
            Self::Switchover { .. } => &[
                R::IsMember,
                R::TagAllowsFailover,
                R::IsNotFenced,
                R::IsReachable,
                R::IsReady,
                R::StreamsFromLeader,
                R::LeaderPassedBarrier,
                R::IsSynchronous,
            ],
            Self::Failover { .. } => &[
                R::IsMember,
                R::TagAllowsFailover,
                R::IsNotFenced,
                R::IsAtActiveSite,
                R::IsReachable,
                R::HasData,
                R::HasRecentWal,
            ],
            Self::Replacement { .. } => &[
                R::IsMember,
                R::TagAllowsFailover,
                R::IsNotFenced,
                R::IsAtActiveSite,
                R::IsReachable,
                R::IsReady,
                R::IsStandby,
                R::HasRecentWal,
                R::HasSameCollation,
            ],
        }
    }

    fn status(&self) -> Option<&'a PeerView> {
        match *self {
            Self::None | Self::Ballot { .. } => None,
            Self::Switchover { status, .. }
            | Self::Failover { status, .. }
            | Self::Replacement { status, .. } => status,
        }
    }

    fn ballot(&self) -> Option<&'a Ballot> {
        match *self {
            Self::Ballot { ballot, .. } => Some(ballot),
            Self::None
            | Self::Switchover { .. }
            | Self::Failover { .. }
            | Self::Replacement { .. } => None,
        }
    }
}

/// Why `member` may not lead; `None` if it may.
pub fn why_ineligible(
    state: &ClusterState,
    member: &MemberName,
    evidence: &Evidence<'_>,
) -> Option<Ineligible> {
    let requirements = evidence.requirements().iter();
    requirements.copied().find_map(|requirement| requirement.unmet(state, member, evidence))
}

/// Whether a member with this status can be expected to stream soon, if it does not yet: it has valid data, nothing has failed,
/// and no operator keeps it down.
pub fn will_stream(state: &ClusterState, member: &MemberName, status: &PeerView) -> bool {
    let tags = state.members.get(member).map(|record| &record.tags);
    status.facts.candidacy.is_some()
        && tags.is_some_and(|tags| !tags.nostream() && !tags.is_delayed())
        && !state.fenced.contains(member)
        && (status.running || !state.paused())
}

/// Whether the member cannot be the candidate of a switchover now, but probably in a moment, as after its restart.
pub fn is_nearly_ready(state: &ClusterState, member: &MemberName, status: &PeerView) -> bool {
    let evidence = Evidence::Switchover { status: Some(status), epoch: state.epoch() };
    let will_pass = match why_ineligible(state, member, &evidence) {
        Some(Ineligible::NotReady | Ineligible::NotStreaming | Ineligible::BarrierPending) => true,
        Some(Ineligible::NotSynchronous) => {
            // In mode `quorum`, a standby can expect to become synchronous when it streams. In mode `on`, it might not be
            // selected.
            state.settings.synchronous_mode == Mode::Quorum
                && state.members.get(member).is_some_and(|record| !record.tags.nosync)
        }
        _ => false,
    };
    will_pass
        && status.in_recovery
        && state.is_at_leaders_site(member)
        && will_stream(state, member, status)
}

/// PostgreSQL replays this much WAL in a fraction of a second.
const BACKLOG_STEP_BYTES: u64 = 8 << 20;
/// The status of two members is not from the same moment, so smaller differences mean nothing on a busy cluster.
const LAG_STEP_BYTES: u64 = 64 << 20;

/// The WAL that a standby has received but not replayed, rounded so that standbys which keep up are equal. It is at least 1
/// if a query holds back the replay.
pub fn backlog_steps(bytes: u64, is_blocked: bool) -> u64 {
    (bytes / BACKLOG_STEP_BYTES).max(is_blocked.into())
}

/// The best target of a switchover from a leader whose WAL ends at `written`. `ready` returns the status of a member that can
/// take over. Fitness decides, then the highest priority, the permanent slots, the least WAL to replay, and the first name.
pub fn preferred_candidate(
    state: &ClusterState,
    written: Lsn,
    ready: impl Fn(&MemberName) -> Option<PeerView>,
) -> Option<&MemberName> {
    let ranks = state.members.iter().filter_map(|(name, member)| {
        let unfitness = state.unfitness(name);
        if unfitness.is_some_and(Unfit::prevents_switchover) {
            return None;
        }
        let PeerView { replayed, position, facts, .. } = ready(name)?;
        let lag = written.bytes_since(replayed.unwrap_or(position.lsn)) / LAG_STEP_BYTES;
        let priority = Reverse(member.tags.failover_priority);
        Some((unfitness, priority, facts.lacks_slot, lag, facts.is_replay_blocked, name))
    });
    ranks.min().map(|(.., name)| name)
}

impl ClusterState {
    pub fn restrictions(&self, member: &MemberName) -> Restrictions {
        let has_tag = self.members.get(member).is_some_and(|record| record.tags.nofailover);
        // The first election after a recovery must find the most complete data, even on a member with the tag.
        let is_overruled =
            self.is_survivor_before_election(member) && !self.replays(Earlier::TagBindsSurvivor);
        Restrictions {
            has_nofailover: has_tag && !is_overruled,
            is_fenced: self.fenced.contains(member),
        }
    }

    /// Whether its tags, its fence and its site let the member lead.
    pub fn may_lead(&self, member: &MemberName) -> bool {
        self.restrictions(member).permit_leading() && self.site_may_lead(member)
    }

    /// Whether `member` should lead rather than `other`.
    pub fn is_preferred_to(&self, member: &MemberName, other: &MemberName) -> bool {
        self.priority(member) > self.priority(other)
            && self.may_lead(member)
            && self.are_at_same_site(member, other)
    }

    pub fn priority(&self, name: &MemberName) -> Option<i32> {
        Some(self.members.get(name)?.tags.failover_priority)
    }

    /// Whether commits on `leader` may wait for this member (rule T3).
    pub fn may_confirm_for(&self, leader: &MemberName, standby: &MemberName) -> bool {
        self.members
            .get(standby)
            .is_some_and(|member| !member.tags.nosync && !member.tags.nostream())
            && (self.are_at_same_site(leader, standby) || !safety_rules().site_commits)
    }

    /// The tags of the last leader.
    pub fn leader_tags(&self) -> Option<&crate::cluster::Tags> {
        Some(&self.members.get(&self.leader.as_ref()?.holder)?.tags)
    }
}

impl Requirement {
    /// Why `member` does not meet this requirement; `None` if it does.
    pub fn unmet(
        self,
        state: &ClusterState,
        member: &MemberName,
        evidence: &Evidence<'_>,
    ) -> Option<Ineligible> {
        let status = evidence.status();
        match self {
            Self::IsMember => {
                (!state.members.contains_key(member)).then_some(Ineligible::NotAMember)
            }
            Self::IsNotLeader => {
                let leads = state.held().is_some_and(|record| record.holder == *member);
                leads.then_some(Ineligible::AlreadyLeader)
            }
            Self::TagAllowsFailover => {
                state.restrictions(member).has_nofailover.then_some(Ineligible::NoFailoverTag)
            }
            Self::IsNotFenced => state.restrictions(member).is_fenced.then_some(Ineligible::Fenced),
            Self::IsAtActiveSite => {
                if state.site_may_lead(member) {
                    return None;
                }
                Some(Ineligible::OtherSite(state.site_of(member)?.to_owned()))
            }
            Self::IsReachable => status.is_none().then_some(Ineligible::Unreachable),
            Self::HasData => {
                let has_data = match status?.data {
                    Some(data) => matches!(data, PeerData::Cluster(_)),
                    None => !status?.facts.is_being_repaired,
                };
                (!has_data).then_some(Ineligible::NotReady)
            }
            Self::IsReady => match status? {
                status if status.stopping => Some(Ineligible::Stopping),
                status => (!status.eligible).then_some(Ineligible::NotReady),
            },
            Self::IsStandby => {
                // The member must be a standby that has reached the timeline of the leader.
                let reserved = state.leader.as_ref().map(|record| record.reserved);
                let status = status?;
                let follows = status.in_recovery && Some(status.position.timeline) == reserved;
                (!follows).then_some(Ineligible::NotStreaming)
            }
            Self::StreamsFromLeader => {
                let Evidence::Switchover { status: Some(status), epoch } = evidence else {
                    return None;
                };
                let streams = status.in_recovery && status.streaming_epoch == *epoch;
                (!streams).then_some(Ineligible::NotStreaming)
            }
            Self::LeaderPassedBarrier => {
                state.barrier_pending().then_some(Ineligible::BarrierPending)
            }
            Self::IsSynchronous => not_synchronous(state, member, status?.data_id),
            Self::HasRecentWal => behind(state, evidence),
            Self::HasSameCollation => {
                let stated = evidence.ballot().map(|ballot| ballot.other_collation);
                let differs =
                    stated.unwrap_or_else(|| state.is_unfit_for(member, Unfit::OtherCollation));
                differs.then_some(Ineligible::OtherCollation)
            }
            Self::HasExtensions => {
                let stated = evidence.ballot().map(|ballot| ballot.lacks_extension);
                stated
                    .unwrap_or_else(|| state.is_unfit_for(member, Unfit::MissingExtension))
                    .then_some(Ineligible::LacksExtension)
            }
            Self::IsFit => evidence.ballot()?.unfit.map(Ineligible::Unfit),
            Self::PassesOwnChecks
            | Self::DidNotFailInLastLease
            | Self::HasRelatedData
            | Self::HasKnownTimeline
            | Self::HasKnownOrigin
            | Self::HasNotDiverged => self.unmet_by_ballot(state, evidence.ballot()?),
        }
    }

    fn unmet_by_ballot(self, state: &ClusterState, ballot: &Ballot) -> Option<Ineligible> {
        let end = ballot.position;
        let history = &ballot.history;
        match self {
            Self::PassesOwnChecks => ballot.ineligible.clone(),
            Self::DidNotFailInLastLease => {
                ballot.non_electable.then_some(Ineligible::FailedInLastLease)
            }
            Self::HasRelatedData => {
                let related = state.timelines.reach(end, history).is_some();
                (!related).then_some(Ineligible::UnrelatedData)
            }
            Self::HasKnownTimeline => {
                let known = state.timelines.is_known(end.timeline);
                (!known).then_some(Ineligible::UnknownTimeline(end.timeline))
            }
            Self::HasKnownOrigin => ballot.unknown_origin.then_some(Ineligible::UnknownOrigin),
            Self::HasNotDiverged => {
                let fork = state.timelines.diverges_at(end, history);
                fork.map(|fork| Ineligible::Diverged { fork })
            }
            _ => None,
        }
    }
}

/// With synchronous replication, leadership is transferred only to a synchronous standby that still has
/// the data id with which it was recorded, or to one that only its place keeps from being synchronous.
pub(crate) fn not_synchronous(
    state: &ClusterState,
    member: &MemberName,
    data_id: crate::ids::DataId,
) -> Option<Ineligible> {
    if state.is_passed_over_for_commits(member) {
        return None;
    }
    let sync = state.sync.record()?;
    let standby = Standby { member: member.clone(), data_id };
    (!sync.elections.voters.contains(&standby)).then_some(Ineligible::NotSynchronous)
}

/// How far the member is behind the former leader, if that is too far to lead.
fn behind(state: &ClusterState, evidence: &Evidence<'_>) -> Option<Ineligible> {
    let (written, received) = match evidence {
        Evidence::None | Evidence::Switchover { .. } => return None,
        Evidence::Ballot { ballot, written } => {
            let reached = state.timelines.reach(ballot.position, &ballot.history)?;
            ((*written)?, reached.lsn)
        }

        Evidence::Failover { status, written } | Evidence::Replacement { status, written } => {
            ((*written)?, (*status)?.position.lsn)
        }
    };
    let bytes = written.bytes_since(received);
    let allowed = state.settings.maximum_lag_on_failover_bytes;
    (!state.settings.permits_lag(bytes)).then_some(Ineligible::Behind { bytes, allowed })
}
