//! Operators' commands as typed facts: what was requested, and how it ended.

mod error;

use serde::{Deserialize, Serialize};

use super::activity::sequence::SequenceKind;
use super::history::journal::{DrillKind, WriteRefusal};
use crate::cluster::Rejection;
use crate::cluster::backup::StoreTask;
use crate::cluster::history::Format1Text;
use crate::ids::{Epoch, MemberName, WallTime};
use crate::text::{Diagnostic, clip};
pub use error::{
    LocalRefusal, OperationError, RestartCondition, SiteRefusal, Unchanged, Unhealthy, WaitingFor,
    postgres_version_number,
};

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
    RevokeViewer {
        name: String,
    },
    RevokeToken {
        name: String,
    },
    ReplacePasswords,
    EditConfig,
    BackupTask(StoreTask),
    CancelRestore,
    ExportBackupKey,
    EnableBackups,
    RestoreObjects {
        /// The database, and the tables if there are any.
        names: String,
    },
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
    BeginProcedure(SequenceKind),
    CancelProcedure,
    Apply,
    /// To this major version of PostgreSQL.
    Upgrade {
        to: u32,
    },
    UndoUpgrade,
    FinishUpgrade,
    Migrate {
        database: String,
    },
    FinishMigration {
        database: String,
    },
    CancelMigration {
        database: String,
    },
    Promote(crate::cluster::standby_cluster::Risk),
    EndSession {
        /// Its process, user, database and application.
        session: String,
        /// Only its statement is canceled.
        only_statement: bool,
    },
    #[serde(untagged)]
    Format1(Format1Text),
}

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
            Self::RestoreObjects { names } => vec![names],
            Self::Migrate { database }
            | Self::FinishMigration { database }
            | Self::CancelMigration { database } => vec![database],
            Self::RevokeToken { name } | Self::RevokeViewer { name } => vec![name],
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
            | Self::Apply
            | Self::Upgrade { .. }
            | Self::UndoUpgrade
            | Self::FinishUpgrade
            | Self::Promote(_)
            | Self::Drill(_)
            | Self::BeginProcedure(_)
            | Self::CancelProcedure
            | Self::BackupTask(_)
            | Self::CancelRestore
            | Self::EnableBackups
            | Self::ExportBackupKey => Vec::new(),
        }
    }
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
    ClientsAdmitted,
    Fenced {
        member: MemberName,
    },
    Unfenced {
        member: MemberName,
    },
    TokenCreated,
    TokenRevoked,
    ViewerRevoked,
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
    StoreConfigured,
    ObjectsRestored,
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
    ProcedureCancelled(SequenceKind),
    SessionEnded,
    StatementCanceled,
    Applied,
    /// After an upgrade, or its undo.
    RunsVersion {
        leader: MemberName,
        major: u32,
    },
    AlreadyRuns {
        major: u32,
    },
    UpgradeFinished,
    HandedToLeader,
    SiteLeadsAlready(String),
    StandbyLeaderChanged(MemberName),
    /// The leader has changed, but the new one refuses writes, too.
    LeaderRefusesWrites {
        leader: MemberName,
        why: WriteRefusal,
    },
    Promoted {
        leader: MemberName,
        timeline: crate::ids::Timeline,
    },
    AlreadyPromoted,
}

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
    /// PostgreSQL refuses some parameters or lines, or the cluster a change of the site. The rest is in force.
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

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEnd {
    pub at: WallTime,
    pub done: bool,
    #[serde(rename = "text")]
    pub result: AuditResult,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditResult {
    Done(Success),
    Failed(OperationError),
    #[serde(untagged)]
    Format1(Format1Text),
}

impl AuditEnd {
    /// Limits the length of texts that a client chose, and escapes control characters.
    pub(crate) fn clipped(mut self) -> Self {
        match &mut self.result {
            AuditResult::Format1(text) => clip(&mut text.0),
            AuditResult::Failed(OperationError::NoSuchMember { member: text })
            | AuditResult::Failed(OperationError::FailedOn { cause: Diagnostic(text), .. })
            | AuditResult::Failed(OperationError::CannotUpgrade(Diagnostic(text)))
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
