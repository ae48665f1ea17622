//! What a client receives while an operation is carried out.

use crate::cluster::Event;
use crate::cluster::activity::sequence::{self, SequenceTask};
use crate::cluster::operation::{OperationError, Success};
use crate::forecast::Check;
use crate::ids::{Epoch, MemberName};
use crate::status::{CopyProgress, MemberState};

/// A step of an operation, reported while it is carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProgressStep {
    HandoverRequested {
        from: MemberName,
        to: MemberName,
    },
    /// The candidate of a switchover reads the pages that the leader has in memory.
    Warming {
        member: MemberName,
        read_bytes: u64,
        total_bytes: u64,
    },
    EpochEndRequested {
        epoch: Epoch,
    },
    /// A failover has given up this much archived WAL.
    ArchiveLeftBehind {
        bytes: u64,
    },
    RebuildStarted {
        member: MemberName,
    },
    /// What the member reports while its data is replaced.
    MemberProgress {
        member: MemberName,
        state: MemberState,
        progress: Option<CopyProgress>,
        remaining_s: Option<u64>,
    },
    RestartStarted {
        member: MemberName,
    },
    PauseRequested,
    FenceRequested {
        member: MemberName,
        fenced: bool,
    },
    PasswordsRecorded,
    /// The client of a drill commits on this leader.
    DrillWrites(MemberName),
    /// The leader of a drill has killed its PostgreSQL, and is silent.
    DrillFails(MemberName),
    DrillAwaitsReturn(MemberName),
    /// What `howdah apply` does now.
    Applying(String),
    /// A remark of `howdah upgrade`.
    Upgrading(String),
    /// What a promotion waits for.
    AwaitsSource(crate::cluster::standby_cluster::StandbyRefusal),
}

/// What a client receives while an operation is carried out.
#[derive(Clone, Debug)]
pub enum Progress {
    Step(ProgressStep),
    /// An event in the replicated log during the operation.
    Event(Box<Event>),
    /// The preconditions, which are the result of a dry run.
    Checks(Vec<Check>),
    Ended(Ending),
}

#[derive(Clone, Debug)]
pub struct Ending {
    pub result: Result<Success, OperationError>,
    /// The leader at the end of the operation.
    pub leader: Option<MemberName>,
}

impl sequence::SequenceStep {
    /// The message for a client when the step has begun.
    pub fn announcement(&self) -> Option<ProgressStep> {
        match (self.start.as_ref()?.switchover.clone(), &self.task) {
            (Some((from, to)), _) => Some(ProgressStep::HandoverRequested { from, to }),
            (None, SequenceTask::RestartPostgres { .. }) => {
                Some(ProgressStep::RestartStarted { member: self.member.clone() })
            }
            (None, _) => None,
        }
    }
}
