//! How far a site is behind, and the preconditions of a move to it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use super::preconditions::check;
use super::{Check, CheckDetail, PossibleLoss, Precondition};
use crate::cluster::operation::{OperationError, SiteRefusal};
use crate::cluster::rules::election::eligibility::Requirement;
use crate::cluster::rules::election::protection::Protection;
use crate::ids::MemberName;
use crate::status::{ClusterView, Problem};

/// With fewer members, a site has no automatic failover when it is the active one.
const MEMBERS_FOR_FAILOVER: usize = 3;

fn about_site(site: &str, refusal: Option<SiteRefusal>) -> Check {
    let found = CheckDetail::State(refusal.as_ref().map_or(site.to_owned(), ToString::to_string));
    check(Precondition::SiteIsReady, found, refusal.map(OperationError::Site))
}

impl<'a> ClusterView<'a> {
    /// The sites with servers, except the active one.
    pub fn passive_sites(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let state = self.state;
        let is_passive = move |site: &&str| {
            state.active_site().is_some_and(|active| active != *site)
                && state.servers_at(site).next().is_some()
                && !state.is_standby_cluster()
        };
        state.members_by_site().into_keys().filter(is_passive)
    }

    /// The age of the oldest commit that no member of this site has; `None` if this is unknown. Across a broken link, it is the
    /// time since the last status from the other side.
    pub fn site_lag(&self, site: &str) -> Option<Duration> {
        let silence = |name: &MemberName| {
            Some(self.status_of(name).filter(|_| self.recent_status(name).is_none())?.1)
        };
        let lag = |name: &MemberName| match self.delay_of(name) {
            _ if self.leader() == Some(name) => Some(Duration::ZERO),
            Some(delay) => Some(Duration::from_secs(delay.receive_s)),
            None => silence(name).or_else(|| silence(self.leader()?)),
        };
        self.state.servers_at(site).filter_map(lag).min()
    }

    pub(crate) fn site_problems(&self) -> Vec<Problem> {
        let sites =
            self.state.members_by_site().into_iter().filter(|_| self.state.voting_site().is_some());
        let small = sites.filter(|(site, members)| {
            members.len() < MEMBERS_FOR_FAILOVER
                && self.state.active_site() != Some(site)
                && self.state.servers_at(site).next().is_some()
        });
        let mut seen = BTreeMap::new();
        let similar = self.state.members_by_site().into_keys().find_map(|site| {
            Some(Problem::SimilarSites(
                [seen.insert(site.to_lowercase(), site)?, site].map(str::to_owned),
            ))
        });
        small
            .map(|(site, members)| Problem::SmallSite {
                site: site.to_owned(),
                members: members.len(),
            })
            .chain(similar)
            .collect()
    }

    fn unknown_site(&self, site: &str, candidate: Option<&MemberName>) -> Option<SiteRefusal> {
        let state = self.state;
        if state.servers_at(site).next().is_none() {
            let known = state
                .members_by_site()
                .into_keys()
                .filter(|site| state.servers_at(site).next().is_some());
            return Some(SiteRefusal::Unknown(known.map(str::to_owned).collect()));
        }
        candidate
            .filter(|name| state.site_of(name) != Some(site))
            .cloned()
            .map(SiteRefusal::CandidateIsElsewhere)
    }

    /// Like [`Self::switchover_checks`], for a move to this site (rule T4).
    pub fn site_switchover_checks(
        &self,
        site: &str,
        named_leader: Option<&MemberName>,
        named_candidate: Option<&MemberName>,
    ) -> (Vec<Check>, Option<MemberName>) {
        let state = self.state;
        if let Some(refusal) = self.unknown_site(site, named_candidate) {
            return (vec![about_site(site, Some(refusal))], None);
        }
        if state.is_standby_cluster() {
            return self.standby_leader_checks_at(Some(site), named_leader, named_candidate);
        }
        // If no member is ready, the checks of the first one say why.
        let best = self
            .best_target(|name| state.site_of(name) == Some(site))
            .or(state.servers_at(site).next());
        let (mut checks, candidate) =
            self.switchover_checks(named_leader, named_candidate.or(best));
        checks.retain(|check| {
            check.precondition != Precondition::Candidate(Requirement::IsAtActiveSite)
        });
        let acknowledges = |name: &&MemberName| {
            let streams =
                self.recent_status(name).is_some_and(|status| status.streaming_epoch.is_some());
            Some(*name) != candidate.as_ref() && streams && !state.members[*name].tags.nosync
        };
        let needed = state.settings.sync_policy().count;
        let refusal = if state.awaits_voters() {
            Some(SiteRefusal::VotersAreMoving)
        } else {
            let has_too_few = state.servers_at(site).filter(acknowledges).count() < needed;
            let is_strict = match &candidate {
                Some(candidate) => state.is_strict_for(candidate),
                None => state.settings.is_always_strict(),
            };
            (is_strict && has_too_few).then_some(SiteRefusal::TooFewStandbys(needed))
        };
        checks.push(about_site(site, refusal));
        (checks, candidate)
    }

    /// Like [`Self::failover_checks`], for a move to this site (rule T7). Also returns the candidate.
    pub fn site_failover_checks(
        &self,
        site: &str,
        named_candidate: Option<&MemberName>,
        allow_data_loss: bool,
    ) -> (Vec<Check>, Option<MemberName>) {
        let state = self.state;
        if let Some(refusal) = self.unknown_site(site, named_candidate) {
            return (vec![about_site(site, Some(refusal))], None);
        }
        if state.is_standby_cluster() {
            return self.standby_leader_checks_at(Some(site), None, named_candidate);
        }
        let rank = |name: &&'a MemberName| {
            let position = self.recent_peer(name).map(|peer| peer.position);
            (
                state.restrictions(name).permit_leading() && position.is_some(),
                position,
                Reverse(*name),
            )
        };
        let best =
            state.members.keys().filter(|name| state.site_of(name) == Some(site)).max_by_key(rank);
        let candidate = named_candidate.or(best).cloned();
        let mut checks = self.failover_checks(candidate.as_ref(), allow_data_loss);
        let replaced =
            [Precondition::Candidate(Requirement::IsAtActiveSite), Precondition::PossibleLoss];
        checks.retain(|check| !replaced.contains(&check.precondition));
        // Only the ballots of the active site can prove that nothing is lost.
        let can_prove = state.protection() != Protection::None
            && state
                .members
                .keys()
                .any(|name| state.is_at_leaders_site(name) && self.recent_status(name).is_some());
        checks.push(about_site(
            site,
            (!allow_data_loss && !can_prove).then_some(SiteRefusal::MayLoseCommits),
        ));
        let loss = self.known_loss(candidate.as_slice()).unwrap_or(PossibleLoss::AllMissingWal);
        checks.extend(
            allow_data_loss
                .then(|| check(Precondition::PossibleLoss, CheckDetail::Loss(loss), None)),
        );
        (checks, candidate)
    }
}
