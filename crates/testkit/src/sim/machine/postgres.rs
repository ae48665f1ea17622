//! What a simulated server does: start, promote, rewind, copy its data, and hand over.

use howdah_core::cluster::sync::CommitQuorum;
use howdah_core::member::host::{Answer, Start};
use howdah_core::text::Diagnostic;
use howdah_core::{Ballot, Epoch, MemberName, Position, Timeline};

use super::host::{Files, Server, reading};
use super::requests::{Result, SYSTEM, refused};
use crate::sim::Sim;

impl Sim {
    pub(crate) fn promote_late(&mut self) {
        let now = self.now;
        let due = self.machines.iter().filter_map(|(name, machine)| {
            let server = machine.server.as_ref().filter(|server| server.in_recovery)?;
            let (_, timeline) = server.promotes_at.filter(|(at, _)| *at <= now)?;
            Some((name.clone(), timeline))
        });
        for (name, timeline) in due.collect::<Vec<_>>() {
            self.record(format!("{name}: the promotion took effect late"));
            // The promotion no longer belongs to an epoch.
            let _ = self.promote(&name, None, timeline);
        }
    }

    pub(crate) fn start(&mut self, name: &MemberName, start: &Start) -> Result {
        let has_source =
            start.upstream.as_ref().is_some_and(|from| self.serves(&from.leader, name).is_ok());
        let libraries = self.libraries_for(name).cloned();
        let (now, off) = (self.now, !self.state.may_be_synchronous());
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        if machine.server.is_some() {
            return Err(refused("PostgreSQL is already running"));
        }
        if machine.disk.incomplete || machine.disk.system.is_none() {
            let what = format!("{name} starts PostgreSQL with missing or incomplete data");
            self.fail(what);
            return Ok(Answer::Done);
        }
        if now < machine.unmounted_until {
            self.fail(format!("{name} starts PostgreSQL without its tablespace"));
            return Ok(Answer::Done);
        }
        if machine.disk.is_inconsistent && !has_source {
            return Err(refused("PostgreSQL has made no progress"));
        }
        let lease = &mut machine.guard.lease;
        if let Some(epoch) = start.primary_epoch {
            lease.authority(epoch, reading(now)).map_err(refused)?;
            machine.guard.support.permits(epoch, now).map_err(refused)?;
        } else if let Some(armed) = lease.armed().filter(|_| !start.holds_lease) {
            lease.disarm(armed.epoch, armed.renewals, reading(now)).map_err(refused)?;
        }
        machine.libraries = libraries;
        machine.servers_started += 1;
        (machine.disk.shut_down, machine.disk.is_clean) = (false, false);
        machine.disk.was_writable = start.primary_epoch.is_some();
        machine.disk.files = Files { upstream: start.upstream.clone(), ..Files::default() };
        let pid = machine.servers_started;
        machine.server = Some(Server {
            pid,
            in_recovery: start.primary_epoch.is_none(),
            files: machine.disk.files.clone(),
            primary_epoch: start.primary_epoch,
            commits: if off { CommitQuorum::none() } else { CommitQuorum::blocked() },
            checks_standbys: !off,
            primary_since: machine.disk.wal.end,
            ..Server::default()
        });
        Ok(Answer::Started { pid })
    }

    pub(crate) fn promote(
        &mut self,
        name: &MemberName,
        epoch: Option<Epoch>,
        timeline: Timeline,
    ) -> Result {
        let standby = self.server(name).is_some_and(|server| server.in_recovery);
        if !standby {
            return Err(refused("PostgreSQL is not in recovery"));
        }
        // A late promotion, or one by hand, has no epoch. Its timeline does not count as used, because a later grant
        // can reserve the same number.
        if epoch.is_some_and(|epoch| self.used_timelines.insert(timeline, epoch).is_some()) {
            self.fail(format!("{name} starts timeline {timeline}, which was used before"));
        }
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        let Some(server) = &mut machine.server else { return Ok(Answer::Done) };
        machine.disk.wal.fork(timeline);
        // A promotion comes after the consistent point.
        (machine.disk.was_writable, machine.disk.is_inconsistent) = (true, false);
        (server.in_recovery, server.primary_epoch, server.promotes_at) = (false, epoch, None);
        (server.files.upstream, server.primary_since) = (None, machine.disk.wal.end);
        (server.streaming, server.report) = (false, None);
        Ok(Answer::Done)
    }

    pub(crate) fn server_status(&self, name: &MemberName) -> Answer {
        Answer::Status(Box::new(self.machines[name].status().unwrap_or_default()))
    }

    pub(crate) fn serves(
        &self,
        source: &MemberName,
        name: &MemberName,
    ) -> std::result::Result<(), Diagnostic> {
        let (source, now) = (&self.machines[source], self.now);
        let serves =
            source.serves(now) && !source.is_frozen(now) && !self.machines[name].is_cut(now);
        let serves = serves && source.disk.wal.system == self.machines[name].disk.wal.system;
        if serves { Ok(()) } else { Err(refused("the source is unavailable")) }
    }

    pub(crate) fn rewind(
        &mut self,
        name: &MemberName,
        source: &MemberName,
        fork: Position,
    ) -> Result {
        self.serves(source, name)?;
        // pg_rewind does not rely on `fork`: it loses its connection, or finds the new fork point.
        if self.machines[name].rewinds_in < self.restores.epoch {
            return Err(refused("the source was restored"));
        }
        let mut wal = self.machines[name].disk.wal.clone();
        wal.rewind(fork);
        if !wal.is_prefix_of(&self.machines[source].disk.wal) {
            // The same applies if the source has returned from a snapshot, and leads in a later epoch.
            if self.outsiders.has_rolled_back && self.machines[name].rewinds_in < self.state.epoch()
            {
                return Err(refused("the source was restored"));
            }
            self.fail(format!("{name} is rewound to {fork}, which {source} does not have"));
        }
        // pg_rewind also copies the WAL of its source, which the next leader may lack.
        let copies_wal = self.workload.is_realistic();
        let wal = if copies_wal { self.machines[source].disk.wal.clone() } else { wal };
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.wal = wal;
            machine.disk.is_inconsistent = copies_wal;
            (machine.disk.incomplete, machine.disk.shut_down) = (false, false);
        }
        Ok(Answer::Done)
    }

    pub(crate) fn copy(&mut self, name: &MemberName, source: &MemberName) -> Result {
        if source == name {
            return self.copy_source(name);
        }
        // A standby can be copied, too.
        let (from, now) = (&self.machines[source], self.now);
        if !from.is_reachable(now) || from.is_frozen(now) || self.machines[name].is_cut(now) {
            return Err(refused("the source is unavailable"));
        }
        if from.disk.system_identifier()
            != self.applied_by(name).and_then(|it| it.system_identifier())
            && self.upgrades.are_random
        {
            return Err(refused("the source has another system identifier"));
        }
        if self.script.fails_kind(name, "Transfer") {
            return Ok(Answer::CopyBroke(refused("simulated")));
        }
        let wal = self.machines[source].disk.wal.clone();
        if let Some(machine) = self.machines.get_mut(name) {
            machine.disk.copy = Some(wal);
        }
        Ok(Answer::Copied { wal_saved: true })
    }

    pub(crate) fn use_copy(&mut self, name: &MemberName, keep_old: bool) -> Result {
        let disk = self.machines.get_mut(name).map(|machine| &mut machine.disk);
        let Some((wal, disk)) = disk.and_then(|disk| Some((disk.copy.take()?, disk))) else {
            return Err(refused("no copy"));
        };
        let (had_data, is_other) = (disk.system.is_some(), disk.wal.writer != wal.writer);
        (disk.system, disk.wal, disk.is_inconsistent) = (Some(SYSTEM), wal, false);
        (disk.incomplete, disk.shut_down, disk.damaged, disk.is_clean) =
            (false, false, false, false);
        if had_data && keep_old {
            self.record(format!("{name}: its old data is kept"));
        } else if had_data && is_other {
            self.fail(format!("{name} deletes data that another primary has written"));
        }
        Ok(Answer::Done)
    }

    pub(crate) fn compare_wal(&self, name: &MemberName, source: &MemberName) -> Result {
        self.serves(source, name)?;
        let writer = |name| self.machines[name].disk.wal.writer;
        Ok(Answer::SameWal(Some(writer(name) == writer(source))))
    }

    /// Stops the primary. As in a fast shutdown, the target receives the remaining WAL first, if it is connected.
    pub(crate) fn hand_over(&mut self, name: &MemberName, to: &MemberName) -> Result {
        let catches_up = !self.goes_wrong(4);
        let (now, delay) = (self.now, self.steps(0, 2));
        let wal = self.machines[name].disk.wal.clone();
        if let Some(target) = self.machines.get_mut(to)
            && catches_up
            && target.connected(now)
            && target.streams_from(name)
        {
            target.disk.wal = wal.clone();
        }
        if let Some(machine) = self.machines.get_mut(name) {
            machine.shut_down(now, delay);
        }
        let target = &self.machines[to];
        let reached = target.disk.wal.end == wal.end && target.server.is_some();
        let status = target.agent.as_ref().map(|agent| agent.member.status());
        let Some(status) = status.filter(|_| reached) else {
            return Err(refused("the target did not receive the last WAL"));
        };
        let ballot = Ballot {
            incarnation: status.incarnation,
            data_id: status.data_id,
            position: wal.end,
            priority: 1,
            ..Ballot::default()
        };
        Ok(Answer::HandedOver { end: wal.end.lsn, ballot: Box::new(ballot) })
    }
}
