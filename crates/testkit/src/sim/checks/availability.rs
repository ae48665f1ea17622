//! The second promise of docs/safety.md: after the faults, the cluster accepts writes again without an operator.
//!
//! The exceptions follow from the machines and their disks, and not from what the members say about them.

use std::time::Duration;

use howdah_core::cluster::rules::election::protection::Protection;
use howdah_core::cluster::sync::Standby;
use howdah_core::{LogPosition, MemberName};

use crate::sim::{RECOVERY_LIMIT, STEP, Sim};

/// Commits must be acknowledged for this time.
const WRITABLE_FOR: Duration = Duration::from_secs(3);
/// After this time, no short fault is left that could be mistaken for an exception.
const PATIENCE: Duration = Duration::from_secs(45);
/// Long work does not count toward the time limit, unless it is repeated until this time has passed.
const LONGEST_OUTAGE: Duration = Duration::from_secs(1800);

/// Why a cluster may need an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exception {
    NoMajority,
    MaintenanceMode,
    /// No member at the active site may lead, can run PostgreSQL, and has data that can be continued.
    NoCandidate,
    /// No reachable member has the acknowledged commits.
    CommitsMissing,
    /// The reachable members cannot know whether they have them.
    CommitsUnproven,
    StrictWithoutStandby,
    /// The leader's clients cannot write, but no standby is fit to take over without it.
    NoFitSuccessor,
    /// The members wait for one that may have been recovered without them (rules S12 and T5).
    MayBeRecovered,
    DamagedSurvivor,
}

impl Sim {
    /// Runs until commits are acknowledged, or an exception applies. The operator only takes back earlier requests.
    pub(crate) fn await_writes(&mut self) -> Result<(), String> {
        let (began, mut waited, mut writable) = (self.now, Duration::ZERO, Duration::ZERO);
        while writable < WRITABLE_FOR {
            self.end_operator_requests();
            self.complete_migration();
            self.checked_step()?;
            let writes = self.durable.last_acknowledgement == self.now && !self.is_recovering();
            writable = if writes && self.state.held().is_some() {
                writable + STEP
            } else {
                Duration::ZERO
            };
            if writes || self.has_long_work() && self.now.since(began) < LONGEST_OUTAGE {
                continue;
            }
            waited += STEP;
            if waited >= PATIENCE
                && let Some(exception) = self.exception()
            {
                self.record(format!("an operator is needed: {exception:?}"));
                self.report.exception = Some(exception);
                break;
            }
            if waited >= RECOVERY_LIMIT {
                return Err(
                    self.error_report("the cluster accepts no writes, and no exception applies")
                );
            }
        }
        Ok(())
    }

    fn exception(&self) -> Option<Exception> {
        let state = &self.state;
        if !self.has_majority() {
            return Some(Exception::NoMajority);
        }
        // Only the leader can end it.
        if state.held().is_some_and(|record| record.paused && self.lasting.is_lost(&record.holder))
        {
            return Some(Exception::MaintenanceMode);
        }
        if state.held().is_some_and(|record| self.lacks_fit_successor(&record.holder)) {
            return Some(Exception::NoFitSuccessor);
        }
        if let Some(record) = state.followable() {
            let mut others = self.reachable().filter(|name| **name != record.holder);
            let has_standby = others.any(|name| {
                state.is_at_leaders_site(name)
                    && !state.is_leaving(name)
                    && self.lasting.can_confirm(name)
            });
            return (state.is_strict() && !has_standby).then_some(Exception::StrictWithoutStandby);
        }
        state.election.as_ref()?;
        // WAL on a timeline that the recovered log lacks cannot be fetched.
        let is_stranded = |name: &MemberName| {
            !self.lasting.can_lead(name)
                && !state
                    .timelines
                    .recorded
                    .contains_key(&self.machines[name].disk.wal.end.timeline)
        };
        let is_damaged = |name| {
            state.is_recovery_candidate(name)
                && (self.reach_of(name).is_none() || is_stranded(name))
        };
        // Without an election quorum, commits may have been acknowledged on the timeline that diverged data lacks.
        let is_usable = |name: &&MemberName| {
            let wal = &self.machines[*name].disk.wal;
            state.sync.record().is_some()
                || state.timelines.diverges_at(wal.end, &wal.history).is_none()
        };
        let most = self.reachable().filter(is_usable).filter_map(|name| self.reach_of(name)).max();
        let best =
            self.reachable().filter(is_usable).filter_map(|name| self.attainable_by(name)).max();
        [
            (Exception::DamagedSurvivor, state.members.keys().any(is_damaged)),
            (Exception::CommitsMissing, most.is_none_or(|most| self.is_too_little(most))),
            (Exception::CommitsUnproven, !self.can_prove_commits()),
            (Exception::NoCandidate, best < most),
            (Exception::MayBeRecovered, self.may_be_recovered()),
        ]
        .into_iter()
        .find_map(|(exception, applies)| applies.then_some(exception))
    }

    fn reachable(&self) -> impl Iterator<Item = &MemberName> {
        self.state.members.keys().filter(|name| self.machines[*name].connected(self.now))
    }

    /// The end of a member's WAL; `None` unless it is reachable, and its data is known to be the cluster's.
    pub(crate) fn reach_of(&self, name: &MemberName) -> Option<LogPosition> {
        let machine = self.machines.get(name).filter(|machine| machine.connected(self.now))?;
        let (disk, local) = (&machine.disk, machine.agent.as_ref()?.member.local());
        let is_valid = self.has_current_system(disk) && !disk.incomplete && local.has_known_origin;
        self.state.timelines.reach(disk.wal.end, &disk.wal.history).filter(|_| is_valid)
    }

    /// The WAL with which a member could lead, including what it can get from the others.
    fn attainable_by(&self, name: &MemberName) -> Option<LogPosition> {
        let may_lead =
            self.state.site_may_lead(name) && self.state.restrictions(name).permit_leading();
        self.reach_of(name).filter(|_| may_lead && self.lasting.can_lead(name))?;
        let continues = |other: &&MemberName| {
            self.machines[name].disk.wal.is_prefix_of(&self.machines[*other].disk.wal)
        };
        // After a rewind, the WAL up to the consistent point is still on the source, so the member cannot pass it on.
        let has_wal = |other: &&MemberName| !self.machines[*other].disk.is_inconsistent;
        self.reachable()
            .filter(continues)
            .filter(has_wal)
            .filter_map(|other| self.reach_of(other))
            .max()
    }

    fn is_too_little(&self, reach: LogPosition) -> bool {
        let written = self.state.leader.as_ref().map(|record| record.wal_lsn).unwrap_or_default();
        Some(reach) < self.state.acknowledged
            || self.state.sync.record().is_none()
                && !self.state.settings.permits_lag(written.bytes_since(reach.lsn))
    }

    /// Rule S7.
    fn can_prove_commits(&self) -> bool {
        let is_there = |standby: &&Standby| {
            self.reach_of(&standby.member).is_some()
                && self.machines[&standby.member].disk.identity.data_id == standby.data_id
        };
        match self.state.protection() {
            Protection::None => true,
            Protection::LeaderOnly => self.state.last_leaders().iter().any(|name| {
                self.reach_of(name)
                    .is_some_and(|reach| Some(reach) >= self.state.held_by_last_leader(name))
            }),
            Protection::Quorum(sync) => {
                sync.elections.voters.iter().filter(is_there).count() >= sync.elections.votes
                    || sync.complete.iter().any(|standby| is_there(&standby))
            }
        }
    }

    fn may_be_recovered(&self) -> bool {
        let is_alone = self.state.membership.voters.len() == 1 && self.reachable().count() == 1;
        let is_far = |name: &MemberName| {
            !self.state.site_may_lead(name) && !self.machines[name].connected(self.now)
        };
        let mut agents = self.reachable().filter_map(|name| self.machines[name].agent.as_ref());
        is_alone
            || self.state.members.keys().any(is_far)
                && agents.all(|agent| !agent.member.local().has_caught_up)
    }
}
