//! Fetches of WAL during an election, and the check that no election discards commits that it could have fetched.

use std::collections::BTreeMap;
use std::time::Duration;

use howdah_core::cluster::plans::fetch::{Donor, Fetch};

use howdah_core::member::host::Answer;
use howdah_core::{BootInstant, ClusterState, MemberName};

use super::requests::{Result, refused};
use crate::sim::Sim;

/// After this time, all members must know what a member can provide.
const KNOWN_AFTER: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, Default)]
pub(crate) struct Donors {
    /// Since when each member has been reachable and undisturbed, with data of the cluster.
    steady_since: BTreeMap<MemberName, BootInstant>,
    /// In the open election, a fetch or a ballot may have failed or been slow, a member may have lacked a status,
    /// or the feature level has permitted no fetch.
    is_disturbed: bool,
}

impl Sim {
    pub(crate) fn fetch_wal(&mut self, fetch: &Fetch) -> Result {
        let Some(Donor { name, data_id }) = &fetch.donor else {
            return self.fetch_archived_wal(fetch);
        };
        let (donor, own) = (&self.machines[name], &self.machines[&fetch.candidate]);
        if !donor.connected(self.now)
            || own.is_cut(self.now)
            || donor.disk.identity.data_id != *data_id
        {
            return Err(refused("the donor is unavailable"));
        }
        let mut wal = donor.disk.wal.clone();
        if !wal.holds(fetch.to.timeline, fetch.to.lsn)
            || wal.system != own.disk.wal.system
            || donor.disk.is_inconsistent
        {
            return Err(refused("the donor lacks this WAL"));
        }
        let mut end = fetch.to;
        if end.timeline == fetch.from.timeline && self.goes_wrong(8) {
            end.lsn.0 -= end.lsn.bytes_since(fetch.from.lsn) / 2;
        }
        wal.rewind(end);
        if let Some(machine) = self.machines.get_mut(&fetch.candidate) {
            machine.disk.fetched = Some(wal);
        }
        Ok(Answer::Fetched(end))
    }

    pub(crate) fn add_wal(&mut self, name: &MemberName) -> Result {
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        let wal = machine.disk.fetched.take().ok_or_else(|| refused("no WAL was fetched"))?;
        if machine.server.is_some() {
            self.fail(format!("{name} adds WAL while PostgreSQL runs"));
        } else if machine.disk.wal.is_prefix_of(&wal) {
            (machine.disk.wal, machine.disk.is_clean) = (wal, false);
        } else if !wal.is_prefix_of(&machine.disk.wal) {
            self.fail(format!("{name} adds WAL that does not continue its own"));
        }
        Ok(Answer::Done)
    }

    /// Called in each step.
    pub(crate) fn observe_donors(&mut self) {
        let now = self.now;
        let mut is_disturbed = self.faults_active;
        for (name, machine) in &self.machines {
            let is_steady = machine.can_send(now)
                && now
                    >= machine
                        .guard
                        .hangs_until
                        .max(machine.full_until)
                        .max(machine.unmounted_until)
                && machine.server.as_ref().is_none_or(|server| !server.hung)
                && machine.agent.as_ref().is_some_and(|agent| !agent.is_stopping);
            if !is_steady {
                self.donors.steady_since.remove(name);
            } else if !self.donors.steady_since.contains_key(name) {
                self.donors.steady_since.insert(name.clone(), now);
            }
            is_disturbed |= machine.agent.is_some() && !self.is_known_donor(name);
        }
        // An operator's request begins a new attempt, however the election has gone so far.
        let is_blocked =
            |open| howdah_core::cluster::rules::election::count(&self.state, open).winner.is_err();
        self.donors.is_disturbed = self.state.election.as_ref().is_some_and(|open| {
            is_disturbed
                || self.has_long_work()
                || self.lacks_statuses()
                || self.donors.is_disturbed
                    && (self.report.exception.is_none() || !is_blocked(open))
        });
    }

    fn is_known_donor(&self, name: &MemberName) -> bool {
        self.donors
            .steady_since
            .get(name)
            .is_some_and(|since| self.now.since(*since) >= KNOWN_AFTER)
    }

    /// The simulated network can lose all statuses for a while.
    fn lacks_statuses(&self) -> bool {
        let mut reports = self
            .machines
            .values()
            .filter_map(|machine| machine.agent.as_ref())
            .flat_map(|agent| &agent.peers);
        reports.any(|(name, report)| {
            self.is_known_donor(name)
                && self.now.since(report.received_at) >= self.timings.status_every
        })
    }

    /// Called after an election, with or without an accepted loss, has granted the lease.
    pub(crate) fn check_fetched(&mut self, before: &ClusterState, winner: &MemberName) {
        let can_fetch = self.lasting.can_lead(winner) && self.reach_of(winner).is_some();
        if self.donors.is_disturbed || !can_fetch || self.chance.is_script() {
            return;
        }
        let wal = &self.machines[winner].disk.wal;
        let donor = before.members.keys().find(|name| {
            let other = &self.machines[*name].disk.wal;
            self.reach_of(name).is_some()
                && wal.is_prefix_of(other)
                && !self.machines[*name].disk.is_inconsistent
                && before.timelines.last_on_chain(other.end, &other.history) == Some(other.end)
                && self.evidence.timeline_lost_with(wal, other).is_some()
        });
        if let Some(donor) = donor {
            self.fail(format!(
                "{winner} wins without acknowledged commits that it could have fetched from {donor}"
            ));
        }
    }
}
