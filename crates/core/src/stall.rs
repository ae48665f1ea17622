//! When work has stalled. Most work of PostgreSQL grows with the data, so only the time without progress is limited.

use std::time::Duration;

use crate::safety_rules::safety_rules;

/// All times are counted from the beginning of the work.
#[derive(Clone, Copy, Debug, Default)]
pub struct StallTimer {
    progressed_after: Duration,
}

impl StallTimer {
    pub fn note_progress(&mut self, elapsed: Duration) {
        if safety_rules().waits_for_progress {
            self.progressed_after = elapsed;
        }
    }

    /// The time to which a limit applies.
    pub fn idle(self, elapsed: Duration) -> Duration {
        elapsed.saturating_sub(self.progressed_after)
    }
}
