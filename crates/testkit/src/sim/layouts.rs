//! Layouts that the seed draws, and the everyday commands, which must work in each of them.

use std::time::Duration;

use howdah_core::cluster::activity::sequence::SequenceKind;
use howdah_core::cluster::command::{RequestSwitchover, SetPause};
use howdah_core::cluster::sites::DEFAULT_SITE;
use howdah_core::cluster::sync::Mode;
use howdah_core::forecast::first_unmet;
use howdah_core::member::Random;
use howdah_core::{MemberName, Settings, WallTime};

use super::Sim;
use super::group::WITNESS;
use super::sites::{SECOND, THIRD};
use super::standby_cluster::of_standby_cluster;

/// An operator lets this time pass between two commands.
const REST: Duration = Duration::from_secs(3);

impl Sim {
    /// One to three sites with one to three servers each. Half of the clusters have a witness, which can be alone at its site,
    /// and a fifth begin as standby clusters.
    pub fn with_drawn_layout(seed: u64) -> Self {
        Self::with_drawn_layout_at_level(seed, howdah_core::FEATURE_LEVEL)
    }

    /// See [`Sim::at_level`].
    pub fn with_drawn_layout_at_level(seed: u64, level: u32) -> Self {
        let mut random = Random(!seed);
        let mut below = |limit: usize| (random.draw() % limit as u64) as usize;
        let servers: Vec<usize> = (0..=below(3)).map(|_| 1 + below(3)).collect();
        let witness = (below(2) == 0).then(|| below((servers.len() + 1).min(3)));
        let synchronous_mode = [Mode::Off, Mode::On, Mode::Quorum][below(3)];
        // In strict mode, a site with one server never commits.
        let synchronous_mode_strict =
            synchronous_mode != Mode::Off && below(2) == 0 && !servers.contains(&1);
        let settings =
            Settings { synchronous_mode, synchronous_mode_strict, ..Settings::default() };
        let follows_source = below(5) == 0;
        let mut sim = Self::without_members(
            seed,
            if follows_source { of_standby_cluster(settings) } else { settings },
            level,
        );
        sim.sites.count = servers.len().max(witness.map_or(0, |site| site + 1));
        sim.sites.of_witness = witness.map(|site| [DEFAULT_SITE, SECOND, THIRD][site]);
        sim.sites.are_drawn = true;
        sim.sites.stay_small = below(3) == 0;
        for (letter, count) in ['n', 'd', 't'].into_iter().zip(servers) {
            (1..=count).for_each(|number| sim.add_member(MemberName(format!("{letter}{number}"))));
        }
        sim.simulate_group();
        if witness.is_some() {
            sim.add(&WITNESS.into());
        }
        if follows_source { sim.with_source() } else { sim }.with_support()
    }

    /// Called in a healthy cluster. Runs one of the commands, which must be accepted, and must leave the cluster healthy.
    ///
    /// The statuses are sometimes delayed for seconds. A switchover to a member that seems unreachable must not continue, so the
    /// command may fail once in that case.
    pub(super) fn run_everyday_command(&mut self) -> Result<(), String> {
        if !self.sites.are_drawn {
            return Ok(());
        }
        let kind = self.chance.between(0, 5);
        self.sites.longest_silence = self.sites.silence;
        let result = self.run_command(kind);
        if result.is_ok() || self.sites.longest_silence < self.timings.status_recent {
            return result;
        }
        self.come_to_rest()?;
        self.run_command(kind)
    }

    fn run_command(&mut self, kind: u64) -> Result<(), String> {
        let Some(leader) = self.state.first_upstream().cloned() else { return Ok(()) };
        let others: Vec<_> =
            self.state.members.keys().filter(|name| **name != leader).cloned().collect();
        let other = (!others.is_empty()).then(|| others[self.chance.index_of(&others)].clone());
        match (kind, other) {
            (0 | 1, Some(other)) => self.switch_to_site_of(leader, &other),
            (2, Some(other)) if !self.state.settings.is_always_strict() => {
                self.remove_healthy(&leader, &other)
            }
            (3, _) => self.restart_all(SequenceKind::AgentRestart),
            (4, _) => [true, false].into_iter().try_for_each(|paused| {
                self.commit(SetPause { paused, at: WallTime(0) }.into());
                self.run_until(|sim| sim.state.paused() == paused)
            }),
            _ => self.restart_all(SequenceKind::RollingRestart),
        }?;
        self.come_to_rest()
    }

    fn come_to_rest(&mut self) -> Result<(), String> {
        self.run_until(|sim| sim.is_healthy() && !sim.has_work())?;
        self.run_for(REST).map(drop)
    }

    fn switch_to_site_of(&mut self, from: MemberName, other: &MemberName) -> Result<(), String> {
        let site = self.sites.of(other);
        let answer = self.with_view(&from, |view| match view.state.is_at_leaders_site(other) {
            true => view.switchover_checks(None, None),
            false => view.site_switchover_checks(site, None, None),
        });
        let (checks, to) = answer.unwrap_or_default();
        let Some(to) = to.filter(|_| first_unmet(&checks).is_none()) else {
            return Err(self.error_report(&format!(
                "a switchover to site {site} is refused: {:?}",
                first_unmet(&checks)
            )));
        };
        self.commit(
            RequestSwitchover { epoch: self.state.epoch(), from, to: to.clone(), at: WallTime(0) }
                .into(),
        );
        self.run_until(|sim| sim.state.followable().is_some_and(|record| record.holder == to))
    }

    /// The forecast of the command must come true.
    fn remove_healthy(&mut self, leader: &MemberName, name: &MemberName) -> Result<(), String> {
        let answer = self.with_view(leader, |view| {
            (
                first_unmet(&view.removal_checks(name, None)),
                view.report().prospect(None, std::slice::from_ref(&name.0)),
            )
        });
        let Some((None, prospect)) = answer else {
            return Err(self.error_report(&format!("the removal of {name} is refused: {answer:?}")));
        };
        self.remove(name);
        self.come_to_rest()?;
        let at_sites = |sim: &Self, voters: Vec<&MemberName>| {
            (
                voters.len(),
                voters.iter().filter(|voter| sim.state.is_at_leaders_site(voter)).count() * 2
                    > voters.len(),
            )
        };
        let promised = at_sites(self, prospect.voters.iter().collect());
        self.run_until(|sim| {
            at_sites(sim, sim.state.membership.voters.iter().collect()) == promised
        })
    }

    fn restart_all(&mut self, kind: SequenceKind) -> Result<(), String> {
        let completed =
            |sim: &Self| sim.report.situations.get("have completed a sequence").copied();
        let before = completed(self);
        self.begin_sequence(kind);
        self.run_until(|sim| !sim.has_work())?;
        if completed(self) > before {
            return Ok(());
        }
        Err(self.error_report(&format!("the restart has failed: {:?}", self.state.sequence)))
    }
}
