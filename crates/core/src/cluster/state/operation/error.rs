//! Why an operation has failed.

use serde::{Deserialize, Serialize};

use crate::cluster::activity::job::Job;
use crate::cluster::membership::MembershipRefusal;
use crate::cluster::{Ineligible, Rejection};
use crate::ids::MemberName;
use crate::text::Diagnostic;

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
    /// Another `howdah apply` has begun, or the cluster was recovered.
    Superseded,
    /// The changes of `howdah apply` do not fit into one command of the log.
    TooLarge,
    /// What prevents an upgrade of PostgreSQL or its undo, and the remedy.
    CannotUpgrade(Diagnostic),
    UpgradeCancelled(crate::cluster::upgrade::UpgradeFailure),
    Site(SiteRefusal),
    StandbyCluster(crate::cluster::standby_cluster::StandbyRefusal),
}

/// Converts a version to PostgreSQL's number: `15.4` is 150004, and `16` is 160000.
pub fn postgres_version_number(text: &str) -> Option<u32> {
    let (major, minor) = text.split_once('.').unwrap_or((text, "0"));
    let major: u32 = major.parse().ok()?;
    let minor: u32 = minor.parse().ok()?;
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
    Join { member: MemberName },
    Voters,
    Promotion,
}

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
            | Self::CannotUpgrade(_)
            | Self::Site(_)
            | Self::StandbyCluster(_)
            | Self::AwaitedRestart(_)
            | Self::MayLoseCommits => "condition",
            Self::CommitsLost(_) => "commits_lost",
            Self::MemberUnreachable { .. } => "not_heard",
            Self::PasswordsInConfiguration => "configured",
            Self::NoPasswords => "no_secrets",
            Self::NoChange(_) => "no_change",
            Self::LeaderUnchanged
            | Self::UpgradeCancelled(_)
            | Self::JobFailed { .. }
            | Self::FailedOn { .. } => "given_up",
            Self::TimedOut { .. } => "timeout",
            Self::TooLarge => "too_large",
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
            | Self::Superseded
            | Self::Interrupted => "refused",
        }
    }
}

/// Why a cluster is not fit for a drill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unhealthy {
    NotWritable,
    MaintenanceMode,
    BackupTask,
    /// These members do not run, or get no WAL.
    MembersDown(Vec<MemberName>),
    LeaderChanges,
}

/// Why the cluster cannot move to a site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SiteRefusal {
    /// Only these sites have servers.
    Unknown(Vec<String>),
    CandidateIsElsewhere(MemberName),
    VotersAreMoving,
    /// In strict mode, commits wait for this number of standbys.
    TooFewStandbys(usize),
    MayLoseCommits,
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
