//! Operators' commands as typed facts: what was requested, and how it ended.

mod check;

pub use check::{Check, Found, PossibleLoss, Precondition, Unhealthy};
use serde::{Deserialize, Serialize};

use crate::backup::Task;
use crate::command::Rejection;
use crate::eligibility::Ineligible;
use crate::event::Event;
use crate::format1::Format1Text;
use crate::ids::{Epoch, MemberName, WallTime};
use crate::journal::DrillKind;
use crate::level::levels;
use crate::membership::MembershipRefusal;
use crate::procedure::Kind;
use crate::reason::Diagnostic;
use crate::report::MemberState;
use crate::text::clip;
use crate::view::Job;

/// What an operator requested. Names are as the operator wrote them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Switchover {
        candidate: Option<String>,
    },
    Failover {
        candidate: Option<String>,
        allow_data_loss: bool,
        holder_is_stopped: bool,
    },
    Restart {
        member: String,
    },
    Reload {
        member: String,
    },
    Reinit {
        member: String,
    },
    Pause,
    Resume,
    Fence {
        member: String,
    },
    Unfence {
        member: String,
    },
    CreateToken {
        name: String,
        role: String,
    },
    RevokeToken {
        name: String,
    },
    ReplacePasswords,
    EditConfig,
    BackupTask(Task),
    CancelRestore,
    ExportBackupKey,
    Schedule {
        operation: Box<Operation>,
        /// In the format of RFC 3339.
        at: String,
    },
    CancelScheduled(Box<Operation>),
    AddMember {
        member: String,
    },
    RemoveMember {
        member: String,
    },
    Recover,
    RestartAgent {
        member: String,
    },
    Provision,
    Drill(DrillKind),
    BeginProcedure(Kind),
    CancelProcedure,
    EndSession {
        /// Its process, user, database and application.
        session: String,
        /// Only its statement is canceled.
        only_statement: bool,
    },
    #[serde(untagged)]
    Format1(Format1Text),
}

levels!(enum Operation {
    V0_1_0: [Format1],
    V0_2_0: [
        Switchover, Failover, Restart, Reload, Reinit, Pause, Resume, Fence, Unfence, CreateToken,
        RevokeToken, ReplacePasswords, EditConfig, BackupTask(task), CancelRestore, ExportBackupKey,
        Schedule { operation }, CancelScheduled(operation),
    ],
    V0_3_0: [AddMember, RemoveMember, Recover, RestartAgent, Provision, Drill(kind)],
    V0_4_0: [BeginProcedure(kind), CancelProcedure, EndSession],
});

impl Operation {
    /// The names in it, which an operator or a program chose.
    pub(crate) fn names_mut(&mut self) -> Vec<&mut String> {
        match self {
            Self::Switchover { candidate } | Self::Failover { candidate, .. } => {
                candidate.iter_mut().collect()
            }
            Self::Restart { member }
            | Self::Reload { member }
            | Self::Reinit { member }
            | Self::AddMember { member }
            | Self::RemoveMember { member }
            | Self::RestartAgent { member }
            | Self::Fence { member }
            | Self::Unfence { member } => vec![member],
            Self::CreateToken { name, role } => vec![name, role],
            Self::EndSession { session, .. } => vec![session],
            Self::RevokeToken { name } => vec![name],
            Self::Schedule { operation, .. } | Self::CancelScheduled(operation) => {
                operation.names_mut()
            }
            Self::Format1(text) => vec![&mut text.0],
            Self::Pause
            | Self::Resume
            | Self::ReplacePasswords
            | Self::EditConfig
            | Self::Recover
            | Self::Provision
            | Self::Drill(_)
            | Self::BeginProcedure(_)
            | Self::CancelProcedure
            | Self::BackupTask(_)
            | Self::CancelRestore
            | Self::ExportBackupKey => Vec::new(),
        }
    }
}

/// A step of an operation, reported while it is carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    HandoverRequested {
        from: MemberName,
        to: MemberName,
    },
    EpochEndRequested {
        epoch: Epoch,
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
}

/// What a client receives while an operation is carried out.
#[derive(Clone, Debug)]
pub enum Progress {
    Step(Step),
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyProgress {
    pub percent: u32,
    pub bytes: u64,
}

/// The result of an operation that was carried out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Success {
    LeaderChanged {
        leader: MemberName,
        epoch: Epoch,
    },
    Rebuilt {
        member: MemberName,
    },
    RebuildStarted {
        member: MemberName,
    },
    Restarted {
        member: MemberName,
    },
    Reloaded(Reloaded),
    Paused,
    Resumed,
    Fenced {
        member: MemberName,
    },
    Unfenced {
        member: MemberName,
    },
    TokenCreated,
    TokenRevoked,
    PasswordsReplaced,
    SettingsInForce {
        version: u64,
    },
    Scheduled {
        at: String,
    },
    Cancelled,
    /// The events report the result.
    TaskBegun {
        id: u64,
    },
    RestoreCancelled,
    KeyExported,
    MemberAdmitted {
        member: MemberName,
    },
    MemberRemoved {
        member: MemberName,
    },
    Recovered,
    AgentRestarted {
        member: MemberName,
        version: String,
    },
    Provisioned {
        changes: usize,
    },
    DrillPassed {
        outage_ms: u64,
    },
    ProcedureCancelled(Kind),
    SessionEnded,
    StatementCanceled,
}

levels!(enum Success {
    V0_2_0: [
        LeaderChanged, Rebuilt, RebuildStarted, Restarted, Reloaded, Paused, Resumed, Fenced,
        Unfenced, TokenCreated, TokenRevoked, PasswordsReplaced, SettingsInForce, Scheduled,
        Cancelled, TaskBegun, RestoreCancelled, KeyExported,
    ],
    V0_3_0: [MemberAdmitted, MemberRemoved, Recovered, AgentRestarted, Provisioned, DrillPassed],
    V0_4_0: [ProcedureCancelled(kind), SessionEnded, StatementCanceled],
});

/// What a reload of the configuration changed: names of settings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reloaded {
    pub applied: Vec<String>,
    /// PostgreSQL parameters that take effect with the next restart of PostgreSQL.
    pub needs_restart: Vec<String>,
    /// Settings that take effect with the next restart of Howdah.
    pub needs_howdah_restart: Vec<String>,
    /// Settings in `bootstrap` that have no effect, because the cluster has other values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored: Vec<String>,
}

/// Why the configuration was not reloaded.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    /// The configuration has an error, or PostgreSQL could not reload its part.
    #[error("{0}")]
    Invalid(String),
    /// PostgreSQL refuses some parameters or lines. The rest is in force.
    #[error("{0}")]
    Partial(String),
    #[error("{0}")]
    Failed(OperationError),
}

impl From<OperationError> for ReloadError {
    fn from(error: OperationError) -> Self {
        Self::Failed(error)
    }
}

/// Why an operation was not carried out, or is not known to have been.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationError {
    NoMajority,
    /// The command could not be recorded in the audit log, so it was not started.
    NotRecorded,
    NoLeader,
    /// The operator named another member as the leader.
    OtherLeader {
        leader: MemberName,
    },
    SwitchoverPending {
        from: MemberName,
        to: MemberName,
    },
    IsLeader {
        member: MemberName,
    },
    NoSuchMember {
        member: String,
    },
    NoCandidate,
    CandidateNotReady {
        member: MemberName,
        reason: Ineligible,
    },
    /// The replicated state does not allow it.
    Rejected(Rejection),
    /// The command may or may not have been written to the log.
    OutcomeUnknown,
    /// The command was applied, but not yet on the member that received it.
    MemberBehindLog,
    RestartCondition(RestartCondition),
    /// No recent status was received from the member.
    MemberUnreachable {
        member: MemberName,
    },
    /// The member that is concerned refuses the command.
    RefusedByMember(LocalRefusal),
    InvalidConfiguration,
    /// The configuration was reloaded, except for parameters or lines that PostgreSQL refuses.
    PartlyReloaded,
    /// Not all members run a version that supports the command.
    MembersTooOld,
    InvalidRequest,
    TimeHasPassed,
    /// Operations are neither scheduled nor carried out on schedule in maintenance mode.
    InMaintenanceMode,
    PasswordsInConfiguration,
    NoPasswords,
    NoChange(Unchanged),
    /// Another member than the requested one won the election.
    OtherWinner {
        leader: MemberName,
        candidate: MemberName,
    },
    LeaderUnchanged,
    /// A job that the command needs has failed on the member.
    JobFailed {
        member: MemberName,
        job: Job,
        cause: Diagnostic,
    },
    TimedOut {
        waiting_for: WaitingFor,
        seconds: u64,
    },
    ClientDisconnected,
    /// The task ended without a result; the member's log has the cause.
    Interrupted,
    Membership(MembershipRefusal),
    /// The member could not carry out its part.
    FailedOn {
        member: MemberName,
        cause: Diagnostic,
    },
    /// A drill needs a cluster in which all members are running, and nothing else is in progress.
    NotHealthy(Unhealthy),
    /// A failover drill could lose the commits of other clients.
    MayLoseCommits,
    /// The new leader lacks this many acknowledged commits of a drill.
    CommitsLost(u64),
    /// A scheduled restart was skipped, because this member does not serve again after its own.
    AwaitedRestart(MemberName),
    /// A drill or a scheduled switchover would lose these logical slots.
    MayLoseSlots(Vec<String>),
    /// An operator has cancelled the procedure during this step.
    Cancelled,
    /// The procedure had made no progress for too long before this step.
    Expired,
}

levels!(enum OperationError {
    V0_2_0: [
        NoMajority, NotRecorded, NoLeader, OtherLeader, SwitchoverPending, IsLeader, NoSuchMember,
        NoCandidate, CandidateNotReady { reason }, Rejected(rejection), OutcomeUnknown,
        MemberBehindLog, RestartCondition(condition), MemberUnreachable, RefusedByMember(refusal),
        InvalidConfiguration, PartlyReloaded, MembersTooOld, InvalidRequest, TimeHasPassed,
        InMaintenanceMode, PasswordsInConfiguration, NoPasswords, NoChange(unchanged), OtherWinner,
        LeaderUnchanged, JobFailed { job }, TimedOut { waiting_for }, ClientDisconnected,
        Interrupted,
    ],
    V0_3_0: [
        Membership(refusal), FailedOn, NotHealthy, MayLoseCommits, CommitsLost, AwaitedRestart,
        MayLoseSlots,
    ],
    V0_4_0: [Cancelled, Expired],
});

/// Converts a version to PostgreSQL's number: `15.4` is 150004, and `16` is 160000.
pub fn postgres_version_number(text: &str) -> Option<u32> {
    let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
    let (major, minor): (u32, u32) = (major.parse().ok()?, minor.parse().ok()?);
    major.checked_mul(10_000)?.checked_add(minor)
}

/// A condition of `restart` that is not met.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestartCondition {
    OtherRole {
        expected: String,
    },
    UnknownRole {
        role: String,
    },
    NoParameterPending,
    /// PostgreSQL already has this version; 150018 is version 15.18.
    Version {
        installed: u32,
    },
    InvalidVersion {
        version: String,
    },
}

levels!(enum RestartCondition {
    V0_2_0: [OtherRole, UnknownRole, NoParameterPending, Version, InvalidVersion],
});

/// Why a member refuses a command that concerns its own PostgreSQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalRefusal {
    Busy(Job),
    Fenced,
    NoData,
    ChangingLeader,
    IsLeader,
    NoLeader,
    Stopping,
    /// The member runs a version that does not report the reason in typed form.
    Unspecified,
}

levels!(enum LocalRefusal {
    V0_2_0: [Busy(job), Fenced, NoData, ChangingLeader, IsLeader, NoLeader, Stopping, Unspecified],
});

/// The cluster is already in the requested state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unchanged {
    AlreadyPaused,
    NotPaused,
    AlreadyFenced {
        member: MemberName,
    },
    NotFenced {
        member: MemberName,
    },
    NoProcedure,
    /// The session blocks no other one, or has begun another transaction.
    NotBlocking,
}

levels!(enum Unchanged {
    V0_2_0: [AlreadyPaused, NotPaused, AlreadyFenced, NotFenced],
    V0_4_0: [NoProcedure, NotBlocking],
});

/// What an operation was waiting for when its time limit expired.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitingFor {
    NewLeader,
    Status { member: MemberName },
    Restart { member: MemberName },
    Pause,
    Resume,
    Stop { member: MemberName },
    Start { member: MemberName },
    Passwords,
    Removal { member: MemberName },
    CatchUp { member: MemberName },
    Step { member: MemberName },
}

levels!(enum WaitingFor {
    V0_2_0: [NewLeader, Status, Restart, Pause, Resume, Stop, Start, Passwords],
    V0_3_0: [Removal],
    V0_4_0: [CatchUp, Step],
});

impl OperationError {
    /// The word that programs read in the field `error` of the last progress message.
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoMajority | Self::NotRecorded => "no_quorum",
            Self::NoLeader => "no_leader",
            Self::OtherLeader { .. } | Self::OtherWinner { .. } => "other_leader",
            Self::SwitchoverPending { .. } => "switchover_pending",
            Self::IsLeader { .. } => "is_leader",
            Self::NoSuchMember { .. } => "no_such_member",
            Self::NoCandidate => "no_candidate",
            Self::CandidateNotReady { .. } => "candidate_not_ready",
            Self::RestartCondition(_)
            | Self::Membership(_)
            | Self::NotHealthy(_)
            | Self::MayLoseSlots(_)
            | Self::AwaitedRestart(_)
            | Self::MayLoseCommits => "condition",
            Self::CommitsLost(_) => "commits_lost",
            Self::MemberUnreachable { .. } => "not_heard",
            Self::PasswordsInConfiguration => "configured",
            Self::NoPasswords => "no_secrets",
            Self::NoChange(_) => "no_change",
            Self::LeaderUnchanged | Self::JobFailed { .. } | Self::FailedOn { .. } => "given_up",
            Self::TimedOut { .. } => "timeout",
            Self::Rejected(_)
            | Self::OutcomeUnknown
            | Self::MemberBehindLog
            | Self::RefusedByMember(_)
            | Self::InvalidConfiguration
            | Self::PartlyReloaded
            | Self::MembersTooOld
            | Self::InvalidRequest
            | Self::TimeHasPassed
            | Self::InMaintenanceMode
            | Self::ClientDisconnected
            | Self::Cancelled
            | Self::Expired
            | Self::Interrupted => "refused",
        }
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEnd {
    pub at: WallTime,
    pub done: bool,
    #[serde(rename = "text")]
    pub result: AuditResult,
}

levels!(struct AuditEnd { result });

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditResult {
    Done(Success),
    Failed(OperationError),
    #[serde(untagged)]
    Format1(Format1Text),
}

levels!(enum AuditResult {
    V0_1_0: [Format1],
    V0_2_0: [Done(success), Failed(error)],
});

impl AuditEnd {
    /// Limits the length of texts that a client chose, and escapes control characters.
    pub(crate) fn clipped(mut self) -> Self {
        match &mut self.result {
            AuditResult::Format1(text) => clip(&mut text.0),
            AuditResult::Failed(OperationError::NoSuchMember { member: text })
            | AuditResult::Failed(OperationError::FailedOn { cause: Diagnostic(text), .. })
            | AuditResult::Done(Success::MemberAdmitted { member: MemberName(text) })
            | AuditResult::Failed(OperationError::RestartCondition(
                RestartCondition::OtherRole { expected: text }
                | RestartCondition::UnknownRole { role: text }
                | RestartCondition::InvalidVersion { version: text },
            ))
            | AuditResult::Failed(OperationError::Rejected(
                Rejection::UnknownToken(text)
                | Rejection::TokenThere(text)
                | Rejection::UnknownMember(MemberName(text)),
            )) => clip(text),
            AuditResult::Done(_) | AuditResult::Failed(_) => {}
        }
        self
    }

    pub fn new(at: WallTime, result: Result<Success, OperationError>) -> Self {
        let done = result.is_ok();
        Self { at, done, result: result.map_or_else(AuditResult::Failed, AuditResult::Done) }
    }
}

#[cfg(test)]
mod tests {
    use super::postgres_version_number;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(postgres_version_number("15.4"), Some(150_004));
        assert_eq!(postgres_version_number("16"), Some(160_000));
        for invalid in ["", "x", "15.", "15.4.1", "-1", "999999999"] {
            assert_eq!(postgres_version_number(invalid), None, "{invalid}");
        }
    }
}
