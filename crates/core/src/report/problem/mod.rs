//! Problems of a member that need an operator. `message` turns them into text.

mod details;

use serde::{Deserialize, Serialize};

pub use details::{
    Refusal, Refusals, Side, SlotProblem, SyncCommitOverride, VacuumObstacle, Validity, Volume,
    VolumeState, WaitingCommits,
};

use crate::backup::BackupProblem;
use crate::ids::MemberName;
use crate::journal::WriteRefusal;
use crate::reason::Diagnostic;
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

/// A part of a member that looks for problems. Each reports at most one at a time, which replaces its previous one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detector {
    /// The volume of the data directory is nearly full, read-only or inaccessible.
    DataVolume,
    /// The same for the volume of the WAL, if it is a separate one.
    WalVolume,
    /// The same for the volume of the replicated log, if it is a separate one.
    RaftVolume,
    /// The same for the volume of a tablespace.
    TablespaceVolume,
    MissingTablespace,
    /// A volume does not complete writes.
    Stalled,
    /// PostgreSQL refuses a part of Howdah's configuration.
    LeftOut,
    /// PostgreSQL's own configuration files have errors.
    FileErrors,
    /// The superuser cannot log in.
    Superuser,
    NotStreaming,
    ReplayPaused,
    /// An inactive slot retains much WAL.
    SlotRetainsWal,
    /// The slot of a member has lost its WAL.
    SlotLost,
    LogicalSlot,
    PermanentSlot,
    /// A permanent slot differs from its definition, or a removed one is in use.
    SlotDefinition,
    /// WAL from this standby's time as the primary cannot be archived.
    NotArchived,
    /// The data directory has the wrong owner or mode.
    Permissions,
    /// A previous data directory is kept for an operator.
    OldData,
    /// The member has no Raft group, or the cluster has two.
    Group,
    /// The TLS handshake with other members fails.
    Handshake,
    /// The replicated log has refused a command for good.
    CommandRefused,
    /// Nearly all connections are in use.
    Connections,
    /// PostgreSQL accepts connections, but opens no session.
    SessionsBlocked,
    /// A server runs in the data directory, but the guard has not started it.
    UnguardedServer,
    /// PostgreSQL cannot archive WAL.
    Archive,
    /// A promotion takes unusually long.
    Promotion,
    /// A job has failed repeatedly.
    Failing,
    /// Commits wait for standbys that are not streaming, or for none although synchronous
    /// replication is configured.
    Sync,
    /// Beats are not sent, or not answered.
    Support,
    /// The guard cannot manage the virtual address.
    Vip,
    /// The certificates cannot be loaded, or one of them must be replaced.
    Certificates,
    /// `raft.password` can be guessed.
    Password,
    /// A role, a database or a subscription overrides `synchronous_commit`.
    SyncCommitBypassed,
    /// PostgreSQL does not use Howdah's value for a parameter that Howdah controls.
    ParametersOverridden,
    SettingsOverridden,
    Script(String),
    Schedule,
    /// Replication slots for other members are missing.
    Slots,
    /// The role for monitoring could not be set up.
    Monitoring,
    /// Howdah cannot archive WAL.
    NotArchiving,
    /// This member cannot use the store.
    BackupStore,
    BackupDestination,
    /// The last backup has failed or is overdue, or the archive has a gap.
    Backup,
    /// The present state could not be restored from the store.
    Recoverability,
    DamagedPages,
    Verification,
    Drill,
    BackupKey,
    /// A survivor cannot fetch the archive's WAL.
    Recovery,
    Restoring,
    /// The replicated state does not accept this member's record.
    Record,
    /// The libraries sort text differently than the indexes assume.
    Collation,
    /// The file of Howdah's program was replaced since the agent started.
    NewHowdah,
    /// The same for PostgreSQL.
    NewPostgres,
    Wraparound,
    ReadOnlyDefault,
    /// The webhook does not accept notifications.
    Notifications,
    /// The leader cannot set the labels of the pods in Kubernetes.
    PodLabels,
    /// The background task with this name has ended.
    Task(String),
}

/// The present problems of this member.
pub trait ProblemStore: Send + Sync {
    /// Sets or removes the problem that this detector reports.
    fn set(&self, detector: Detector, problem: Option<Problem>);

    fn get(&self, detector: Detector) -> Option<Problem>;

    fn has(&self, detector: Detector) -> bool {
        self.get(detector).is_some()
    }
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
