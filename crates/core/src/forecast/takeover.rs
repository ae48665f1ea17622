//! Which members could become the leader without an operator, if the leader's machine failed now.

use std::time::Duration;

use crate::cluster::Ineligible;
use crate::cluster::eligibility::{Evidence, why_ineligible};
use crate::cluster::protection::Protection;
use crate::cluster::sync::Standby;
use crate::ids::MemberName;
use crate::status::ClusterView;

/// Why a member could not take over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    Ineligible(Ineligible),
    /// Without the leader, too few voters of the Raft group are reachable.
    NoMajority,
    /// The election would lack the ballots which prove that its winner has every acknowledged commit.
    MayLackCommits,
}

impl ClusterView<'_> {
    /// The members that could take over. There are none if there is no leader.
    pub fn failover_candidates(&self) -> Vec<MemberName> {
        if self.leader().is_none() || self.obstacle_for_all().is_some() {
            return Vec::new();
        }
        let is_eligible = |name: &&MemberName| {
            self.remains(name)
                && !self.has_stalled_stream(name)
                && self.why_no_replacement(name).is_none()
        };
        self.state.members.keys().filter(is_eligible).cloned().collect()
    }

    /// For how long the leader can be silent before an early election opens; `None` if none can open.
    pub fn failover_after(&self) -> Option<Duration> {
        let configured = self.state.support_terms().and(self.state.settings.failover_after())?;
        let in_force = self.last_status_of_leader().and_then(|status| status.facts.support_ms);
        Some(configured.max(Duration::from_millis(in_force.unwrap_or(0))))
    }

    /// Why this standby could not take over; `None` if it could.
    pub fn obstacle(&self, standby: &MemberName) -> Option<Obstacle> {
        self.why_no_replacement(standby)
            .map(Obstacle::Ineligible)
            .or_else(|| self.obstacle_for_all())
    }

    /// Whether this member would still be reachable after the leader has failed.
    fn remains(&self, name: &MemberName) -> bool {
        self.leader() != Some(name) && self.recent_status(name).is_some()
    }

    /// A member that lacks an extension replaces the leader only if no other can.
    fn why_no_replacement(&self, name: &MemberName) -> Option<Ineligible> {
        let is_better = |other: &MemberName| {
            self.remains(other)
                && !self.state.lacks_extension(other)
                && self.why_not_ready(other).is_none()
        };
        self.why_not_ready(name).or_else(|| {
            let is_passed_over =
                self.state.lacks_extension(name) && self.state.members.keys().any(is_better);
            is_passed_over.then_some(Ineligible::LacksExtension)
        })
    }

    fn why_not_ready(&self, name: &MemberName) -> Option<Ineligible> {
        // The lag is limited only with asynchronous replication. Otherwise, the ballots decide.
        let lease = self.state.held().filter(|_| self.state.protection() == Protection::None);
        let (status, written) = (self.recent_peer(name), lease.map(|record| record.wal_lsn));
        let oldest_wal = self.last_status_of_leader().and_then(|leader| leader.oldest_wal);
        let is_stranded = self.recent_status(name).is_some_and(|standby| {
            standby.streaming_epoch.is_none() && Some(standby.position.lsn) < oldest_wal
        });
        why_ineligible(
            self.state,
            name,
            &Evidence::Replacement { status: status.as_ref(), written },
        )
        .or(is_stranded.then_some(Ineligible::NotStreaming))
    }

    /// Why no election could be closed, whichever member is the candidate.
    fn obstacle_for_all(&self) -> Option<Obstacle> {
        let voters = &self.raft.voters;
        let remaining = voters.iter().filter(|node| self.remains(&node.member.as_str().into()));
        if remaining.count() * 2 <= voters.len() {
            return Some(Obstacle::NoMajority);
        }
        let can_cast_ballot = |Standby { member, data_id }: &&Standby| {
            self.remains(member)
                && !self.state.fenced.contains(member)
                && self.recent_status(member).is_some_and(|status| status.data_id == *data_id)
        };
        let has_ballots = match self.state.protection() {
            Protection::None => true,
            Protection::LeaderOnly => false,
            Protection::Quorum(sync) => {
                sync.elections.voters.iter().filter(can_cast_ballot).count() >= sync.elections.votes
            }
        };
        (!has_ballots).then_some(Obstacle::MayLackCommits)
    }
}
