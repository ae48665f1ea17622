//! The cluster of Howdah as the system under test.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use howdah_tests::net::Net;
use howdah_tests::seeded_rng::SeededRng;
use howdah_tests::{Cluster, Disks, Machine};

use super::injection::candidate;
use super::{GrayCheck, Nemesis, Ports, RECOVERY_LIMIT, SecondFault};
use crate::run::System;

/// A cluster, and the parts of its machines that faults can change.
pub struct Environment<'a> {
    pub cluster: &'a mut Cluster,
    /// Network namespaces, if this machine permits them.
    pub net: Option<&'a Net>,
    /// The members' volumes; empty if this machine does not permit loop mounts.
    pub machines: &'a [Machine],
    /// Controls the members' `fsync`, if the library for that is built.
    pub disks: Option<&'a Disks>,
    /// The number of copies before the last fault, if that fault must not cause one.
    pub copies: Option<usize>,
    /// The epoch before the last fault, if that fault must not change it.
    pub epoch: Option<u64>,
    /// The cluster has a logical slot, and has recovered only when each member could continue it.
    pub has_consumer: bool,
    /// Set in a run with gray faults.
    pub gray: Option<GrayCheck<'a>>,
}

impl<'a> Environment<'a> {
    pub(super) fn network(&self) -> Result<&'a Net> {
        self.net.context("the members have no network namespaces")
    }

    pub(super) fn disks(&self) -> Result<Disks> {
        self.disks.cloned().context("the library that replaces fsync is not built")
    }

    pub(super) fn ports(&self) -> Ports {
        let first = &self.cluster.members[0];
        let last = u16::try_from(self.cluster.members.len()).unwrap_or(u16::MAX) - 1;
        Ports {
            peers: (
                first.control_port,
                first.control_port + last + u16::from(self.cluster.options.witness),
            ),
            postgres: (first.pg_port, first.pg_port + last),
            members: last + 1,
        }
    }
}

impl System for Environment<'_> {
    fn names(&self) -> Vec<String> {
        self.cluster.members.iter().map(|member| member.name.clone()).collect()
    }

    fn recovery_limit(&self) -> Duration {
        RECOVERY_LIMIT
    }

    async fn wait_until_healthy(&self) -> Result<usize> {
        self.cluster.wait_for_voters().await?;
        if self.has_consumer {
            self.cluster.settle_quietly().await?;
            howdah_tests::clients::subscriber::wait_for_copies(self.cluster).await?;
        }
        let leader = self.cluster.settle_quietly().await?;
        ensure!(
            self.copies.is_none_or(|before| before == self.cluster.copies()),
            "a member has copied the data without need"
        );
        if let Some(before) = self.epoch {
            ensure!(
                self.cluster.status_of(leader).await?.epoch == before,
                "the leader has lost its lease, although it could reach a majority:\n{}",
                self.cluster.howdah(&["explain"])?
            );
        }
        Ok(leader)
    }

    async fn candidate(&self, wanted: usize) -> Result<usize> {
        candidate(self.cluster, wanted).await
    }

    async fn inject(
        &mut self,
        fault: Nemesis,
        index: usize,
        length: Duration,
        rng: &mut SeededRng,
    ) -> Result<Option<String>> {
        let (ports, names) = (self.ports(), self.names());
        let second = match self.net {
            Some(net) if fault.allows_second_fault() => {
                SecondFault::draw(&ports, &names, net, length, rng)?.map(|second| (second, net))
            }
            _ => None,
        };
        // A second fault can interrupt a rewind.
        self.copies = (!fault.may_cause_copy() && second.is_none()).then(|| self.cluster.copies());
        let before = self.cluster.status_of(self.cluster.leader().await?).await?;
        let keeps_leader = fault.must_cause_no_failover(before.leader == names[index]);
        self.epoch = (keeps_leader && second.is_none()).then_some(before.epoch);
        let Some((second, net)) = second else {
            return fault.inject(self, index, length, rng).await.map(|()| None);
        };
        let (one, other) = tokio::join!(fault.inject(self, index, length, rng), second.inject(net));
        one.and(other)?;
        Ok(Some(second.name))
    }
}
