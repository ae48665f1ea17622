//! Clusters with several sites: their faults, and what must hold for them.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::Ineligible;
use howdah_core::cluster::command::Failover;
use howdah_core::cluster::rules::election;
use howdah_core::cluster::sites::{DEFAULT_SITE, SITE};
use howdah_core::{ClusterState, Command, MemberName, Rejection, Tags, WallTime};

use super::Sim;
use super::faults::Fault;
use super::group::WITNESS;
use super::people::recovery::is_first_of_recovery;

pub(super) const SECOND: &str = "dr";
pub(super) const THIRD: &str = "third";

#[derive(Clone, Debug, Default)]
pub(super) struct Sites {
    pub count: usize,
    /// The site of the witness, unless that is the first one.
    pub of_witness: Option<&'static str>,
    /// See [`Sim::with_drawn_layout`].
    pub are_drawn: bool,
    /// No member is added, so that small layouts last until the end.
    pub stay_small: bool,
    /// The time since statuses were last delivered, and the longest such time during an everyday command.
    pub silence: std::time::Duration,
    pub longest_silence: std::time::Duration,
    /// The sites that an operator has named, or whose leader could not admit clients, since the cluster was last at rest.
    named: BTreeSet<&'static str>,
}

impl Sites {
    pub fn exist(&self) -> bool {
        self.count > 1
    }

    pub fn of(&self, host: &MemberName) -> &'static str {
        match host.as_str() {
            WITNESS => self.of_witness.unwrap_or(DEFAULT_SITE),
            name if name.starts_with('t') && self.exist() => THIRD,
            name if name.starts_with('d') && self.exist() => SECOND,
            _ => DEFAULT_SITE,
        }
    }

    pub fn tags_of(&self, host: &MemberName) -> Tags {
        let site = Some(self.of(host)).filter(|site| *site != DEFAULT_SITE);
        Tags {
            other: site.map(|site| (SITE.to_owned(), site.to_owned())).into_iter().collect(),
            ..Tags::default()
        }
    }
}

impl Sim {
    /// Adds d1 and d2 at a second site and, if `count` is 3, a witness at a third one.
    #[must_use]
    pub fn with_sites(mut self, count: usize) -> Self {
        self.sites.count = count;
        self.group = None;
        ["d1", "d2"].into_iter().for_each(|name| self.add_member(name.into()));
        self.simulate_group();
        if count == 3 {
            self.sites.of_witness = Some(THIRD);
            self.add(&WITNESS.into());
        }
        self
    }

    /// Every 20 seconds on average, a site is cut off or loses power.
    pub(super) fn disturb_sites(&mut self) {
        if self.sites.exist() && self.chance.once_in(400) {
            let (member, lasts) = (self.any_member(), self.steps(10, 300));
            let fault = if self.chance.once_in(2) { Fault::Isolation } else { Fault::MachineCrash };
            self.inject_at(self.sites.of(&member), fault, lasts);
            self.note_situation(&member, "its whole site fails");
        }
    }

    fn inject_at(&mut self, site: &str, fault: Fault, lasts: Duration) {
        for name in self.names.clone().iter() {
            if self.sites.of(name) == site {
                self.inject(name, fault, lasts);
            }
        }
    }

    /// A leader was lost for good, and an election says that only another site has its WAL. An operator follows the hint, and
    /// accepts no loss.
    pub(super) fn name_complete_site(&mut self) {
        let open = self.state.election.as_ref().filter(|_| self.outsiders.has_lost_leader);
        let Some(Err(Rejection::PositionNotReached {
            member,
            why: Some(Ineligible::OtherSite(_)),
            ..
        })) = open.map(|open| election::count(&self.state, open).winner)
        else {
            return;
        };
        // The members of the active site get some seconds to vote.
        if self.chance.once_in(100) {
            self.note_situation(&member, "an operator names its site, which alone has the WAL");
            let (epoch, candidate, at) = (self.state.epoch(), Some(member), WallTime(0));
            let request =
                Failover { epoch, candidate, allow_data_loss: false, holder_is_stopped: false, at };
            self.commit(request.into());
        }
    }

    /// Whether these voters obey rule T1; `None` without sites.
    pub(super) fn expected_voters(&self, voters: &[&MemberName]) -> Option<bool> {
        let at = |site: &str| voters.iter().filter(|name| self.sites.of(name) == site).count();
        let state = &self.state;
        let sites: BTreeSet<_> = state.all_members().map(|(name, _)| self.sites.of(name)).collect();
        let leader = state.leader.as_ref().map(|record| &record.holder).or(state.standby_leader());
        let is_pair_with_witness = state.members.len() == 2
            && state.any_member(&WITNESS.into()).is_some()
            && state
                .members
                .keys()
                .all(|name| self.sites.of(name) != self.sites.of(&WITNESS.into()));
        match sites.len() {
            2 if !is_pair_with_witness => {
                Some(leader.is_none_or(|leader| at(self.sites.of(leader)) == voters.len()))
            }
            3 => Some(sites.iter().all(|site| at(site) * 2 < voters.len())),
            _ => None,
        }
    }

    /// A site leads only if it has led before, or an operator has named it. Called after each command.
    pub(super) fn check_site_of_leader(&mut self, before: &ClusterState, command: &Command) {
        let named = match command {
            _ if !self.sites.exist() => return,
            Command::RequestSwitchover(request) => Some(&request.to),
            Command::Failover(request) => request.candidate.as_ref(),
            _ => None,
        };
        self.sites.named.extend(named.map(|name| self.sites.of(name)));
        let state = self.state.clone();
        if let (Some(old), Some(new)) = (before.standby_leader(), state.standby_leader())
            && self.sites.of(old) != self.sites.of(new)
        {
            self.fail(format!("{new} follows the source at a site that no operator has named"));
        }
        let (Some(old), Some(new)) = (&before.leader, state.held()) else { return };
        let (from, to) = (self.sites.of(&old.holder), self.sites.of(&new.holder));
        if from != to {
            if !self.sites.named.contains(to)
                && !is_first_of_recovery(old)
                && before.active_site() != Some(to)
            {
                self.fail(format!(
                    "{} leads at site {to}, which no operator has named",
                    new.holder
                ));
            }
            self.sites.named.extend([from, to]);
            self.note_situation(&new.holder, "it leads at another site");
        }
        if state.switchover.is_none() && state.failover.is_none() && !state.moves_to_other_site() {
            self.sites.named.clear();
        }
    }

    /// Rule T3.
    pub(super) fn check_commits_stay_at_site(&mut self) {
        let Some(record) = self.state.held().filter(|_| self.sites.exist()) else { return };
        let server = self.machines.get(&record.holder).and_then(|it| it.server.as_ref());
        let server = server.filter(|it| {
            it.primary_epoch == Some(record.epoch) && it.admits_clients() && !it.altered
        });
        let mut standbys = server.into_iter().flat_map(|it| &it.commits.standbys);
        if let Some(far) =
            standbys.find(|it| self.sites.of(&it.member) != self.sites.of(&record.holder))
        {
            self.fail(format!("commits wait for {}, which is at another site", far.member));
        }
    }
}
