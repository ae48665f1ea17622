//! Processes the beginning and the end of checkpoints.

use super::super::host::ServerStatus;
use super::Postgres;
use super::checkpoints::{Checkpoints, Running};
use crate::cluster::activity::job::Job;
use crate::ids::{BootInstant, Lsn};
use crate::text::Diagnostic;

impl Postgres {
    /// Whether a checkpoint is running, and the previous one has not failed.
    pub fn works_on_checkpoint(&self) -> bool {
        self.server.checkpoints.running.is_some() && self.server.checkpoints.failed_at.is_none()
    }

    pub fn checkpoints(&mut self) -> &mut Checkpoints {
        &mut self.server.checkpoints
    }

    /// Returns the process id of the server.
    pub fn checkpoint_begins(&mut self, now: BootInstant) -> Option<i32> {
        let pid = self.server.pid?;
        let running = Running { since: now, may_be_first: self.primary_prepared };
        self.server.checkpoints.running = Some(running);
        Some(pid)
    }

    /// Rewinds and copies wait for the first checkpoint of a primary, so its failure is reported as that of the preparation.
    pub fn checkpoint_ended(&mut self, end: Result<Lsn, Diagnostic>, now: BootInstant) {
        let is_awaited = self.primary_prepared && !self.server.checkpoints.has_first;
        let has_other_failure =
            self.failed.as_ref().is_some_and(|failure| failure.job != Job::Prepare);
        match &end {
            _ if !is_awaited || has_other_failure => {}
            Ok(_) => self.failed = None,
            Err(why) => self.job_failed(Job::Prepare, why.clone(), now),
        }
        self.server.checkpoints.ended(end, now);
    }

    pub fn quorum_needs_checkpoint(&mut self, status: ServerStatus, now: BootInstant) {
        self.server.checkpoints.is_needed_for_quorum = true;
        self.set_status(status, now);
    }
}
