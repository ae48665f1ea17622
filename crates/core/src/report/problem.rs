//! Problems of a member that need an operator. `message` turns them into text.

use serde::{Deserialize, Serialize};

use crate::backup::BackupProblem;
use crate::ids::MemberName;
use crate::journal::WriteRefusal;
use crate::reason::Diagnostic;
use crate::text::clip;
use crate::view::Job;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Problem {
    Volume {
        volume: Volume,
        path: String,
        state: VolumeState,
    },
    /// The files of the tablespace with this location are not there.
    MissingTablespace(String),
    /// The data directory does not belong to the user that runs PostgreSQL.
    WrongOwner {
        path: String,
        owner: u32,
        required: u32,
    },
    /// The mode of the data directory permits more than 0750.
    WrongMode {
        path: String,
        mode: u32,
    },
    /// Nearly all connections are in use.
    FewConnectionsLeft {
        clients: i64,
        howdah: i64,
        allowed: i64,
    },
    NoConnectionLeft(Diagnostic),
    /// PostgreSQL accepts connections, but opens no session.
    SessionsBlocked {
        after_ms: u64,
    },
    /// PostgreSQL rejects the agent's login.
    LoginFails(Diagnostic),
    /// PostgreSQL rejects the login of the superuser, so the agent uses the replication role.
    SuperuserLoginFails(Diagnostic),
    /// PostgreSQL refuses these parts of Howdah's configuration, so they are left out.
    LeftOut(Refusals),
    /// PostgreSQL refuses these lines of files that Howdah does not write.
    FileErrors(Refusals),
    /// A standby is configured to stream, but does not.
    NotStreaming(Diagnostic),
    /// The tag `replicatefrom` names no member.
    UnknownUpstream(String),
    /// The tags `replicatefrom` of these members form a loop.
    ReplicationLoop(Vec<MemberName>),
    /// The tag `nostream` is set, but no `restore_command`.
    NoRestoreCommand,
    Backup(BackupProblem),
    /// A recovery waits for WAL that only the archive has.
    ArchiveNotReplayed(Diagnostic),
    ReplayPaused,
    /// `archive_command` fails for a file that this standby has left from its time as the primary.
    NotArchived {
        file: String,
        cause: Diagnostic,
    },
    /// An inactive slot retains so much WAL that it will soon be lost, or the volume full.
    SlotRetainsWal {
        slot: String,
        retained_mb: u64,
    },
    /// The slot of a member has lost its WAL, and the member has not streamed since.
    SlotLost(String),
    /// A permanent logical slot does not exist on the leader.
    PermanentSlotMissing {
        slot: String,
        /// Why it cannot be created; `None` if it was lost in a change of leader.
        cause: Option<Diagnostic>,
    },
    /// A logical slot can no longer be used, or is on a member that does not lead.
    LogicalSlotUnusable {
        slot: String,
        on_standby: bool,
    },
    Slot {
        slot: String,
        what: SlotProblem,
    },
    /// A server runs in the data directory, but the guard has not started it.
    UnguardedServer,
    /// Data that a copy has replaced is kept in this directory.
    OldDataKept(String),
    /// The replicated log has permanently refused one of this member's commands.
    CommandRefused(Diagnostic),
    ArchiveFails {
        count: i64,
        last_at: String,
        segment: String,
    },
    /// A promotion waits for the replay of WAL, which makes no progress.
    PromotionStuck {
        replayed: String,
        limit_s: u64,
    },
    JobFails {
        job: Job,
        count: u32,
        cause: Diagnostic,
    },
    CommitsWait(WaitingCommits),
    /// `synchronous_mode` is on, but no connected standby can be synchronous, so commits wait for none.
    NoSynchronousStandby,
    /// These members run, but their guards do not answer the leader's beats.
    BeatsUnanswered(Vec<crate::MemberName>),
    /// Why the guard can neither send nor answer beats.
    NoBeats(Diagnostic),
    VirtualAddress(Diagnostic),
    /// `raft.password` is so short or simple that it can be guessed with any certificate of the cluster.
    WeakPassword,
    CertificatesNotLoaded(Diagnostic),
    /// The member cannot renew its certificate, because it does not have the CA's key.
    CertificateEnds(Validity),
    CertificateNotRenewed {
        validity: Validity,
        cause: Diagnostic,
        retry_min: u64,
    },
    CaExpires {
        subject: String,
        /// As YYYY-MM-DD.
        on: String,
    },
    /// The commits of these roles, databases and subscriptions do not wait for synchronous standbys.
    SyncCommitBypassed {
        first: Vec<SyncCommitOverride>,
        /// The number of those that are not listed.
        others: usize,
    },
    /// Howdah controls these parameters, but PostgreSQL uses values from another place, such as ALTER SYSTEM.
    ParametersOverridden(Vec<String>),
    /// ALTER SYSTEM overrides the values that Howdah's configuration has for these parameters.
    SettingsOverridden(Vec<String>),
    /// The last run of this script has failed.
    ScriptFailed {
        script: String,
        cause: Diagnostic,
    },
    /// The last scheduled operation of this member has failed, or was skipped.
    ScheduleFailed {
        operation: crate::Operation,
        cause: crate::OperationError,
    },
    /// Replication slots for other members are missing.
    SlotsMissing(Diagnostic),
    MonitoringRole {
        role: String,
        cause: Diagnostic,
    },
    /// An index was built with another version of a collation than this member's libraries have.
    OtherCollation {
        database: String,
        /// `None` for the database's default.
        collation: Option<String>,
        recorded: String,
        actual: String,
    },
    /// The file of the running program was replaced.
    NewHowdah,
    /// The programs have another version than the running server; 150018 is version 15.18.
    NewPostgres {
        installed: u32,
        running: u32,
    },
    /// The oldest unfrozen transaction ID or multixact ID is dangerously old.
    Wraparound {
        database: String,
        is_multixact: bool,
        /// How many more IDs PostgreSQL assigns, rounded down to two digits.
        ids_left: u64,
        held_by: Option<VacuumObstacle>,
    },
    /// `default_transaction_read_only` is on for all roles and databases. The text says where it is set.
    ReadOnlyDefault(String),
    NotificationsFail(Diagnostic),
    PodsNotLabeled(Diagnostic),
    /// Two Raft groups of this cluster have accepted writes (rule S13).
    TwoSides {
        stopped: Side,
        running: Side,
    },
    /// A machine that this cluster has dismissed runs a successor of its group at this address.
    DismissedMachine(String),
    /// This member has no log, and these members, which it remembers in this file, do not answer.
    AwaitsRemembered {
        members: Vec<MemberName>,
        file: String,
    },
    /// These members answer, but the TLS handshake fails.
    OtherCertificate {
        members: Vec<MemberName>,
        cause: Diagnostic,
        /// The certificates are derived from `raft.password`.
        is_derived: bool,
    },
    /// The replicated state does not accept this member's record.
    RecordRejected(crate::Rejection),
    /// A background task has panicked or returned, and was started again.
    TaskEnded {
        task: String,
        count: u32,
        cause: Diagnostic,
    },
}

/// One of two Raft groups of a cluster. The times are formatted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    pub member: MemberName,
    pub recovered_at: Option<String>,
    /// Only of the side that has stopped.
    pub last_renewal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlotProblem {
    /// This standby could not continue the leader's slot.
    NoCopy,
    /// This standby does not retain all WAL that the consumer of the leader's physical slot needs.
    CopyBeginsLate,
    /// The slot with the name of a permanent one has this other type, database or plugin.
    Differs(Diagnostic),
    /// Why the option cannot be set with which PostgreSQL copies the slot.
    NoFailover(Diagnostic),
    AwaitsTransaction(Diagnostic),
    /// It is no longer permanent, but a consumer is connected.
    NotDropped,
}

/// What keeps vacuum from freezing rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VacuumObstacle {
    Slot(String),
    PreparedTransaction(String),
    Session { pid: i32 },
}

impl Problem {
    /// Whether a primary with this problem refuses the writes of its clients.
    pub fn refuses_writes(&self) -> Option<WriteRefusal> {
        match self {
            Self::Wraparound { ids_left: 0, is_multixact: false, .. } => {
                Some(WriteRefusal::Wraparound)
            }
            Self::ReadOnlyDefault(_) => Some(WriteRefusal::ReadOnlyDefault),
            Self::Volume { volume: Volume::Data | Volume::Wal, state, .. } => match state {
                VolumeState::NearlyFull { free_mb: 0, .. } => Some(WriteRefusal::VolumeFull),
                VolumeState::ReadOnly => Some(WriteRefusal::VolumeReadOnly),
                _ => None,
            },
            _ => None,
        }
    }

    /// `None` if there is no override. Only the first three are listed, because users can create any number of roles, and
    /// each status of the member contains its problems.
    pub fn sync_commit_bypassed(
        mut overrides: impl Iterator<Item = SyncCommitOverride>,
    ) -> Option<Self> {
        let first: Vec<_> = overrides.by_ref().take(3).collect();
        (!first.is_empty()).then(|| Self::SyncCommitBypassed { first, others: overrides.count() })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Volume {
    Data,
    Wal,
    RaftLog,
    Tablespace,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeState {
    Inaccessible(Diagnostic),
    ReadOnly,
    /// It is the container's own file system.
    NotPersistent,
    /// A write has not ended for some seconds.
    Stalled,
    NearlyFull {
        free_mb: u64,
        total_mb: u64,
    },
}

/// Something in a configuration that PostgreSQL refuses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// For example `postgresql.pg_hba, line 2`.
    pub place: String,
    pub cause: Diagnostic,
}

/// The first refusals. There can be any number of them, and each status of a member contains its problems.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusals {
    pub first: Vec<Refusal>,
    /// The number of those that are not listed.
    pub others: usize,
}

impl Refusals {
    /// `None` if PostgreSQL refuses nothing.
    pub fn of(refusals: impl IntoIterator<Item = Refusal>) -> Option<Self> {
        let mut refusals = refusals.into_iter();
        let mut first: Vec<_> = refusals.by_ref().take(3).collect();
        for refusal in &mut first {
            clip(&mut refusal.place);
            clip(&mut refusal.cause.0);
        }
        (!first.is_empty()).then(|| Self { first, others: refusals.count() })
    }
}

/// Why commits are waiting: these synchronous standbys are not streaming.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitingCommits {
    /// Empty if there is no synchronous standby.
    pub missing: Vec<MemberName>,
}

/// The date on which a certificate becomes or ceases to be valid, as YYYY-MM-DD.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Validity {
    Begins(String),
    Ends(String),
}

/// A value of `synchronous_commit` set with ALTER ROLE or ALTER DATABASE, or for a subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncCommitOverride {
    /// All roles if missing, unless `subscription` is set.
    pub role: Option<String>,
    /// All databases if missing.
    pub database: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subscription: Option<String>,
    pub value: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_remains_short_however_many_roles_cause_it() {
        let role = |number| SyncCommitOverride {
            role: Some(format!("r{number}")),
            database: None,
            subscription: None,
            value: "off".to_owned(),
        };
        assert_eq!(Problem::sync_commit_bypassed((0..0).map(role)), None);
        let problem = Problem::sync_commit_bypassed((0..5000).map(role)).unwrap();
        assert!(problem.to_string().contains("role r2 (off), 4997 others"), "{problem}");
        assert!(format!("{problem:?}").len() < 500);
    }
}
