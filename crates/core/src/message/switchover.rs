//! Why a leader refuses a switchover before it stops the writes.

use std::fmt::{Display, Formatter, Result};

use super::{duration, precise_duration};
use crate::decide::Unprepared;
use crate::ids::millis;

impl Display for Unprepared {
    fn fmt(&self, f: &mut Formatter<'_>) -> Result {
        match self {
            Self::CheckpointFailed(cause) => write!(f, "the checkpoint has failed: {}", cause.0),
            Self::ReplayStopped { candidate, time } => write!(
                f,
                "{candidate} is behind, and has replayed no WAL for {}; `howdah doctor` shows why",
                duration(*time)
            ),
            Self::TooSlow { candidate, took } => write!(
                f,
                "a checkpoint and its replay on {candidate} take {}, and writes would stop for about as long; try again \
                 when less is written, or accept this with `howdah failover`",
                precise_duration(millis(*took))
            ),
        }
    }
}
