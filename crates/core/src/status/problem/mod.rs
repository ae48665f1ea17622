//! Problems: conditions that last, and that an operator should know about. `message/problem/table/` defines the code,
//! the severity, the meaning and the remedy of each one.

mod details;
mod detector;

use serde::{Deserialize, Serialize};

use super::Blocker;
use crate::cluster::activity::job::Job;
use crate::cluster::backup::BackupProblem;
use crate::cluster::backup::stores::StoreName;
use crate::cluster::history::journal::WriteRefusal;
use crate::ids::MemberName;
use crate::member::view::WaitingCommits;
use crate::text::Diagnostic;
pub use details::{
    ArchiveObstacle, Consumer, Refusal, Refusals, Side, SlotObstacle, SlotProblem,
    SyncCommitOverride, VacuumObstacle, Validity, Volume, VolumeState,
};
pub use detector::{Detector, ProblemStore};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Problem {
    // A member detects these itself, and sends them to the others as JSON. Their names and fields must not change.
    Volume {
        volume: Volume,
        path: String,
        state: VolumeState,
    },
    MissingTablespace(String),
    WrongOwner {
        path: String,
        owner: u32,
        required: u32,
    },
    WrongMode {
        path: String,
        mode: u32,
    },
    FewConnectionsLeft {
        clients: i64,
        howdah: i64,
        allowed: i64,
    },
    NoConnectionLeft(Diagnostic),
    SessionsBlocked {
        after_ms: u64,
    },
    LoginFails(Diagnostic),
    /// The checks of the server fail without an excuse: its logins, or else its commits.
    SessionsFail(Diagnostic),
    CommitsFail(Diagnostic),
    /// The path of the socket through which the agent logs in.
    SocketMissing(String),
    SuperuserLoginFails(Diagnostic),
    LeftOut(Refusals),
    FileErrors(Refusals),
    NotStreaming(Diagnostic),
    UnknownUpstream(String),
    ReplicationLoop(Vec<MemberName>),
    NoRestoreCommand,
    SourceLacksWal,
    Backup(BackupProblem),
    /// A problem of one of two stores. It is only a warning if the other store makes up for it.
    InStore {
        name: StoreName,
        destination: String,
        problem: BackupProblem,
        is_covered: bool,
    },
    ArchiveNotReplayed(Diagnostic),
    ReplayPaused,
    /// The session that holds back the replay.
    ReplayBlocked(Diagnostic),
    NotArchived {
        file: String,
        cause: Diagnostic,
    },
    SlotRetainsWal {
        slot: String,
        retained_mb: u64,
    },
    SlotLost(String),
    SubscriptionDisabled {
        /// As an identifier of SQL.
        subscription: String,
        database: String,
    },
    /// The first jobs of pg_cron that a restore has disabled.
    JobsDisabled {
        ids: Vec<i64>,
        database: String,
    },
    ClosedAfterRestore,
    PermanentSlotMissing {
        slot: String,
        /// Why it cannot be created; `None` if it was lost in a change of leader.
        cause: Option<Diagnostic>,
    },
    LogicalSlotUnusable {
        slot: String,
        on_standby: bool,
    },
    Slot {
        slot: String,
        what: SlotProblem,
    },
    UnguardedServer,
    SmallSite {
        site: String,
        members: usize,
    },
    /// The cluster does not accept the site that the member's tags name.
    SiteNotChanged(String),
    /// The round trip to the leader at this site exceeds the limit.
    DistantSite {
        site: String,
        limit: std::time::Duration,
    },
    OldDataKept(String),
    NoRoomForCopy,
    LostWalKept(String),
    /// This member still has the data from before a major upgrade.
    OldVersionKept {
        major: u32,
        days: u64,
    },
    DebianCluster {
        major: u32,
        file: String,
        /// The data has another version by now.
        is_upgraded: bool,
    },
    NotAnalyzed {
        count: usize,
        first: Diagnostic,
    },
    CommandRefused(Diagnostic),
    ArchiveFails {
        count: i64,
        last_at: String,
        segment: String,
    },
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
    NoSynchronousStandby,
    /// The server lacks Howdah's library, for this reason.
    CancelableCommits(Diagnostic),
    /// Clients cannot use this database until its indexes are rebuilt. The last attempt has failed if there is a cause.
    RebuildsIndexes {
        database: String,
        cause: Option<Diagnostic>,
    },
    UnchosenDefault(crate::cluster::plans::new_defaults::Unchosen),
    BeatsUnanswered(Vec<crate::ids::MemberName>),
    NoBeats(Diagnostic),
    CannotVote(Diagnostic),
    VirtualAddress(Diagnostic),
    WeakPassword,
    CertificatesNotLoaded(Diagnostic),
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
    SyncCommitBypassed {
        first: Vec<SyncCommitOverride>,
        /// The number of those that are not listed.
        others: usize,
    },
    ParametersOverridden(Vec<String>),
    SettingsOverridden(Vec<String>),
    ScriptFailed {
        script: String,
        cause: Diagnostic,
    },
    ScheduleFailed {
        operation: crate::cluster::Operation,
        cause: crate::cluster::OperationError,
    },
    SlotsMissing(Diagnostic),
    MonitoringRole {
        role: String,
        cause: Diagnostic,
    },
    MissingExtensions {
        names: Vec<String>,
        /// A database that uses the first one.
        database: String,
    },
    OtherCollation {
        database: String,
        /// `None` for the database's default.
        collation: Option<String>,
        recorded: String,
        actual: String,
    },
    NewHowdah,
    NewPostgres {
        /// 150018 is version 15.18.
        installed: u32,
        running: u32,
    },
    Wraparound {
        database: String,
        is_multixact: bool,
        /// How many more IDs PostgreSQL assigns, rounded down to two digits.
        ids_left: u64,
        held_by: Option<VacuumObstacle>,
    },
    ReadOnlyDefault(String),
    NotificationsFail(Diagnostic),
    PodsNotLabeled(Diagnostic),
    /// The first fields of a line of `pg_hba`.
    ProxyWidensAccess(Diagnostic),
    ProxyRejectsClients(Diagnostic),
    /// A separate proxy.
    Proxy {
        proxy: String,
        fault: ProxyFault,
    },
    /// Work that no operator watches, and the client's work for which it waits.
    AwaitsLongWork {
        operation: String,
        work: String,
    },
    TwoSides {
        stopped: Side,
        running: Side,
    },
    DismissedMachine(String),
    AwaitsRemembered {
        members: Vec<MemberName>,
        file: String,
    },
    OtherCertificate {
        members: Vec<MemberName>,
        cause: Diagnostic,
        /// The certificates are derived from `raft.password`.
        is_derived: bool,
    },
    RecordRejected(crate::cluster::Rejection),
    TaskEnded {
        task: String,
        count: u32,
        cause: Diagnostic,
    },
    ArchiveWaits {
        files: u64,
        /// The age of the oldest one.
        seconds: u64,
        cause: ArchiveObstacle,
    },
    /// The consumer is connected.
    SlotBehind {
        slot: String,
        retained_mb: u64,
        /// The age of the oldest WAL that it retains.
        seconds: u64,
        cause: SlotObstacle,
        /// It will soon be lost, or fill the volume.
        is_near_limit: bool,
    },
    LockWaits {
        blocker: Box<Blocker>,
        /// At least half of the busy sessions are waiting.
        stops_most: bool,
    },
    ClockDiffers {
        seconds: u64,
        is_ahead: bool,
        from: MemberName,
    },
    /// The leader has lost contact with this member several times, although it was running.
    Flapping {
        count: usize,
        minutes: u64,
    },
    /// PostgreSQL does not start with the configured values of these parameters.
    EarlierParameters {
        names: Vec<String>,
        cause: Diagnostic,
    },
    FileNotApplied(Diagnostic),
    PoolerFails(Diagnostic),
    OldPgBouncer {
        version: String,
    },
    DatabasesFail {
        first: String,
        cause: Diagnostic,
        /// The number of further ones.
        others: usize,
        /// They work on the leader.
        is_only_here: bool,
    },
    /// These members cannot connect to this member's PostgreSQL.
    PortClosed {
        address: String,
        members: Vec<MemberName>,
        cause: Diagnostic,
    },
    /// A regular check has had no result for some time.
    CheckFails {
        subject: String,
        cause: Diagnostic,
    },
    MigrationStopped {
        database: String,
        cause: Diagnostic,
    },
    MigrationBehind {
        database: String,
        bytes: u64,
    },
    SettingsDiffer(super::SettingDifferences),
    /// A certificate of the user that a server presents.
    OwnCertificateEnds {
        file: String,
        validity: Validity,
    },
    /// A server does not present the certificate that is in this file of the user.
    OwnCertificateNotLoaded {
        file: String,
        cause: Diagnostic,
    },

    // `ClusterReport::diagnose` concludes these from the state of the cluster.
    NoRaftLeader(MemberName),
    NoMajority {
        seen_from: MemberName,
        reachable: usize,
        total: usize,
    },
    VotersMissing {
        reachable: usize,
        total: usize,
    },
    NotWritable(String),
    NotCreated(String),
    Paused,
    PauseRequested,
    NoCandidate,
    TwoVoters,
    OneVoter {
        voter: MemberName,
        /// `None` without sites.
        site: Option<String>,
    },
    /// The names of these sites differ only by case.
    SimilarSites([String; 2]),
    /// The cluster stops if the node or the zone of these members fails.
    SharedPlace {
        /// The name of the tag.
        kind: String,
        place: String,
        members: Vec<MemberName>,
    },
    /// The oldest and the newest version of PostgreSQL, each with a member that runs it.
    DifferentVersions([(u32, MemberName); 2]),
    /// Data checksums are off on this member, but on for another one.
    NoChecksums(MemberName),
    /// The configuration of `member` differs from the leader's in these keys.
    ConfigurationDiffers {
        member: MemberName,
        leader: MemberName,
        keys: Vec<String>,
    },
    /// The names of variables that this member's PostgreSQL does not inherit.
    VariablesWithheld {
        member: MemberName,
        names: Vec<String>,
    },
    /// The smallest of the members has this much memory.
    DefaultMemory {
        memory_mb: u64,
    },
    PreferredMemberWaits {
        member: MemberName,
    },
    TokenExpires {
        name: String,
        on: String,
    },
    /// `marker` is the file in which the member remembers this.
    ChecksumFailures {
        marker: String,
    },
    Unreachable(String),
    Fenced,
    Stopped,
    Copying {
        percent: u32,
    },
    NotReplicating {
        state: String,
        reason: String,
    },
    StandbyWithoutRoom,
    PendingRestart(Vec<String>),
    ReplayBehind {
        bytes: u64,
    },
    NoWalArrives {
        seconds: u64,
        upstream: MemberName,
        /// The upstream server has closed the connection.
        is_dropped: bool,
    },
    WalArrivesLate {
        seconds: u64,
    },
    ReplayDelayed {
        seconds: u64,
    },
    /// Only the text of the problem is known.
    Unknown(String),

    // Only `howdah doctor` looks for these.
    NoAnswer(String),
    DifferentStates {
        members: [MemberName; 2],
        index: u64,
    },
    Configuration {
        is_error: bool,
        what: String,
        remedy: String,
    },
    /// The members that keep the feature level too low.
    ClusterTooOld(Vec<MemberName>),
    GuardTooOld,
    NoBackups,
    ClientsRejected,
    /// The files of `member` have other values for these keys than the running member.
    NotLoaded {
        member: MemberName,
        keys: Vec<String>,
        needs_restart: bool,
    },
    /// The files of a running member have an error.
    NotLoadable {
        member: MemberName,
        cause: Diagnostic,
    },
    /// A value in the configuration that is probably not meant as it is written.
    DoubtfulValue {
        what: String,
        remedy: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProxyFault {
    Revoked,
    Expired,
    Silent,
    Stopped,
    MissesLeader(MemberName, Diagnostic),
    MissesStandby(MemberName, Diagnostic),
    NotRenewed(Diagnostic),
}

impl Problem {
    /// What distinguishes this problem from others with the same code on the same member. It is usually empty.
    pub(crate) fn subject(&self) -> String {
        match self {
            Self::Volume { volume, .. } => volume.to_string(),
            Self::ScriptFailed { script: name, .. }
            | Self::TaskEnded { task: name, .. }
            | Self::Proxy { proxy: name, .. } => name.clone(),
            Self::OwnCertificateEnds { file, .. } | Self::OwnCertificateNotLoaded { file, .. } => {
                file.clone()
            }
            _ => String::new(),
        }
    }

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

    /// Whether a server with this problem refuses new sessions of ordinary users.
    pub fn refuses_clients(&self) -> bool {
        match self {
            Self::FewConnectionsLeft { clients, howdah, allowed } => {
                clients.saturating_add(*howdah) >= *allowed
            }
            Self::NoConnectionLeft(_) | Self::SessionsBlocked { .. } => true,
            _ => false,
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
