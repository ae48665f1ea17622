//! Counts the repairs since a member last streamed or was the primary, so that those which do not help come to an end.

use std::time::Duration;

use crate::ids::BootInstant;

/// A copy that an operator has requested is given up after this number of failures, which take about 6 s.
const FAILURES_MAX: u32 = 6;
/// It is given up earlier if the failures put load on the leader.
const USELESS_MAX: usize = 2;

#[derive(Clone, Debug, Default)]
pub struct Copies {
    /// Failures of other jobs do not reset this number.
    pub failed: u32,
    /// See `LocalView::useless_copies`.
    pub useless: Vec<BootInstant>,
    /// See `LocalView::leader_is_full`.
    pub leader_is_full: bool,
    /// See `LocalView::failed_rewinds`.
    pub failed_rewinds: u32,
    /// When the last of those has failed.
    rewind_failed_at: Option<BootInstant>,
    /// The running job fails for a cause that a copy would not remove.
    pub is_excused: bool,
    /// See `LocalView::has_restarted_for_wal`.
    pub has_restarted: bool,
}

impl Copies {
    /// Called when the member streams or leads, when another member leads, and when an operator requests a copy.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    /// Failures within `spacing` count as one, so that a brief disturbance does not cost a copy (rule B3).
    pub fn rewind_has_failed(&mut self, now: BootInstant, spacing: Duration) {
        if self.rewind_failed_at.is_none_or(|at| now.since(at) >= spacing) {
            self.failed_rewinds += 1;
            self.rewind_failed_at = Some(now);
        }
    }

    /// Called while the leader has just failed, which explains the failures of the repairs.
    pub fn excuse(&mut self) {
        self.useless.clear();
        self.failed_rewinds = 0;
    }

    /// Whether the member should continue with its present data, although an operator has requested a copy.
    pub fn request_has_failed(&self) -> bool {
        self.failed >= FAILURES_MAX || self.useless.len() >= USELESS_MAX
    }
}
