//! What a simulated host does in a major upgrade.

use howdah_core::cluster::upgrade::{Bundle, FIRST_TIMELINE};
use howdah_core::member::UpgradeStep;
use howdah_core::member::host::Answer;
use howdah_core::{Lsn, MemberName, Position};

use super::host::Disk;
use super::requests::{Result, SYSTEM, refused};
use crate::sim::Sim;
use crate::wal::Wal;

/// The data of the new version, before it is put in use.
#[derive(Clone, Debug)]
pub(crate) struct Staged {
    pub id: u64,
    /// The WAL of the old data when its files were linked or checked.
    pub source: Wal,
    pub wal: Wal,
    pub has_files: bool,
}

/// See `requests::requirements`.
pub(crate) fn requirements(step: UpgradeStep) -> (u64, u64, bool) {
    match step {
        UpgradeStep::Stop => (2, 10, true),
        UpgradeStep::Convert => (10, 40, false),
        UpgradeStep::AddFiles { .. } => (2, 100, false),
        UpgradeStep::Prepare | UpgradeStep::Link => (2, 12, false),
        UpgradeStep::FindCheckpoint
        | UpgradeStep::FindOld
        | UpgradeStep::Swap { .. }
        | UpgradeStep::SwapBack => (1, 3, false),
    }
}

impl Sim {
    pub(crate) fn upgrade_step(&mut self, name: &MemberName, id: u64, step: UpgradeStep) -> Result {
        let is_swap = matches!(step, UpgradeStep::Swap { .. } | UpgradeStep::SwapBack);
        if is_swap && self.machines[name].server.is_some() {
            self.fail(format!("{name} replaces the data of a running server"));
        }
        let Some(Disk { upgraded, previous, wal, is_clean, shut_down, was_writable, .. }) =
            self.machines.get_mut(name).map(|machine| &mut machine.disk)
        else {
            return Ok(Answer::Done);
        };
        match step {
            UpgradeStep::Prepare => {}
            UpgradeStep::Stop => return self.stop_for_upgrade(name),
            UpgradeStep::Convert => return self.convert(name),
            UpgradeStep::FindCheckpoint => {
                return Ok(Answer::Checkpoint(is_clean.then_some(wal.end)));
            }
            UpgradeStep::Link => return self.link(name, id),
            UpgradeStep::AddFiles { .. } => {
                upgraded
                    .as_mut()
                    .filter(|it| it.id == id)
                    .ok_or(refused("no new data"))?
                    .has_files = true;
            }
            UpgradeStep::Swap { keep_old } => {
                let staged = upgraded
                    .take_if(|it| it.id == id && it.has_files)
                    .ok_or(refused("no new data"))?;
                let old = std::mem::replace(wal, staged.wal.clone());
                (*shut_down, *was_writable) = (true, true);
                *previous = keep_old.then(|| (id, old.clone())).or(previous.take());
                if self.upgrades.converted.get(&staged.wal.system) != Some(&old) {
                    self.fail(format!(
                        "{name} uses files with WAL up to {} for the new version",
                        old.end
                    ));
                }
            }
            UpgradeStep::FindOld => return self.find_old(name),
            UpgradeStep::SwapBack => {
                *wal = previous.take_if(|(kept, _)| *kept == id).ok_or(refused("no old data"))?.1;
                (*shut_down, *was_writable) = (false, false);
            }
        }
        Ok(Answer::Done)
    }

    /// As in a fast shutdown, the connected standbys receive the remaining WAL first.
    fn stop_for_upgrade(&mut self, name: &MemberName) -> Result {
        let (now, delay, wal) = (self.now, self.steps(0, 2), self.machines[name].disk.wal.clone());
        if !self.machines[name].is_primary() {
            return Err(refused("PostgreSQL is not running"));
        }
        for other in self.names.clone().iter() {
            let catches_up = !self.goes_wrong(6);
            if let Some(standby) = self.machines.get_mut(other)
                && catches_up
                && standby.streams_from(name)
                && now >= standby.lags_until
            {
                standby.disk.wal = wal.clone();
            }
        }
        self.machines.get_mut(name).into_iter().for_each(|machine| machine.shut_down(now, delay));
        Ok(Answer::Done)
    }

    fn convert(&mut self, name: &MemberName) -> Result {
        let disk = &self.machines[name].disk;
        if !disk.shut_down {
            return Err(refused("PostgreSQL was not shut down cleanly"));
        }
        let (system, end) = (self.upgrades.converted.len() as u64 + 1, disk.wal.end);
        self.upgrades.converted.insert(system, disk.wal.clone());
        Ok(Answer::Bundle(Box::new(Bundle {
            checkpoint: end,
            old_end: end.lsn,
            system_identifier: SYSTEM + system,
            new_end: Lsn(end.lsn.0 + (1 << 24)),
            hash: String::new(),
        })))
    }

    fn link(&mut self, name: &MemberName, id: u64) -> Result {
        let state = self.applied_by(name).cloned().unwrap_or_default();
        let attempt = state
            .upgrades
            .attempt
            .as_ref()
            .filter(|it| it.id == id)
            .ok_or(refused("it has ended"))?;
        let (bundle, leader) =
            attempt.bundle.as_ref().zip(state.held()).ok_or(refused("no bundle"))?;
        let is_up = |name| self.machines.get(name).is_some_and(|it| it.is_up(self.now));
        if leader.holder != *name && !(is_up(&leader.holder) && is_up(name)) {
            return Err(refused("the bundle is unavailable"));
        }
        let Some(machine) = self.machines.get_mut(name) else { return Ok(Answer::Done) };
        let source = machine.disk.wal.clone();
        let wal = Wal {
            end: Position { timeline: FIRST_TIMELINE, lsn: bundle.new_end },
            history: Vec::new(),
            writer: source.writer,
            system: bundle.system_identifier - SYSTEM,
        };
        machine.disk.upgraded =
            Some(Staged { id, source, wal, has_files: !attempt.is_keeper(name) });
        Ok(Answer::Done)
    }

    fn find_old(&self, name: &MemberName) -> Result {
        let last = self
            .applied_by(name)
            .and_then(|it| it.upgrades.last.as_ref())
            .ok_or(refused("no upgrade"))?;
        let disk = &self.machines[name].disk;
        let kept = disk.previous.as_ref().filter(|(id, _)| *id == last.id).map(|(_, wal)| wal);
        let is_old = |wal: &Wal| {
            SYSTEM + wal.system == last.previous.system_identifier
                && wal.end == last.bundle.checkpoint
        };
        match kept.into_iter().chain([&disk.wal]).any(is_old) {
            true => Ok(Answer::Done),
            false => Err(refused("the old data is missing")),
        }
    }
}
