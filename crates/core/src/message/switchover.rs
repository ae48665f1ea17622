//! Why a leader refuses a switchover before it stops the writes.

use std::fmt::{Display, Formatter, Result};

use super::duration;
use crate::member::decide::Unprepared;

impl Display for Unprepared {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::CheckpointFailed(cause) => write!(f, "the checkpoint has failed: {}", cause.0),
            Self::ReplayStopped { candidate, time } => write!(
                f,
                "{candidate} is behind, and has replayed no WAL for {}; `howdah doctor` shows why",
                duration(*time)
            ),
        }
    }
}
