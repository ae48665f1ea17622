//! Limits the log messages about rejected clients, so that a flood of connections does not flood the log.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

const MIN_INTERVAL: Duration = Duration::from_secs(10);

/// The time of the last message, and the number of messages that were suppressed since then.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<(Option<Instant>, u64)>);

impl LogThrottle {
    /// Logs a warning, and how many warnings were suppressed before it. If the last one was logged less than 10 s ago,
    /// the warning is suppressed.
    pub fn warn(&self, text: &str) {
        let mut last = self.0.lock();
        if last.0.is_some_and(|at| at.elapsed() < MIN_INTERVAL) {
            last.1 += 1;
            return;
        }
        let suppressed = std::mem::take(&mut last.1);
        last.0 = Some(Instant::now());
        tracing::warn!(suppressed, "{text}");
    }
}
