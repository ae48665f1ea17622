//! A take-over: at first, another program runs a primary and its standbys, and stops and starts them at any time.

use std::time::Duration;

use howdah_core::{Bootstrap, Lsn, MemberName, Position, Timeline};

use crate::sim::Sim;
use crate::sim::machine::requests::SYSTEM;

/// After this time, the other program only stops servers.
const HESITATION: Duration = Duration::from_secs(15);
const LIMIT: Duration = Duration::from_secs(60);

impl Sim {
    /// Runs until the cluster has its first data, which must be that of the former primary.
    pub(crate) fn take_over(&mut self) {
        if !self.outsiders.takes_over {
            return;
        }
        let (primary, begin) = (self.any_member(), self.now);
        for (name, machine) in &mut self.machines {
            let disk = &mut machine.disk;
            (disk.system, disk.in_use, disk.was_writable) = (Some(SYSTEM), true, *name == primary);
            disk.wal.end = Position { timeline: Timeline(1), lsn: Lsn(0x0300_0000) };
        }
        self.note_situation(&primary, "its primary is taken over");
        while self.state.leader.is_none() && self.now.since(begin) < LIMIT {
            self.run_other_servers(&primary, self.now.since(begin) < HESITATION);
            self.step();
        }
        let leader = self.state.leader.as_ref().map(|record| record.holder.clone());
        if let Some((name, _)) = self.machines.iter().find(|(_, machine)| machine.disk.in_use) {
            self.fail(format!("the cluster has a leader while another server runs on {name}"));
        } else if leader.as_ref() != Some(&primary) {
            self.fail(format!("the take-over has moved the primary from {primary} to {leader:?}"));
        }
    }

    /// Howdah cannot notice in time a server that is started after the grant, so none is.
    fn run_other_servers(&mut self, primary: &MemberName, may_start: bool) {
        let (name, acts) = (self.any_member(), self.chance.once_in(5));
        let may_start = may_start && self.state.bootstrap == Bootstrap::Pending;
        if let Some(machine) = self.machines.get_mut(&name).filter(|_| acts) {
            machine.disk.in_use = !machine.disk.in_use && may_start;
        }
        let source = &self.machines[primary].disk;
        if source.in_use {
            let end = Lsn(source.wal.end.lsn.0 + 100);
            let running = self.machines.values_mut().filter(|machine| machine.disk.in_use);
            running.for_each(|machine| machine.disk.wal.end.lsn = end);
        }
    }
}
