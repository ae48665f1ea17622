//! What the cluster can do after a change of its members, once all of them are healthy.

use crate::cluster::plans::recovery::{NewGroup, RecoveryPlan};
use crate::cluster::plans::voters;
use crate::cluster::rules::election;
use crate::cluster::{Ballot, ClusterState, Election, OpenReason};
use crate::ids::{MemberName, Position};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Prospect {
    /// `None` if it is not known who will lead.
    pub leader: Option<MemberName>,
    pub takeover: Takeover,
    pub voters: Vec<MemberName>,
    /// `None` if the cluster has only one site.
    pub sites: Option<SiteProspect>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteProspect {
    pub active: String,
    /// The active site has a majority of the voters, so it needs no other site.
    pub is_independent: bool,
    /// The other sites that have a server.
    pub passive: Vec<String>,
    pub follows_source: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// No other server may lead.
    NoStandby,
    /// The leader is the only voter. A further member gets a vote only at this site, if one is named.
    NoMajority {
        site: Option<String>,
    },
    By {
        standbys: Vec<MemberName>,
        is_synchronous: bool,
    },
}

impl ClusterState {
    pub fn prospect(&self) -> Prospect {
        let leader = self.first_upstream().cloned().filter(|name| self.members.contains_key(name));
        let standbys: Vec<_> = self
            .members
            .keys()
            .filter(|name| self.may_lead(name) && Some(*name) != leader.as_ref())
            .cloned()
            .collect();
        let mut voters =
            voters::forecast(self, |name| (self.membership.voters.contains(name), true));
        // Without a leader, one of these members will lead first, so a takeover needs a second one.
        let needed = if leader.is_some() { 1 } else { 2 };
        let takeover = if standbys.len() < needed {
            Takeover::NoStandby
        } else if voters.len() < 3 {
            // With one or two voters, the loss of one ends the majority.
            Takeover::NoMajority { site: self.voting_site().map(str::to_owned) }
        } else {
            Takeover::By { standbys, is_synchronous: self.may_be_synchronous() }
        };
        voters.sort();
        Prospect { leader, takeover, sites: self.site_prospect(&voters), voters }
    }

    fn site_prospect(&self, voters: &[MemberName]) -> Option<SiteProspect> {
        let sites = self.members_by_site();
        let active = self.active_site().filter(|_| sites.len() > 1)?;
        let passive = sites
            .into_keys()
            .filter(|site| *site != active && self.servers_at(site).next().is_some());
        Some(SiteProspect {
            active: active.to_owned(),
            is_independent: voters.iter().filter(|name| self.site_of(name) == Some(active)).count()
                * 2
                > voters.len(),
            passive: passive.map(str::to_owned).collect(),
            follows_source: self.is_standby_cluster(),
        })
    }

    /// Whether strict mode would let all commits on this leader wait, if only these members are running.
    pub fn would_block_commits<'a>(
        &self,
        leader: &MemberName,
        mut running: impl Iterator<Item = &'a MemberName>,
    ) -> bool {
        let confirms = |name: &MemberName| {
            name != leader && !self.fenced.contains(name) && self.may_confirm_for(leader, name)
        };
        self.is_strict_for(leader) && !running.any(confirms)
    }

    /// The state after this recovery, and the winner of its election if the survivors' WAL ends at these positions.
    pub fn after_recovery(
        &self,
        plan: &RecoveryPlan,
        ends: &[(MemberName, Position)],
    ) -> (Self, Option<MemberName>) {
        let state = self.recovered(plan, &NewGroup::default());
        let winner = state.leader.as_ref().and_then(|record| {
            let mut open = Election::after(record, OpenReason::Operator, state.failover.as_ref());
            for (name, position) in ends.iter().cloned() {
                let priority = state.members.get(&name)?.tags.failover_priority;
                open.ballots.insert(name, Ballot { position, priority, ..Ballot::default() });
            }
            election::count(&state, &open).winner.ok()
        });
        // A status lacks the history that a ballot for a later timeline needs. The member with the latest position wins then.
        let latest = || ends.iter().max_by_key(|(_, end)| end).map(|(name, _)| name.clone());
        (state, winner.or_else(latest))
    }
}
