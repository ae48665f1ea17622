//! Which members could become the leader without an operator, if the leader's machine failed now.
//!
//! Each member that would remain gets the ballot that its status suggests, and the rules of a real election count these.

use std::time::Duration;

use crate::cluster::rules::election::eligibility::{Evidence, why_ineligible};
use crate::cluster::rules::election::protection::Protection;
use crate::cluster::rules::election::{Count, count};
use crate::cluster::rules::peer::PeerData;
use crate::cluster::{Ballot, Election, Ineligible, OpenReason};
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
        let could = |name: &&MemberName| {
            self.remains(name) && !self.has_stalled_stream(name) && self.obstacle(name).is_none()
        };
        self.state
            .members
            .keys()
            .filter(|_| self.leader().is_some())
            .filter(could)
            .cloned()
            .collect()
    }

    /// For how long the leader can be silent before an early election opens; `None` if none can open.
    pub fn failover_after(&self) -> Option<Duration> {
        let configured = self.state.support_terms().and(self.state.settings.failover_after())?;
        let in_force = self.last_status_of_leader().and_then(|status| status.facts.support_ms);
        Some(configured.max(Duration::from_millis(in_force.unwrap_or(0))))
    }

    /// Why this standby could not take over; `None` if it could.
    pub fn obstacle(&self, standby: &MemberName) -> Option<Obstacle> {
        if let Some(why) = self.why_not_ready(standby) {
            return Some(Obstacle::Ineligible(why));
        }
        let voters = &self.raft.voters;
        let remaining = voters.iter().filter(|node| self.remains(&node.member.as_str().into()));
        if remaining.count() * 2 <= voters.len() {
            return Some(Obstacle::NoMajority);
        }
        let mut election = Election::after(self.state.held()?, OpenReason::LeaseRanOut, None);
        election.ballots = self
            .state
            .members
            .keys()
            .filter_map(|name| Some((name.clone(), self.ballot_of(name)?)))
            .collect();
        // The statuses are from different moments, and a candidate fetches what it lacks. All candidates therefore count as equal.
        let received = election.ballots.values().map(|ballot| ballot.position.lsn);
        let end = received
            .chain(self.state.acknowledged.map(|position| position.lsn))
            .max()
            .unwrap_or_default();
        let ready = election.ballots.values_mut().filter(|ballot| ballot.ineligible.is_none());
        ready.for_each(|ballot| ballot.position.lsn = end);
        election.preferred = Some(standby.clone());
        let Count { winner, verdicts, .. } = count(self.state, &election);
        let why = verdicts
            .into_iter()
            .find(|verdict| verdict.member == *standby)
            .and_then(|verdict| verdict.ineligible);
        (winner.as_ref() != Ok(standby))
            .then(|| why.map_or(Obstacle::MayLackCommits, Obstacle::Ineligible))
    }

    /// Whether commits would wait after this member has taken over, because strict mode would find no standby.
    pub fn lacks_standby_for(&self, successor: &MemberName) -> bool {
        let others = self.state.members.keys().filter(|name| self.remains(name));
        self.state.would_block_commits(successor, others)
    }

    /// Whether this member would still be reachable after the leader has failed.
    fn remains(&self, name: &MemberName) -> bool {
        self.leader() != Some(name) && self.recent_status(name).is_some()
    }

    fn ballot_of(&self, name: &MemberName) -> Option<Ballot> {
        let status = self.recent_status(name).filter(|_| self.remains(name))?;
        let has_data = !matches!(status.data, Some(PeerData::Empty | PeerData::Unusable));
        let mut ballot = has_data.then(|| Ballot {
            data_id: status.data_id,
            position: self.recent_peer(name).map_or(status.position, |peer| peer.position),
            ineligible: self.why_not_ready(name),
            ..Ballot::default()
        })?;
        ballot.state_fitness(self.state, name);
        Some(ballot)
    }

    fn why_not_ready(&self, name: &MemberName) -> Option<Ineligible> {
        // The lag is limited only with asynchronous replication. Otherwise, the ballots decide.
        let lease = self.state.held().filter(|_| self.state.protection() == Protection::None);
        let status = self.recent_peer(name);
        let written = lease.map(|record| record.wal_lsn);
        let oldest_wal = self.last_status_of_leader().and_then(|leader| leader.oldest_wal);
        let is_stranded = self.recent_status(name).is_some_and(|standby| {
            standby.streaming_epoch.is_none() && Some(standby.position.lsn) < oldest_wal
        });
        why_ineligible(
            self.state,
            name,
            &Evidence::Replacement { status: status.as_ref(), written },
        )
        // A leader does not give way to such a member, but it wins an election if no other can.
        .filter(|why| *why != Ineligible::OtherCollation)
        .or(is_stranded.then_some(Ineligible::NotStreaming))
    }
}
