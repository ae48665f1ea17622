//! How far a backup, a restore or a drill has got.

use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    StoringFiles,
    RestoringFiles,
    ReplayingWal,
    CheckingData,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskProgress {
    pub phase: Phase,
    /// Of this phase.
    pub percent: u32,
    /// Until the end of this phase.
    pub remaining_s: Option<u64>,
}

/// The seconds until `total` is reached, if the work continues at the rate that it had so far.
pub fn remaining_s(elapsed: Duration, done: u64, total: u64) -> Option<u64> {
    // The first small files say nothing about the rate.
    if done < total / 100 && elapsed < Duration::from_secs(30) {
        return None;
    }
    let ms =
        (elapsed.as_millis() * u128::from(total.saturating_sub(done))).checked_div(done.into())?;
    u64::try_from(ms.div_ceil(1000)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_unknown_until_something_is_done() {
        let remaining =
            [0, 25, 100, 120].map(|done| remaining_s(Duration::from_secs(10), done, 100));
        assert_eq!(remaining, [None, Some(30), Some(0), Some(0)]);
        let early = [1, 60].map(|seconds| remaining_s(Duration::from_secs(seconds), 1, 1001));
        assert_eq!(early, [None, Some(60_000)]);
    }
}
