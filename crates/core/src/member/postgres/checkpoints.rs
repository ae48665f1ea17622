//! The checkpoints that a member requests. One can take minutes, so it is not a job, and delays no other decision.

use std::time::Duration;

use crate::ids::{BootInstant, Lsn};
use crate::text::Diagnostic;

/// The checkpoints of the running server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Checkpoints {
    pub running: Option<Running>,
    /// A checkpoint was completed since the server became the primary.
    pub has_first: bool,
    /// The commit quorum is set, but can be proven only after a checkpoint.
    pub is_needed_for_quorum: bool,
    /// When the last one failed.
    pub failed_at: Option<BootInstant>,
    /// Those that have ended since a restart, a switchover or a stop was requested.
    pub rounds: Vec<Round>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Running {
    pub since: BootInstant,
    /// It began on a primary that has its roles and slots.
    pub may_be_first: bool,
}

/// A checkpoint before a shutdown. Before a switchover, the round lasts until the candidate has replayed it, and so takes
/// about as long as these two steps would interrupt the writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub began: BootInstant,
    pub checkpoint_ended: BootInstant,
    /// The end of the WAL after the checkpoint, or why the checkpoint has failed.
    pub end: Result<Lsn, Diagnostic>,
    /// How far the candidate has replayed, and since when.
    pub replayed: (Lsn, BootInstant),
    /// `None` until the candidate has reached `end`.
    pub took: Option<Duration>,
}

impl Checkpoints {
    /// `end`: the end of the WAL afterwards.
    pub(super) fn ended(&mut self, end: Result<Lsn, Diagnostic>, now: BootInstant) {
        let Some(running) = self.running.take() else { return };
        self.failed_at = end.is_err().then_some(now);
        self.has_first |= running.may_be_first && end.is_ok();
        self.is_needed_for_quorum &= end.is_err();
        let began = running.since;
        let replayed = (Lsn(0), now);
        self.rounds.push(Round { began, checkpoint_ended: now, end, replayed, took: None });
    }

    /// Called with the position that the candidate of the pending switchover has replayed.
    pub(crate) fn candidate_replayed(&mut self, lsn: Lsn, now: BootInstant) {
        let Some(round) = self.rounds.last_mut().filter(|round| round.took.is_none()) else {
            return;
        };
        if lsn > round.replayed.0 {
            round.replayed = (lsn, now);
        }
        if round.end.as_ref().is_ok_and(|end| lsn >= *end) {
            round.took = Some(now.since(round.began));
        }
    }
}
