//! The parts of a member that look for problems, and where they report them.

use super::Problem;

/// A part of a member that looks for problems. Each report replaces all problems of its previous one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Detector {
    MigrationStopped,
    MigrationBehind,
    Site,
    Distance,
    DataVolume,
    WalVolume,
    RaftVolume,
    TablespaceVolume,
    MissingTablespace,
    /// Test writes to the volumes.
    Stalled,
    LeftOut,
    FileErrors,
    Superuser,
    NotStreaming,
    ReplayPaused,
    ReplayBlocked,
    SlotRetainsWal,
    SlotLost,
    LogicalSlot,
    PermanentSlot,
    SlotDefinition,
    DisabledByRestore,
    ClosedAfterRestore,
    MissingPages,
    BackupVersion,
    NotArchived,
    Permissions,
    /// The file with the promise cannot be replaced.
    Identity,
    OldData,
    RoomForCopy,
    LostWal,
    OldVersion,
    Statistics,
    DebianCluster,
    Checksums,
    Tokens,
    /// Whether the member has no Raft group, or the cluster has two.
    Group,
    Handshake,
    CommandRefused,
    Connections,
    SessionsBlocked,
    /// Whether sessions open, and commits complete.
    Checks,
    /// Whether clients wait for a lock that the agent's login does not need.
    LoginsWait,
    UnguardedServer,
    /// The user's own `archive_command`.
    Archive,
    Promotion,
    /// Whether an action fails repeatedly.
    Failing,
    /// Whether commits wait for missing standbys, or for none.
    Sync,
    NewDefaults,
    Library,
    Rebuild,
    Support,
    Vip,
    Certificates,
    Password,
    SyncCommitBypassed,
    ParametersOverridden,
    SettingsOverridden,
    /// The script with this name.
    Script(String),
    Schedule,
    LongWork,
    /// The slots of the other members.
    Slots,
    Monitoring,
    /// Howdah's archiver.
    NotArchiving,
    BackupStore,
    StoreLag,
    ForeignTimeline,
    /// The same detector, for the store of `backup.second`.
    SecondStore(Box<Detector>),
    BackupDestination,
    Backup,
    Recoverability,
    DamagedPages,
    Verification,
    Expiry,
    Drill,
    BackupKey,
    Recovery,
    Restoring,
    /// Whether the replicated state accepts this member.
    Record,
    Collation,
    Extensions,
    /// Whether the cluster or the guard is too old for this version.
    Version,
    NewHowdah,
    NewPostgres,
    Wraparound,
    ReadOnlyDefault,
    Notifications,
    PodLabels,
    ProxyAccess,
    LockWaits,
    Clock,
    Flapping,
    EarlierParameters,
    ApplyFile,
    Pooler,
    PgBouncerVersion,
    Databases,
    Port,
    /// The user's certificates for PostgreSQL, and for REST.
    ServerCertificate,
    RestCertificate,
    /// The background task with this name.
    Task(String),
}

/// The present problems of this member.
pub trait ProblemStore: Send + Sync {
    /// Replaces the problems that this detector reports.
    fn set_all(&self, detector: Detector, problems: Vec<Problem>);

    /// For a detector that has only one subject.
    fn set(&self, detector: Detector, problem: Option<Problem>) {
        self.set_all(detector, problem.into_iter().collect());
    }

    /// Adds a problem to those of this detector, unless it is among them.
    fn add(&self, detector: Detector, problem: Problem) {
        let mut all = self.of(detector.clone());
        if !all.contains(&problem) {
            all.push(problem);
            self.set_all(detector, all);
        }
    }

    fn of(&self, detector: Detector) -> Vec<Problem>;

    /// The first of its problems.
    fn get(&self, detector: Detector) -> Option<Problem> {
        self.of(detector).into_iter().next()
    }

    fn has(&self, detector: Detector) -> bool {
        self.get(detector).is_some()
    }
}
