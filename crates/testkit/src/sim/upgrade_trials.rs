//! Interrupts a major upgrade and its undo at each moment, in each way.

use std::time::Duration;

use howdah_core::cluster::upgrade::WayBack;
use howdah_core::{MemberName, Settings};

use super::chance::{Deviation, Source};
use super::faults::Fault;
use super::{RECOVERY_LIMIT, STEP, Sim};

/// Without a disturbance, an upgrade and an undo are over within this number of steps of time.
pub const STEPS: u32 = 50;
const DOWNTIME: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Leader,
    Standby,
    Keeper,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disturbance {
    AgentEnds(Victim),
    MachineCrashes(Victim),
    Isolation(Victim),
    /// The standby receives no further WAL.
    StandbyLags,
    /// The leader's machine crashes, and does not return.
    LeaderIsLost,
}

impl Disturbance {
    pub fn all() -> Vec<Self> {
        let victims = [Victim::Leader, Victim::Standby, Victim::Keeper, Victim::All];
        let each =
            victims.map(|it| [Self::AgentEnds(it), Self::MachineCrashes(it), Self::Isolation(it)]);
        each.into_iter().flatten().chain([Self::StandbyLags]).collect()
    }
}

/// A healthy cluster of four members, in which n1 leads and n4 is the keeper. The request has just been made.
#[derive(Clone)]
pub struct UpgradeTrial(Sim);

impl UpgradeTrial {
    /// # Errors
    /// The trace, if the cluster does not become healthy.
    pub fn upgrade(settings: Settings) -> Result<Self, String> {
        let members = ["n1", "n2", "n3", "n4"].map(MemberName::from);
        let mut sim = Sim::scripted(settings, &members, 0).with_support();
        sim.chance.source = Source::Exploration(Deviation::default());
        sim.run_until_healthy()?;
        sim.run_for(Duration::from_secs(15))?;
        sim.request_upgrade(Some("n4".into()));
        Ok(Self(sim))
    }

    /// The same cluster after the upgrade.
    ///
    /// # Errors
    /// The trace, if the upgrade fails.
    pub fn undo(&self) -> Result<Self, String> {
        let mut sim = self.0.clone();
        sim.run_for(Duration::from_secs(15))?;
        sim.request_undo();
        Ok(Self(sim))
    }

    /// The same cluster, in which n1, n2 and n3 need these times to link their files.
    pub fn with_linking(&self, times: [Duration; 3]) -> Self {
        let mut sim = self.0.clone();
        sim.machines.values_mut().zip(times).for_each(|(machine, time)| machine.linking = time);
        Self(sim)
    }

    /// Disturbs the cluster after this number of steps, and lets it recover. Returns the state of the way back, if the
    /// cluster was upgraded, and the number of copies of the data.
    ///
    /// # Errors
    /// The trace, if a check fails, or if the cluster does not recover.
    pub fn run(
        &self,
        planned: Option<(u32, Disturbance)>,
    ) -> Result<(Option<WayBack>, usize), String> {
        let mut sim = self.0.clone();
        sim.report.jobs.clear();
        if let Some((steps, disturbance)) = planned {
            sim.run_for(STEP * steps)?;
            sim.disturb_upgrade(disturbance);
        }
        sim.run_for(DOWNTIME * 2)?;
        sim.run_until_healthy()?;
        if sim.state.upgrades.is_running() {
            return Err(sim.error_report("the attempt did not end"));
        }
        let copies = sim.report.jobs.get("Clone").copied().unwrap_or(0);
        Ok((sim.state.upgrades.last.as_ref().map(|last| last.way_back), copies))
    }
}

impl Sim {
    fn disturb_upgrade(&mut self, disturbance: Disturbance) {
        let (victim, fault, lasts) = match disturbance {
            Disturbance::AgentEnds(victim) => (victim, Fault::AgentCrash, DOWNTIME),
            Disturbance::MachineCrashes(victim) => (victim, Fault::MachineCrash, DOWNTIME),
            Disturbance::Isolation(victim) => (victim, Fault::Isolation, DOWNTIME),
            Disturbance::StandbyLags => (Victim::Standby, Fault::Lag, DOWNTIME),
            Disturbance::LeaderIsLost => (Victim::Leader, Fault::MachineCrash, RECOVERY_LIMIT * 10),
        };
        let names: &[&str] = match victim {
            Victim::Leader => &["n1"],
            Victim::Standby => &["n2"],
            Victim::Keeper => &["n4"],
            Victim::All => &["n1", "n2", "n3", "n4"],
        };
        names.iter().for_each(|name| self.inject(&(*name).into(), fault, lasts));
    }
}
