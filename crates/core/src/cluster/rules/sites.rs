//! Which site may lead and vote, and how the active site changes (docs/protocol.md, "Sites").

use std::collections::BTreeSet;

use crate::cluster::earlier::Earlier;
use crate::cluster::sites::{DEFAULT_SITE, Sites};
use crate::cluster::{ClusterState, EventDetail, Tags};
use crate::ids::MemberName;
use crate::safety_rules::safety_rules;

impl ClusterState {
    /// Whether its site lets the member lead (rule T2). The first election after a recovery must find the most complete data.
    pub fn site_may_lead(&self, member: &MemberName) -> bool {
        let Some(Sites { active: Some(active), next }) = &self.sites else { return true };
        let site = self.site_of(member);
        site == Some(active)
            || site.is_some() && site == next.as_deref()
            || self.switchover.as_ref().is_some_and(|pending| pending.to == *member)
            || self.is_survivor_before_election(member)
            || !safety_rules().active_site_leads
    }

    /// The only site whose members vote; `None` unless there are exactly two (rule T1). Two servers that are alone at their site
    /// need the vote of a witness, so it is also `None` if the other site has only witnesses.
    pub fn voting_site(&self) -> Option<&str> {
        let active = self.active_site()?;
        let sites = self.members_by_site();
        let needs_witness = self.members.len() == 2
            && sites.get(active).is_some_and(|there| there.iter().copied().eq(self.members.keys()));
        (sites.len() == 2 && !needs_witness && safety_rules().active_site_votes).then_some(active)
    }

    /// Whether its site lets the member become the standby leader without an operator. The first one is at the largest site.
    pub fn site_may_follow_source(&self, member: &MemberName) -> bool {
        let staying =
            |site: &str| self.servers_at(site).filter(|name| !self.is_leaving(name)).count();
        // The standby leader stays at the active site while that site has a server that is not leaving. `None` permits any
        // site.
        let site = match self.active_site() {
            Some(active) => Some(active).filter(|site| staying(site) > 0),
            None if self.standby_leader().is_some() => None,
            None => self
                .members_by_site()
                .into_keys()
                .max_by_key(|site| (staying(site), *site == DEFAULT_SITE)),
        };
        site.is_none() || site == self.site_of(member)
    }

    /// Whether the voters have not followed the last change of the active site yet.
    pub fn awaits_voters(&self) -> bool {
        let is_elsewhere =
            |site| self.membership.voters.iter().any(|name| self.site_of(name) != Some(site));
        self.voting_site().is_some_and(is_elsewhere)
    }

    /// Whether the member must keep its site, although its tags name this one. The leader would otherwise move the cluster
    /// without a switchover, and the active site could be left without a server. A change that ends the sites is permitted.
    pub fn must_keep_site(&self, member: &MemberName, tags: &Tags) -> bool {
        let Some(known) = self.members.get(member) else { return false };
        let site = known.tags.site();
        if !self.tag_names_sites() || site == tags.site() {
            return false;
        }
        let leads = self.leader.as_ref().is_some_and(|record| record.holder == *member)
            || self.standby_leader() == Some(member)
                && !self.replays(Earlier::StandbyLeaderMayMove);
        let is_last = self.active_site() == Some(site) && self.servers_at(site).eq([member]);
        let mut others = self.all_members().filter(|(name, _)| *name != member);
        (leads || is_last) && others.any(|(_, other)| other.tags.site() != tags.site())
    }

    /// Whether the tag `site` names the site of a member. Before version 0.4.0, it was one of the user's own tags.
    fn tag_names_sites(&self) -> bool {
        !self.has_own_site_tag && !self.replays(Earlier::SiteTagNamesNoSite)
    }

    /// Called before a member's record is stored. The sites begin with a new member or a changed tag.
    pub(crate) fn note_site(&mut self, member: &MemberName, tags: &Tags) {
        let is_new = self.any_member(member).is_none_or(|known| known.tags.site() != tags.site());
        if is_new && self.tag_names_sites() && self.sites.is_none() {
            let active = self.leader_tags().map(|tags| tags.site().to_owned());
            self.sites = Some(Sites { active, next: None });
        }
    }

    /// Lets the site of this member lead, too, until the next leader can admit clients (rule T7).
    pub(crate) fn permit_site_of(&mut self, member: &MemberName) {
        let site = self.site_of(member).map(str::to_owned);
        if let Some(sites) = self.sites.as_mut().filter(|sites| sites.active != site) {
            sites.next = site;
        }
    }

    /// Called after each command. The leader's site becomes the active one when it can admit clients (rule T4).
    pub(crate) fn settle_sites(&mut self, index: u64) {
        if self.sites.is_none() {
            return;
        }
        if self.members_by_site().len() < 2 {
            self.sites = None;
            return;
        }
        // A standby cluster has no lease, so its standby leader decides.
        if let Some(leader) = self.standby_leader()
            && !self.replays(Earlier::StandbyLeaderSetsNoSite)
        {
            let active = self.site_of(leader).or(self.active_site()).map(str::to_owned);
            self.sites = Some(Sites { active, next: None });
        }
        // Only a leader whose lease is held, and whose epoch is not being ended, can change the active site.
        let Some(record) = self.held().filter(|record| !record.evicted) else { return };
        let holder = record.holder.clone();
        let site = self.site_of(&record.holder).map(str::to_owned);
        let is_open = self.timelines.recorded_by(record.epoch).is_some() && !self.barrier_pending();
        // The leader cannot admit clients yet. If it is at another site, that site is only the next one, so the active site
        // can still take the lease back.
        if !is_open && safety_rules().site_moves_last {
            return self.permit_site_of(&holder);
        }
        let previous = self.active_site().map(str::to_owned);
        self.sites = Some(Sites { active: site.clone(), next: None });
        if let Some(site) = site
            && previous.is_some_and(|previous| previous != site)
        {
            let at = self.events.back().map(|event| event.at).unwrap_or_default();
            self.record_event(index, at, &holder, EventDetail::SiteActive(site));
        }
    }

    /// After a recovery, the active site is one with a survivor that has data (rule T6).
    pub(crate) fn continue_at_site_of(&mut self, survivors: &BTreeSet<MemberName>) {
        let sites: Vec<&str> = survivors.iter().filter_map(|name| self.site_of(name)).collect();
        let kept = self.active_site().filter(|site| sites.contains(site));
        if safety_rules().recovery_moves_site
            && let Some(site) = kept.or(sites.first().copied())
        {
            self.sites = Some(Sites { active: Some(site.to_owned()), next: None });
        }
    }

    /// Whether only its place keeps the member from being a synchronous standby: it is at another site than the leader, or in
    /// the same zone. It can still be the target of a switchover, which proves that it has all WAL.
    pub fn is_passed_over_for_commits(&self, member: &MemberName) -> bool {
        self.members.get(member).is_some_and(|member| !member.tags.nosync)
            && (!self.is_at_leaders_site(member) || self.is_in_leaders_zone(member))
    }

    pub fn is_in_leaders_zone(&self, member: &MemberName) -> bool {
        let zone = self
            .members
            .get(member)
            .and_then(|member| member.tags.zone())
            .filter(|zone| !zone.is_empty());
        zone.is_some()
            && zone == self.leader_tags().and_then(Tags::zone)
            && !self.replays(Earlier::IgnoresZones)
    }
}
