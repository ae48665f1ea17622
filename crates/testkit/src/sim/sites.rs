//! Clusters with several sites: their faults, what must hold for them, and trials of a switchover between them.

use std::collections::BTreeSet;
use std::time::Duration;

use howdah_core::cluster::command::{Failover, RequestSwitchover};
use howdah_core::cluster::election;
use howdah_core::cluster::eligibility::Ineligible;
use howdah_core::cluster::recovery::{Plan, Survivor};
use howdah_core::cluster::sites::{DEFAULT_SITE, SITE};
use howdah_core::{
    ClusterId, ClusterState, Command, MemberName, Rejection, Settings, Tags, WallTime,
};

use super::chance::{Deviation, Source};
use super::faults::Fault;
use super::group::WITNESS;
use super::recovery::is_first_of_recovery;
use super::{RECOVERY_LIMIT, STEP, Sim};

/// Without a disturbance, a switchover and the move of the voters are over within this number of steps of time.
pub const STEPS: u32 = 60;
const SECOND: &str = "dr";

#[derive(Clone, Debug, Default)]
pub(super) struct Sites {
    count: usize,
    /// The sites that an operator has named, or whose leader could not admit clients, since the cluster was last at rest.
    named: BTreeSet<&'static str>,
}

impl Sites {
    pub fn exist(&self) -> bool {
        self.count > 1
    }

    fn of(&self, host: &MemberName) -> &'static str {
        match host.as_str() {
            WITNESS if self.count == 3 => "third",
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
        let at = |site| voters.iter().filter(|name| self.sites.of(name) == site).count();
        match self.sites.count {
            2 => Some(
                self.state
                    .leader
                    .as_ref()
                    .is_none_or(|it| at(self.sites.of(&it.holder)) == voters.len()),
            ),
            3 => Some(at(DEFAULT_SITE).max(at(SECOND)) * 2 < voters.len()),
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

    /// The site of the primary that admits clients.
    fn writable_site(&self) -> Option<&'static str> {
        let mut open = self.machines.iter().filter(|(_, it)| {
            it.is_primary() && it.server.as_ref().is_some_and(|it| it.admits_clients())
        });
        open.next().map(|(name, _)| self.sites.of(name))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    /// The old leader's machine crashes, and does not return.
    SourceIsLost,
    TargetIsLost,
    /// The other members at the target's site crash, and do not return.
    NeighborsAreLost,
    /// The second site is cut off for some seconds.
    LinkBreaks,
}

/// A healthy cluster with n1, n2 and n3 at the first site, where n1 leads, and d1, d2 and d3 at the second.
#[derive(Clone)]
pub struct SiteTrial(Sim);

impl SiteTrial {
    /// # Errors
    /// The trace, if the cluster does not become healthy.
    pub fn new(settings: Settings) -> Result<Self, String> {
        let members = ["n1", "n2", "n3"].map(MemberName::from);
        let mut sim = Sim::scripted(settings, &members, 0).with_support().with_sites(2);
        sim.add(&"d3".into());
        sim.chance.source = Source::Exploration(Deviation::default());
        sim.run_until_healthy()?;
        sim.run_for(Duration::from_secs(45))?;
        Ok(Self(sim))
    }

    /// Switches over to d1, and disturbs the cluster after this number of steps. Returns the site that accepts writes a minute
    /// later, without the help of an operator.
    ///
    /// # Errors
    /// The trace, if a check fails, or if no site accepts writes.
    pub fn switch_over(&self, planned: Option<(u32, Disturbance)>) -> Result<&'static str, String> {
        let mut sim = self.0.clone();
        let (epoch, from, to) = (sim.state.epoch(), MemberName::from("n1"), MemberName::from("d1"));
        sim.commit(
            RequestSwitchover { epoch, from: from.clone(), to: to.clone(), at: WallTime(0) }.into(),
        );
        if let Some((steps, disturbance)) = planned {
            sim.run_for(STEP * steps)?;
            match disturbance {
                Disturbance::SourceIsLost => {
                    sim.inject(&from, Fault::MachineCrash, RECOVERY_LIMIT * 10)
                }
                Disturbance::TargetIsLost => {
                    sim.inject(&to, Fault::MachineCrash, RECOVERY_LIMIT * 10)
                }
                Disturbance::NeighborsAreLost => {
                    for name in ["d2", "d3"] {
                        sim.inject(&name.into(), Fault::MachineCrash, RECOVERY_LIMIT * 10);
                    }
                }
                Disturbance::LinkBreaks => {
                    sim.inject_at(SECOND, Fault::Isolation, Duration::from_secs(20))
                }
            }
        }
        sim.run_for(Duration::from_secs(60))?;
        sim.writable_site().ok_or_else(|| sim.error_report("no site accepts writes"))
    }

    /// The members that may lead after d1 and d2 have recovered the cluster.
    pub fn may_lead_after_recovery(&self) -> Vec<MemberName> {
        let sim = &self.0;
        let survivor = |name: &str| {
            let data_id = Some(sim.machines[&name.into()].disk.identity.data_id);
            Survivor { name: name.into(), data_id, has_log: true }
        };
        let plan = Plan { survivors: ["d1", "d2"].map(survivor).into(), ..Plan::default() };
        let plan = Plan { lost: plan.silent(&sim.state), ..plan };
        let state = sim.state.recovered(&plan, &sim.new_group(&"d1".into(), ClusterId(2)));
        state.members.keys().filter(|name| state.site_may_lead(name)).cloned().collect()
    }

    /// All machines crash, and all but d1 return. Returns the site that accepts writes a minute later.
    ///
    /// # Errors
    /// The trace, if a check fails.
    pub fn restart_without_d1(&self) -> Result<Option<&'static str>, String> {
        let mut sim = self.0.clone();
        sim.inject(&"d1".into(), Fault::MachineCrash, RECOVERY_LIMIT);
        for site in [DEFAULT_SITE, SECOND] {
            sim.inject_at(site, Fault::MachineCrash, Duration::from_secs(5));
        }
        sim.run_for(Duration::from_secs(60))?;
        Ok(sim.writable_site())
    }

    /// The second site is cut off. Then the leader's machine crashes, or all machines of the first site restart. Returns the site
    /// that accepts writes a minute later.
    ///
    /// # Errors
    /// The trace, if a check fails.
    pub fn fail_without_link(&self, whole_site: bool) -> Result<Option<&'static str>, String> {
        let mut sim = self.0.clone();
        sim.inject_at(SECOND, Fault::Isolation, RECOVERY_LIMIT);
        match whole_site {
            true => sim.inject_at(DEFAULT_SITE, Fault::MachineCrash, Duration::from_secs(5)),
            false => sim.inject(&"n1".into(), Fault::MachineCrash, RECOVERY_LIMIT),
        }
        sim.run_for(Duration::from_secs(60))?;
        Ok(sim.writable_site())
    }
}
