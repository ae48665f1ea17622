//! A procedure that the log stores as a list of steps, such as a rolling restart. A cluster runs one at a time.

use serde::{Deserialize, Serialize};

use crate::cluster::operation::{LocalRefusal, Operation, OperationError, Success, WaitingFor};
use crate::cluster::{Audit, ClusterState};
use crate::ids::{MemberName, WallTime};

/// `Ok(None)` if the step has only waited, or had nothing to do.
pub type StepResult = Result<Option<Success>, OperationError>;

/// The state keeps a sequence after its end, until the next one begins, so that a client can read the results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sequence {
    /// One more than the id of the previous sequence.
    pub id: u64,
    pub kind: SequenceKind,
    pub steps: Vec<SequenceStep>,
    /// When the sequence began, or when one of its steps last began or ended.
    #[serde(default)]
    pub progressed_at: WallTime,
    /// The command that began it. The audit log records the steps under the same caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SequenceStep {
    pub member: MemberName,
    pub task: SequenceTask,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<StepStart>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<StepResult>,
}

/// What a member records before it acts, so that its next agent can tell whether the action has taken effect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepStart {
    pub at: WallTime,
    /// The start time of the agent that may act.
    pub agent: WallTime,
    /// The value that the action changes, such as the start time of PostgreSQL, or the epoch.
    pub before: u64,
    /// How often PostgreSQL had already failed to start.
    pub failures: u32,
    /// The leader and the candidate of a switchover. It is requested in the same entry of the log, and thus only once.
    pub switchover: Option<(MemberName, MemberName)>,
}

impl SequenceStep {
    pub fn new(member: &MemberName, task: SequenceTask) -> Self {
        Self { member: member.clone(), task, start: None, result: None }
    }
}

impl Sequence {
    /// The sequence that follows `previous`.
    pub fn after(previous: Option<&Self>, kind: SequenceKind, steps: Vec<SequenceStep>) -> Self {
        let id = previous.map_or(0, |sequence| sequence.id).wrapping_add(1);
        Self { id, kind, steps, progressed_at: WallTime::default(), audit: None }
    }

    /// The index of the step whose failure has ended the sequence.
    pub fn stopped_at(&self) -> Option<usize> {
        let stops =
            |step: &SequenceStep| matches!(&step.result, Some(Err(why)) if self.kind.stops_at(why));
        self.steps.iter().position(stops)
    }

    /// The failure that has ended the sequence.
    pub fn failure(&self) -> Option<&OperationError> {
        self.steps.get(self.stopped_at()?)?.result.as_ref()?.as_ref().err()
    }

    /// The index of the step that is in progress; `None` if the sequence has ended.
    pub fn position(&self) -> Option<usize> {
        if self.stopped_at().is_some() {
            return None;
        }
        self.steps.iter().position(|step| step.result.is_none())
    }

    /// The members that are not restarted if the step with this index fails.
    pub fn restarts_after(&self, index: usize) -> impl Iterator<Item = &MemberName> {
        let later = self.steps.iter().skip(index + 1);
        later.filter(|step| step.task.is_restart()).map(|step| &step.member)
    }
}

impl ClusterState {
    /// The sequence that is in progress.
    pub fn running_sequence(&self) -> Option<&Sequence> {
        self.sequence.as_ref().filter(|sequence| sequence.position().is_some())
    }

    /// The member that the present step is to make the leader.
    pub fn awaited_leader(&self) -> Option<&MemberName> {
        let sequence = self.running_sequence()?;
        let step = sequence.steps.get(sequence.position()?)?;
        (step.task == SequenceTask::TakeOver).then_some(&step.member)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SequenceKind {
    Restart,
    ScheduledRestart,
    RollingRestart,
    AgentRestart,
}

impl SequenceKind {
    /// Whether this failure of a step ends the sequence. It usually does, because the cause may be common to all members.
    /// A plain restart continues after a member whose PostgreSQL it could not reach.
    pub fn stops_at(self, failure: &OperationError) -> bool {
        let was_out_of_reach = matches!(
            failure,
            OperationError::MemberUnreachable { .. }
                | OperationError::NoSuchMember { .. }
                | OperationError::RefusedByMember(LocalRefusal::Fenced)
        );
        !(was_out_of_reach && matches!(self, Self::Restart | Self::ScheduledRestart))
    }
}

/// What the member of a step must achieve.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SequenceTask {
    /// If the member leads, it switches over to the best candidate, and becomes a standby that streams.
    HandOver,
    /// If the member does not lead, the leader switches over to it.
    TakeOver,
    /// The member streams, or leads.
    CatchUp,
    /// As a standby, the member has replayed the WAL that the leader had written when the step began.
    Replay,
    RestartPostgres {
        /// 0 for the cluster's limit for a start.
        timeout_ms: u64,
        /// If this is set, only the server that started at this time is restarted. A later one has the new settings.
        only: Option<WallTime>,
    },
    /// `was_ready`: the step lasts until the member is ready again.
    RestartAgent { was_ready: bool },
}

impl SequenceTask {
    pub fn is_restart(&self) -> bool {
        matches!(self, Self::RestartPostgres { .. } | Self::RestartAgent { .. })
    }

    /// Whether only an admin may begin a sequence with this task.
    pub fn needs_admin(&self) -> bool {
        matches!(self, Self::RestartAgent { .. })
    }

    /// The entry of the audit log for a step that has changed something, or has failed.
    pub fn operation(&self, member: &MemberName) -> Operation {
        let member = member.0.clone();
        match self {
            Self::HandOver => Operation::Switchover { candidate: None },
            Self::TakeOver => Operation::Switchover { candidate: Some(member) },
            Self::CatchUp | Self::Replay | Self::RestartPostgres { .. } => {
                Operation::Restart { member }
            }
            Self::RestartAgent { .. } => Operation::RestartAgent { member },
        }
    }

    pub(crate) fn waiting_for(&self, member: &MemberName) -> WaitingFor {
        let member = member.clone();
        match self {
            Self::HandOver | Self::TakeOver => WaitingFor::NewLeader,
            Self::CatchUp | Self::Replay => WaitingFor::CatchUp { member },
            _ if self.is_restart() => WaitingFor::Restart { member },
            _ => WaitingFor::Step { member },
        }
    }
}
