//! How the parts of a member report their problems.

use super::problem::Problem;

/// The present problems of this member.
pub trait ProblemStore: Send + Sync {
    /// Sets or removes the problem of this kind.
    fn set(&self, kind: ProblemKind, problem: Option<Problem>);

    fn get(&self, kind: ProblemKind) -> Option<Problem>;

    fn has(&self, kind: ProblemKind) -> bool {
        self.get(kind).is_some()
    }
}

/// There is at most one problem of each kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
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
