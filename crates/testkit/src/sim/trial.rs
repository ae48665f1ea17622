//! Trials: a healthy cluster gets a request, and then one planned disturbance. The usual checks apply after each step, and
//! each error contains the trace.

use std::time::Duration;

use howdah_core::cluster::plans::recovery::{RecoveryPlan, Survivor};
use howdah_core::cluster::upgrade::WayBack;
use howdah_core::{ClusterId, ClusterState, MemberName, Settings};

use super::chance::{Deviation, Source};
use super::{Fault, STEP, Sim};

/// A machine that has crashed returns after this time, which is long enough for a failover.
pub const DOWNTIME: Duration = Duration::from_secs(8);
pub const FOR_GOOD: Duration = Duration::from_secs(86_400);
/// All time limits of procedures expire within this time.
const LIMIT: Duration = Duration::from_secs(600);

/// A fault, the names of its machines, and its duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disturbance(pub Fault, pub &'static str, pub Duration);

impl Sim {
    /// A healthy cluster in which n1 leads. Members whose names begin with `d` are at a second site, and `w` is a witness.
    pub fn settled(settings: Settings, members: &str) -> Result<Self, String> {
        let (near, others): (Vec<MemberName>, Vec<_>) =
            members.split(' ').map(MemberName::from).partition(|it| it.0.starts_with('n'));
        let mut sim = Self::scripted(settings, &near, 0).with_support();
        if members.contains("d1 d2") {
            sim = sim.with_sites(2);
        }
        for name in others.iter().filter(|name| !["d1", "d2"].contains(&name.as_str())) {
            sim.simulate_group();
            sim.add(name);
        }
        sim.chance.source = Source::Exploration(Deviation::default());
        if sim.state.is_standby_cluster() {
            sim = sim.with_source();
        } else {
            sim.run_until_healthy()?;
        }
        sim.run_for(Duration::from_secs(if others.is_empty() { 15 } else { 45 }))?;
        sim.report.jobs.clear();
        Ok(sim)
    }

    pub fn state(&self) -> &ClusterState {
        &self.state
    }

    /// A copy of the cluster after this number of steps of time, in which the disturbance has just begun.
    pub fn disturbed(
        &self,
        steps: u32,
        Disturbance(fault, names, lasts): Disturbance,
    ) -> Result<Self, String> {
        let mut sim = self.clone();
        sim.run_for(STEP * steps)?;
        names.split_whitespace().for_each(|name| sim.inject(&name.into(), fault, lasts));
        Ok(sim)
    }

    pub(super) fn run_until(&mut self, has_ended: impl Fn(&Self) -> bool) -> Result<(), String> {
        let limit = self.now + LIMIT;
        while !has_ended(self) {
            self.checked_step()?;
            if self.now > limit {
                return Err(self.error_report("the activity did not end"));
            }
        }
        Ok(())
    }

    /// The same cluster, in which n1, n2 and n3 need these times to link their files.
    #[must_use]
    pub fn with_linking(mut self, times: [Duration; 3]) -> Self {
        self.machines.values_mut().zip(times).for_each(|(machine, time)| machine.linking = time);
        self
    }

    /// Lets the cluster recover. Returns the state of the way back, if it was upgraded, and the number of copies of the data.
    pub fn end_upgrade(&mut self) -> Result<(Option<WayBack>, usize), String> {
        self.run_for(DOWNTIME * 2)?;
        self.run_until_healthy()?;
        if self.state.upgrades.is_running() {
            return Err(self.error_report("the attempt did not end"));
        }
        let copies = self.report.jobs.get("Clone").copied().unwrap_or(0);
        Ok((self.state.upgrades.last.as_ref().map(|last| last.way_back), copies))
    }

    /// The site that accepts writes a minute later, without the help of an operator.
    pub fn writable_site(mut self) -> Result<Option<&'static str>, String> {
        self.run_for(Duration::from_secs(60))?;
        let mut open = self.machines.iter().filter(|(_, it)| {
            it.is_primary() && it.server.as_ref().is_some_and(|it| it.admits_clients())
        });
        Ok(open.next().map(|(name, _)| self.sites.of(name)))
    }

    /// The members that may lead after d1 and d2 have recovered the cluster.
    pub fn may_lead_after_recovery(&self) -> Vec<MemberName> {
        let survivor = |name: &str| {
            let data_id = Some(self.machines[&name.into()].disk.identity.data_id);
            Survivor { name: name.into(), data_id, has_log: true }
        };
        let plan = RecoveryPlan {
            survivors: ["d1", "d2"].map(survivor).into(),
            ..RecoveryPlan::default()
        };
        let plan = RecoveryPlan { lost: plan.silent(&self.state), ..plan };
        let state = self.state.recovered(&plan, &self.new_group(&"d1".into(), ClusterId(2)));
        state.members.keys().filter(|name| state.site_may_lead(name)).cloned().collect()
    }
}
