//! Explores what can go wrong during an event such as a switchover: at every moment, in every way.
//!
//! A healthy cluster goes through the event, and nothing else happens. This run is then repeated with one deviation in
//! one step of time: a fault, an operator's request, a request or message that fails, or a delay. Every possible
//! deviation is tried in every step. The same checks as in random runs apply, and the cluster must recover each time.

use std::time::Duration;

use howdah_core::cluster::command::RequestSwitchover;

use howdah_core::member::Random;
use howdah_core::member::host::HostRequest;
use howdah_core::{Command, FEATURE_LEVEL, MemberName, Settings, WallTime};

use super::chance::{Deviation, Source};
use super::faults::Fault;
use super::machine::host::Running;
use super::workload::Cause;
use super::{STEP, Sim};

/// One of each kind of fault and request; see `Sim::disturb`.
const DIFFERENT_FAULTS: [u64; 18] = [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 16, 19, 20, 21];
/// How long a run continues after a short or a long deviation, before the operator's requests are withdrawn and the
/// cluster must recover.
const SHORT: Duration = Duration::from_secs(5);
const LONG: Duration = Duration::from_secs(14);
/// A further deviation occurs within this time.
const NEXT_WITHIN: Duration = Duration::from_secs(2);
/// Long enough for several crashes, and for each wait of a repair.
const CAUSE_LASTS: Duration = Duration::from_secs(45);

/// An event that changes a healthy cluster.
#[derive(Clone, Copy, Debug)]
pub enum Scenario {
    Switchover,
    /// The leader's machine crashes and starts again.
    MachineCrash,
    PostgresCrash,
    /// The leader is cut off.
    Isolation,
    /// A standby's machine crashes and starts again soon.
    StandbyCrash,
    /// A switchover from a site with three members to one with two, and the move of the voters.
    SiteSwitchover,
    /// The leader is lost, and only a standby with the tag `nofailover` has its last commits.
    FetchWal,
    /// The standbys have the new version of Howdah. The leader's machine crashes, and returns with it, too, so that the
    /// feature level rises from this one at about the time of the election.
    UpgradeFrom(u32),
    /// A statement crashes the leader's server, and then each primary, for `CAUSE_LASTS`.
    CrashingStatement,
    /// The rewind of a former leader ends, while the third member is behind.
    EndOfRewind,
}

impl Scenario {
    pub const ALL: [Scenario; 10] = [
        Scenario::CrashingStatement,
        Scenario::EndOfRewind,
        Scenario::UpgradeFrom(FEATURE_LEVEL - 1),
        Scenario::FetchWal,
        Scenario::SiteSwitchover,
        Scenario::Switchover,
        Scenario::MachineCrash,
        Scenario::PostgresCrash,
        Scenario::Isolation,
        Scenario::StandbyCrash,
    ];

    /// Starts the event, and lets the time pass in which the members only wait for the end of the lease. Returns how
    /// long the rest of the event takes.
    fn begin(self, sim: &mut Sim) -> Result<Duration, String> {
        let seconds = Duration::from_secs;
        let leader = sim.state.held().map(|record| record.holder.clone()).unwrap_or_default();
        // The names at the second site come first.
        let standby = sim.machines.keys().find(|name| **name != leader).cloned();
        let standby = standby.unwrap_or_default();
        let (fault, lasts, skipped, takes) = match self {
            Scenario::Switchover | Scenario::SiteSwitchover => {
                sim.commit_operator_command(|state| {
                    let (epoch, at) = (state.epoch(), WallTime(0));
                    Command::from(RequestSwitchover { epoch, from: leader, to: standby, at })
                });
                return Ok(seconds(2));
            }
            Scenario::FetchWal => {
                let donor =
                    sim.names.iter().rfind(|name| **name != leader).cloned().unwrap_or_default();
                sim.inject(&standby, Fault::Lag, STEP * 4);
                sim.run_for(STEP * 2)?;
                sim.tag(&donor, |tags| tags.nofailover = true);
                (Fault::MachineCrash, 8, 4, 3)
            }
            Scenario::UpgradeFrom(_) => {
                for name in sim.names.clone().iter().filter(|name| **name != leader) {
                    sim.install_new_version(name);
                }
                sim.run_for(seconds(1))?;
                sim.install_new_version(&leader);
                (Fault::MachineCrash, 5, 4, 3)
            }
            Scenario::CrashingStatement => {
                sim.begin_cause(Cause::Crashes, CAUSE_LASTS);
                (Fault::PostgresCrash, 0, 0, 1)
            }
            Scenario::EndOfRewind => {
                let ends_soon = |running: &Running, now| {
                    matches!(running.request, HostRequest::Rewind { .. })
                        && running.due <= now + STEP * 4
                };
                sim.run_repair_to(ends_soon)?.ok_or("there was no rewind")?;
                return Ok(seconds(1));
            }
            Scenario::MachineCrash => (Fault::MachineCrash, 6, 4, 4),
            Scenario::PostgresCrash => (Fault::PostgresCrash, 0, 0, 3),
            Scenario::Isolation => (Fault::Isolation, 6, 4, 4),
            Scenario::StandbyCrash => {
                sim.inject(&standby, Fault::MachineCrash, seconds(1));
                return Ok(seconds(4));
            }
        };
        sim.inject(&leader, fault, seconds(lasts));
        sim.run_for(seconds(skipped))?;
        Ok(seconds(takes))
    }
}

#[derive(Clone, Debug)]
enum Disturbance {
    /// `Sim::disturb` with this number.
    Fault(MemberName, u64),
    /// Fails consecutive operations in this step: the index of the first, and how many.
    GoesWrong(u32, u32),
}

/// Explores scenarios, and counts the runs.
#[derive(Clone, Debug)]
pub struct Explorer {
    /// The number of deviations in one run.
    pub deviations: u32,
    /// After the first deviation, only a random 1 in `one_in` of the possible deviations is tried.
    pub one_in: u64,
    pub random: Random,
    pub runs: u64,
}

impl Explorer {
    /// Tries every single deviation.
    pub fn new() -> Self {
        Self { deviations: 1, one_in: 1, random: Random(0), runs: 0 }
    }

    /// # Errors
    /// The first run that failed.
    pub fn explore(&mut self, scenario: Scenario, settings: Settings) -> Result<(), String> {
        let mut sim = healthy(settings, scenario)?;
        let takes = scenario.begin(&mut sim)?;
        self.deviate(sim, takes, self.deviations)
    }

    /// Runs `sim` for this duration, and tries the possible deviations in each step. `left` is the number of deviations
    /// that each run still needs.
    fn deviate(&mut self, mut sim: Sim, within: Duration, left: u32) -> Result<(), String> {
        let end = sim.now + within;
        while sim.now < end {
            for (disturbance, slow) in possible(&sim) {
                let chosen = self.random.draw().is_multiple_of(self.one_in);
                if left < self.deviations && !chosen {
                    continue;
                }
                let mut other = sim.clone();
                other.deviate(&disturbance, slow);
                if left > 1 {
                    self.deviate(other, NEXT_WITHIN, left - 1)?;
                } else {
                    self.runs += 1;
                    other.check_fourth_promise(self.deviations)?;
                    other.recover(if slow { LONG } else { SHORT })?;
                }
            }
            sim.step();
        }
        Ok(())
    }
}

impl Default for Explorer {
    fn default() -> Self {
        Self::new()
    }
}

/// A cluster that has been running for some time.
fn healthy(settings: Settings, scenario: Scenario) -> Result<Sim, String> {
    let members = ["n1", "n2", "n3"].map(MemberName::from);
    let level = if let Scenario::UpgradeFrom(level) = scenario { level } else { FEATURE_LEVEL };
    let mut sim = Sim::scripted_at_level(settings, &members, 0, level);
    sim.chance.source = Source::Exploration(Deviation::default());
    if matches!(scenario, Scenario::CrashingStatement | Scenario::EndOfRewind) {
        sim = sim.with_workload_faults();
    }
    sim.run_until_healthy()?;
    if matches!(scenario, Scenario::SiteSwitchover) {
        sim = sim.with_sites(2);
        sim.run_until_healthy()?;
    }
    for machine in sim.machines.values_mut() {
        machine.snapshot = Some(machine.disk.clone());
    }
    sim.run_for(Duration::from_secs(15))?;
    Ok(sim)
}

/// The possible deviations in the next step, each with short and long durations.
fn possible(sim: &Sim) -> Vec<(Disturbance, bool)> {
    // Runs the step without a failure, to count what could go wrong in it.
    let mut usual = sim.clone();
    usual.deviate(&Disturbance::GoesWrong(0, 0), false);
    let Source::Exploration(Deviation { met, .. }) = usual.chance.source else { return Vec::new() };
    let mut found = vec![Disturbance::GoesWrong(0, 0)];
    for name in sim.machines.keys() {
        found.extend(DIFFERENT_FAULTS.map(|kind| Disturbance::Fault(name.clone(), kind)));
    }
    // Two successive failures are tried, too: if a proposal is sent twice and the first copy is lost, it takes effect
    // late.
    for first in 0..met {
        found.extend([1, 2].map(|count| Disturbance::GoesWrong(first, count)));
    }
    found.into_iter().flat_map(|one| [(one.clone(), false), (one, true)]).collect()
}

impl Sim {
    fn deviate(&mut self, disturbance: &Disturbance, slow: bool) {
        self.record(format!("deviation: {disturbance:?}, slow: {slow}"));
        let mut deviation = Deviation { slow, ..Deviation::default() };
        if let Disturbance::GoesWrong(first, count) = disturbance {
            (deviation.first, deviation.count) = (*first, *count);
        }
        self.chance.source = Source::Exploration(deviation);
        if let Disturbance::Fault(name, kind) = disturbance {
            self.disturb(name, *kind, if slow { LONG - STEP * 40 } else { STEP * 6 });
        }
        self.faults_active = true;
        self.step();
        self.faults_active = false;
    }

    /// Lets a cause that follows the leader end. It may change the leader once. Each deviation may cost one member its data, and
    /// change the leader twice: an operator's switchover also renews the budget.
    fn check_fourth_promise(&mut self, deviations: u32) -> Result<(), String> {
        self.chance.source = Source::Exploration(Deviation::default());
        let epoch = self.state.epoch();
        self.outlast_cause(deviations as usize)?;
        self.check_changes_since(epoch, 1 + 2 * u64::from(deviations))
    }

    fn recover(&mut self, lasts: Duration) -> Result<(), String> {
        self.chance.source = Source::Exploration(Deviation::default());
        self.run_for(lasts)?;
        self.end_operator_requests();
        self.run_until_healthy()?;
        Ok(())
    }
}
