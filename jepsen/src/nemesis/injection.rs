//! Which code injects each fault.

use std::time::Duration;

use anyhow::{Context, Result};
use howdah_rpc::control::RestartRequest;
use howdah_tests::faults::fault::{crash_each_leader, suspend};
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Fault, Machine, Member, wait_up_to};

use super::{
    COMMAND_TIMEOUT, Environment, Nemesis, RECOVERY_LIMIT, SHORT, administrator, busy, cut, data,
    gray, membership, mistakes, operator_actions, phase, sites,
};
use crate::backups;

impl Nemesis {
    /// Injects this fault into a member, for `length` if it is not momentary, and removes it.
    ///
    /// # Errors
    /// If the fault cannot be injected or removed.
    pub async fn inject(
        self,
        environment: &mut Environment<'_>,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<()> {
        match self {
            Self::Member(Fault::Switchover) => switchover(environment.cluster, index).await,
            _ if self.is_network_fault() => {
                cut::cut(self, environment.network()?, &environment.ports(), index, length).await
            }
            Self::Member(fault) => {
                fault.inject(environment.cluster, environment.net, index, length, rng).await
            }
            Self::Gray => gray::inject(environment, index, rng).await,
            Self::CrashFollowsLeader => crash_each_leader(environment.cluster, length, rng).await,
            Self::LogsSaturated => Machine::saturate_logs(environment.machines, length).await,
            Self::DiskFull => data::fill(environment, index, length).await,
            Self::LogFull => data::fill_log(environment, index, length, rng).await,
            Self::PowerLost => data::lose_power(environment, &[index], length).await,
            Self::Blackout => {
                let all: Vec<usize> = (0..environment.cluster.members.len()).collect();
                data::lose_power(environment, &all, length).await
            }
            Self::FsyncSlow => environment.disks()?.slow(index, length, rng).await,
            Self::FsyncFails => environment.disks()?.fail(environment.cluster, index, length).await,
            Self::WritesTorn => environment.disks()?.tear(environment.cluster, index, length).await,
            Self::DiskHung | Self::LogHung => data::hang(self, environment, index, length).await,
            Self::GuardStopped | Self::AgentAndGuardStopped => {
                self.suspend_guard(&environment.cluster.members[index], length).await
            }
            Self::LogWiped => data::wipe(environment, index, length, data::Wipe::Log).await,
            Self::LogOlder => data::restore_old_log(environment, index, length).await,
            Self::DataOlder => data::restore_old_data(environment, index, length).await,
            Self::SnapshotRestored => data::restore_snapshot(environment, index, length).await,
            Self::Wiped => data::wipe(environment, index, length, data::Wipe::Everything).await,
            Self::NewLeaderFails => phase::fail_new_leader(environment, index, rng).await,
            Self::SwitchoverInterrupted => {
                phase::interrupt_switchover(environment.cluster, index, rng).await
            }
            Self::CopyInterrupted => phase::interrupt_copy(environment.cluster, index, rng).await,
            Self::StrayRecovered => mistakes::recover_stray(environment, index.max(1), rng).await,
            Self::AdoptedAlone => mistakes::adopt_alone(environment, index, length).await,
            Self::TablespaceMissing => {
                mistakes::lose_tablespace(environment.cluster, index, length).await
            }
            Self::SitesCut | Self::OtherSiteDown | Self::SiteSwitchover => {
                sites::inject(self, environment, length, rng).await
            }
            Self::RunnerKilled => backups::kill_runner(environment.cluster, index, length).await,
            Self::StoreKilled => backups::kill_store(environment.cluster, length).await,
            Self::Report | Self::ReportAndFailover | Self::StuckQuery | Self::SaturatedLink => {
                busy::inject(self, environment, index, length).await
            }
            Self::Removed
            | Self::RemovedWhileDown
            | Self::RemovalInterrupted
            | Self::MajorityLost
            | Self::AgentsRestarted
            | Self::WitnessKilled => {
                membership::change(self, environment.cluster, index, length, rng).await
            }
            Self::LinesRefused
            | Self::ConfigurationBroken
            | Self::LimitChanged
            | Self::RolesChanged
            | Self::DatabaseClosed
            | Self::SettingsChanged
            | Self::Reloads => {
                administrator::administer(self, environment.cluster, index, length, rng).await
            }
            _ => self.operate(environment.cluster, index, length).await,
        }
    }

    async fn suspend_guard(self, member: &Member, length: Duration) -> Result<()> {
        let mut pids = vec![member.guard()?];
        if self == Self::AgentAndGuardStopped {
            pids.extend(member.agent().ok());
        }
        suspend(&pids, length).await
    }

    /// Commands of operators, and SQL commands.
    async fn operate(self, cluster: &Cluster, index: usize, length: Duration) -> Result<()> {
        let name = &cluster.members[index].name;
        match self {
            Self::RestartedByHand
            | Self::PromotedByHand
            | Self::StoppedByHand
            | Self::SystemAltered => {
                administrator::intervene(self, &cluster.members[index], length.min(SHORT)).await
            }
            Self::Reinit => cluster.reinit(name).await,
            Self::Restart => {
                let request = RestartRequest { member: name.clone(), ..Default::default() };
                cluster.restart(request).await
            }
            // If Raft has just lost its leader, it can be unknown whether a command was executed.
            // Then it is repeated, as an operator would do.
            Self::Pause => {
                wait_up_to("maintenance mode", COMMAND_TIMEOUT, || cluster.pause(true)).await?;
                tokio::time::sleep(length).await;
                wait_up_to("the end of maintenance mode", COMMAND_TIMEOUT, || cluster.pause(false))
                    .await
            }
            Self::Fence => {
                wait_up_to("a fence", COMMAND_TIMEOUT, || cluster.fence(name, true)).await?;
                tokio::time::sleep(length.min(SHORT)).await;
                wait_up_to("the end of the fence", COMMAND_TIMEOUT, || {
                    cluster.fence_via(index, name, false)
                })
                .await
            }
            _ => {
                let member = &cluster.members[index];
                operator_actions::repeat_sql(
                    self,
                    |sql| member.psql_command(sql),
                    length.min(SHORT),
                )
                .await
            }
        }
    }
}

/// A standby that can take over: with synchronous replication, only a synchronous one.
pub(super) async fn candidate(cluster: &Cluster, wanted: usize) -> Result<usize> {
    if cluster.options.synchronous_mode.as_deref() == Some("off") {
        let leader = cluster.leader().await?;
        let is_near = |index: &usize| {
            *index != leader && cluster.members[*index].site == cluster.members[leader].site
        };
        return [wanted]
            .into_iter()
            .chain(0..cluster.members.len())
            .find(is_near)
            .context("there is no standby");
    }
    wait_up_to("a synchronous standby", RECOVERY_LIMIT, || async {
        let synchronous = cluster.sync_standbys().await?;
        let fits = synchronous.iter().find(|one| **one == wanted).or(synchronous.first());
        fits.copied().context("there is none")
    })
    .await
}

/// Repeats a switchover until it succeeds, because it may be rejected for a moment after a fault.
pub(super) async fn switchover(cluster: &Cluster, to: usize) -> Result<()> {
    let name = &cluster.members[to].name;
    wait_up_to("a switchover", COMMAND_TIMEOUT, || async {
        let done = cluster.switchover(name).await;
        if cluster.leader().await? == to { Ok(()) } else { done }
    })
    .await
}
