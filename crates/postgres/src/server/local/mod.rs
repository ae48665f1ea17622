//! The local PostgreSQL, as the agent and the [`actions`](crate::actions) use it. The other modules of this crate
//! provide files, settings and sessions; the guard starts, signals and kills the processes.
//!
//! A restarted agent uses the identity file (data id, promise, floor), the saved proof of the
//! commit quorum (`settings_proof`), and the HBA file, which shows whether clients are admitted.
//! The rest, such as the upstream, is written again before each start of PostgreSQL. Every step
//! that requires the lease is a request to the guard, which carries it out only before the lease's
//! deadline.

mod access;
mod activity;
mod catch_up;
mod config;
mod derived;
mod details;
mod diagnosis;
mod disk;
mod error;
mod files;
mod first_start;
mod log_copy;
mod logical_slots;
mod login;
mod overrides;
mod permanent_slots;
mod probe;
mod refusals;
mod server;
mod settings_proof;
mod slot_upkeep;
mod spare_database;
mod start;
mod watch;
mod watch_disk;
mod write_evidence;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use howdah_core::member::Identity;
use howdah_core::report::{ProblemStore, UnloggedTables};
use howdah_core::{ClusterState, Lsn, Timeline, Timings};
use howdah_guard::client::GuardClient;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::conf::hba::HbaMode;
use crate::conf::settings::{Dynamic, MemberAddresses};
use crate::data::control::ControlData;
use crate::install::Install;
use crate::server::session::{Session, SessionError};
use crate::server::statistics::Statistics;
pub(crate) use activity::Activity;
pub use config::{Cluster, LocalConfig, Role};
pub use details::{Progress, ServerDetails};
pub use error::RequestError;
pub use server::Processes;

/// Time limit for most requests to the guard.
pub(crate) const GUARD_LIMIT: Duration = Duration::from_secs(2);

pub struct LocalPostgres {
    /// The configuration at the start of this agent.
    pub(crate) config: LocalConfig,
    guard: GuardClient,
    pub install: Install,
    /// See `Problem::OtherCollation`; `None` until a server has answered.
    pub has_other_collation: tokio::sync::watch::Sender<Option<bool>>,
    /// The fork point of the last rewind, if pg_rewind has changed nothing.
    pub(crate) idle_rewind: tokio::sync::watch::Sender<Option<howdah_core::Position>>,
    os_user: nix::unistd::User,
    /// The identity file at the start of this agent.
    identity_at_start: Identity,
    /// The settings and the HBA mode that this agent has written last. From an earlier agent, only
    /// the HBA mode and `synchronous_standby_names` are taken over.
    last_written: Mutex<(Dynamic, HbaMode)>,
    last_derived: Mutex<Option<derived::Derived>>,
    /// Whether `last_written` contains the server's `synchronous_standby_names`. If an earlier
    /// agent has started the server, this is false until the first probe.
    sync_names_known: AtomicBool,
    /// The postmaster whose commits are proven to check for synchronous standbys; 0: none. See
    /// `actions/sync_standbys.rs`.
    sync_check_proven: AtomicI32,
    /// The postmaster that is proven to have no client sessions; 0: none.
    clients_blocked: AtomicI32,
    /// The configuration, with the changes of all reloads.
    current_config: Mutex<Arc<LocalConfig>>,
    addresses: Mutex<MemberAddresses>,
    /// See [`Self::keep_certificates`].
    kept_certificates: Mutex<Option<howdah_pki::Paths>>,
    refused: Mutex<refusals::Refused>,
    diagnosis: Mutex<diagnosis::Diagnosis>,
    log_tail: Option<Mutex<log_copy::LogTail>>,
    catch_up: Mutex<catch_up::CatchUp>,
    /// The index of the account that has worked last, see `login`.
    account: AtomicUsize,
    /// No account could log in; see `spare_database`.
    needs_spare: AtomicBool,
    /// A server that the guard has not started was left running, because it may belong to a cluster that is being taken
    /// over.
    has_spared_server: AtomicBool,
    /// Parameters that require a restart, as `old->new`.
    pending_restart: Mutex<BTreeMap<String, String>>,
    pub(crate) cluster: Box<dyn Cluster>,
    /// The part of the last status that decisions do not use.
    details: Mutex<ServerDetails>,
    write_evidence: Mutex<write_evidence::WriteEvidence>,
    pub(crate) statistics: tokio::sync::watch::Sender<Statistics>,
    /// See [`Progress`].
    percent: AtomicU32,
    bytes: AtomicU64,
    progressed: Mutex<Instant>,
    /// Receives the problems that an operator should know about.
    pub(crate) problems: Arc<dyn ProblemStore>,
    oldest_wal: Mutex<Option<Lsn>>,
    /// Size of a WAL segment in bytes; 0: not read yet.
    segment_size: AtomicU64,
    /// For a standby without a WAL receiver: the last position for which the timeline was read from
    /// the WAL, and the result.
    timeline_read_at: Mutex<Option<(Lsn, Option<Timeline>)>>,
    /// The roles as they were last set on the local primary, if known, and their fingerprint.
    roles_set: tokio::sync::Mutex<Option<(access::RolesSet, crate::conf::passfile::Secret)>>,
    /// Version of the cluster's passwords that the roles of the local primary have.
    secrets_version: AtomicU64,
    /// The session that the probes keep open.
    kept_session: Mutex<Option<Session>>,
    probe_now: Notify,
    probe_often: AtomicBool,
    /// Wakes the regular checks.
    pub(crate) check_now: tokio::sync::watch::Sender<()>,
    pub(crate) unlogged: tokio::sync::watch::Sender<Option<UnloggedTables>>,
    /// Wakes `watch_disk` after a failed probe.
    read_disk_now: Notify,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl LocalPostgres {
    /// Reads the identity file, and completes an interrupted replacement of the data directory.
    pub fn new(
        config: LocalConfig,
        install: Install,
        guard: GuardClient,
        cluster: Box<dyn Cluster>,
        problems: Arc<dyn ProblemStore>,
    ) -> Result<Self, RequestError> {
        let user = nix::unistd::User::from_uid(nix::unistd::geteuid());
        let os_user = user.ok().flatten();
        let os_user = os_user.ok_or_else(|| {
            RequestError::Failed(
                "the operating system user of howdah has no entry in the user database".into(),
            )
        })?;
        let identity_at_start = disk::identity_at_start(&config.data_dir, &config.raft_dir)?;
        Ok(Self {
            current_config: Mutex::new(Arc::new(config.clone())),
            addresses: Mutex::default(),
            kept_certificates: Mutex::default(),
            progressed: Mutex::new(Instant::now()),
            refused: Mutex::default(),
            diagnosis: Mutex::default(),
            log_tail: config
                .copies_log
                .then(|| Mutex::new(log_copy::LogTail::at_end(&config.data_dir))),
            catch_up: Mutex::default(),
            account: AtomicUsize::new(0),
            needs_spare: AtomicBool::new(false),
            has_spared_server: AtomicBool::new(false),
            pending_restart: Mutex::default(),
            timeline_read_at: Mutex::default(),
            config,
            guard,
            install,
            os_user,
            identity_at_start,
            has_other_collation: tokio::sync::watch::Sender::default(),
            idle_rewind: tokio::sync::watch::Sender::default(),
            last_written: Mutex::new((Dynamic::isolated(), HbaMode::ClientsBlocked)),
            sync_names_known: AtomicBool::new(true),
            sync_check_proven: AtomicI32::new(0),
            clients_blocked: AtomicI32::new(0),
            cluster,
            details: Mutex::default(),
            write_evidence: Mutex::default(),
            statistics: tokio::sync::watch::Sender::default(),
            percent: AtomicU32::new(0),
            bytes: AtomicU64::new(0),
            problems,
            oldest_wal: Mutex::default(),
            segment_size: AtomicU64::new(0),
            roles_set: tokio::sync::Mutex::default(),
            secrets_version: AtomicU64::new(0),
            kept_session: Mutex::default(),
            probe_now: Notify::new(),
            read_disk_now: Notify::new(),
            probe_often: AtomicBool::new(false),
            check_now: tokio::sync::watch::Sender::default(),
            unlogged: tokio::sync::watch::Sender::default(),
            last_derived: Mutex::default(),
        })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.config.data_dir.clone()
    }

    /// The time limits that follow from the cluster's settings.
    pub fn timings(&self) -> Timings {
        self.state().timings().unwrap_or(self.config.timings)
    }

    /// The replicated state that this member has applied.
    pub fn state(&self) -> Arc<ClusterState> {
        self.cluster.state()
    }

    /// The part of the server's last status that decisions do not use.
    pub fn details(&self) -> ServerDetails {
        lock(&self.details).clone()
    }

    /// The result of the last search, which only the leader makes.
    pub fn unlogged_tables(&self) -> Option<UnloggedTables> {
        self.unlogged.borrow().clone()
    }

    /// Calls `read` with the latest statistics.
    pub fn with_statistics<T>(&self, read: impl FnOnce(&Statistics) -> T) -> T {
        read(&self.statistics.borrow())
    }

    /// Notes the result of a script. `script` is the last part of its key.
    pub(crate) fn script_ended(&self, script: &str, result: Result<(), String>) {
        self.cluster.script_ended(script, result);
    }

    /// The configuration, with the changes of all reloads.
    pub(crate) fn current_config(&self) -> Arc<LocalConfig> {
        lock(&self.current_config).clone()
    }

    /// Parameters that require a restart, as `old->new`.
    pub fn pending_restart(&self) -> BTreeMap<String, String> {
        lock(&self.pending_restart).clone()
    }

    /// Reads from the server which parameters require a restart, and stores the result.
    pub(crate) async fn update_pending_restart(
        &self,
        session: &Session,
    ) -> Result<BTreeMap<String, String>, SessionError> {
        let mut pending = session.pending_restart().await?;
        pending.extend(self.pending_synchronous_commit());
        lock(&self.pending_restart).clone_from(&pending);
        Ok(pending)
    }

    /// Size of a WAL segment in bytes; `None` if the control file cannot be read.
    pub async fn segment_size(&self) -> Option<u64> {
        let known = self.segment_size.load(Ordering::Relaxed);
        if known > 0 {
            return Some(known);
        }
        let control = ControlData::read(&self.install, &self.data_dir()).await.ok()?;
        let size = control.wal_segment_size;
        self.segment_size.store(size, Ordering::Relaxed);
        Some(size)
    }

    /// Start of the oldest WAL that this primary still has.
    pub fn oldest_wal(&self) -> Option<Lsn> {
        *lock(&self.oldest_wal)
    }

    pub(crate) fn set_oldest_wal(&self, lsn: Option<Lsn>) {
        *lock(&self.oldest_wal) = lsn;
    }

    /// Progress of the current copy or rewind.
    pub fn progress(&self) -> Progress {
        Progress {
            percent: self.percent.load(Ordering::Relaxed),
            bytes: self.bytes.load(Ordering::Relaxed),
        }
    }

    /// The time since a copy or a rewind began, or last reported progress.
    pub fn time_without_progress(&self) -> Duration {
        lock(&self.progressed).elapsed()
    }

    pub fn set_progress(&self, percent: u32, bytes: u64) {
        *lock(&self.progressed) = Instant::now();
        self.percent.store(percent, Ordering::Relaxed);
        self.bytes.store(bytes, Ordering::Relaxed);
    }

    /// Called when the roles of the local primary have the passwords of this version.
    pub fn set_secrets_version(&self, version: u64) {
        if self.secrets_version.swap(version, Ordering::Relaxed) != version {
            // A probe publishes the new version, which a command may be waiting for.
            self.probe_now.notify_one();
        }
    }

    /// Version of the cluster's passwords that the roles of the local primary have.
    pub fn secrets_version(&self) -> u64 {
        self.secrets_version.load(Ordering::Relaxed)
    }

    /// Probes the server more often while a decision, here or on another member, waits for the results.
    pub fn set_probe_often(&self, probe_often: bool) {
        if self.probe_often.swap(probe_often, Ordering::Relaxed) != probe_often && probe_often {
            self.probe_now.notify_one();
        }
    }

    /// Requests a probe without waiting for the next regular one.
    pub fn probe_soon(&self) {
        self.probe_now.notify_one();
    }
}
