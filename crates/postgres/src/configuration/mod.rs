//! Writes PostgreSQL's configuration files.
//!
//! Only actions choose the settings of the role and the HBA mode. Other tasks can write the files at any time, but only
//! with the last choice, so that they cannot undo a step on which safety depends.

pub mod access;
mod adopted;
pub mod catch_up;
pub mod client_ca;
pub mod derived;
pub mod fallback;
pub mod overrides;
pub mod refusals;
mod source_stream;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use howdah_core::Problem;
use howdah_core::cluster::sync::CommitQuorum;
use howdah_core::status::Detector;
use howdah_pgdata::conf::hba::HbaMode;
use howdah_pgdata::conf::own_files::{self, Unusable};
use howdah_pgdata::conf::settings::{Dynamic, MemberAddresses, Upstream, sync_names};
use howdah_pgdata::conf::{adopted_conf, adopted_hba, adopted_values, prepare};
use howdah_pgdata::data::control::ControlData;
use howdah_pgdata::session::{Session, SessionError};
use howdah_pgdata::slots::slot_name;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::context::Context;
use crate::error::RequestError;
use crate::proofs::Proofs;
use crate::server::Server;
use crate::sessions::Sessions;

/// It replaces the user's lines while a restore keeps the cluster closed.
const CLOSED_HBA: &str = "host all all all reject";

/// What PostgreSQL's configuration files must contain, and what was written to them last.
pub struct Configuration {
    pub(super) context: Arc<Context>,
    pub(super) server: Arc<Server>,
    pub(super) sessions: Arc<Sessions>,
    pub(super) proofs: Arc<Proofs>,
    /// The settings and the HBA mode that this agent has written last. From an earlier agent, only
    /// the HBA mode and `synchronous_standby_names` are taken over.
    last_written: Mutex<(Dynamic, HbaMode)>,
    /// Whether `last_written` contains the server's `synchronous_standby_names`. If an earlier
    /// agent has started the server, this is false until the first probe.
    sync_names_known: AtomicBool,
    pub(super) last_derived: Mutex<Option<derived::Derived>>,
    /// The server of the last probe runs with `wal_level = logical`.
    pub(super) has_logical_wal: AtomicBool,
    /// See `PgSettings::session_libraries`.
    session_libraries: Mutex<Option<String>>,
    /// This agent has tried to start the server with Howdah's library.
    pub(crate) has_offered_library: AtomicBool,
    pub(super) addresses: Mutex<MemberAddresses>,
    /// See [`Self::keep_certificates`].
    pub(super) kept_certificates: Mutex<Option<howdah_pki::Paths>>,
    pub(super) refused: Mutex<refusals::Refused>,
    pub(super) fallback: Mutex<fallback::Fallback>,
    pub(super) catch_up: Mutex<catch_up::CatchUp>,
    /// Parameters that require a restart, as `old->new`.
    pending_restart: Mutex<BTreeMap<String, String>>,
    write_count: watch::Sender<u64>,
}

impl Configuration {
    pub(super) fn new(
        context: &Arc<Context>,
        server: &Arc<Server>,
        sessions: &Arc<Sessions>,
        proofs: &Arc<Proofs>,
    ) -> Self {
        Self {
            context: context.clone(),
            server: server.clone(),
            sessions: sessions.clone(),
            proofs: proofs.clone(),
            last_written: Mutex::new((Dynamic::isolated(), HbaMode::ClientsBlocked)),
            sync_names_known: AtomicBool::new(true),
            last_derived: Mutex::default(),
            has_logical_wal: AtomicBool::new(false),
            session_libraries: Mutex::default(),
            has_offered_library: AtomicBool::new(false),
            addresses: Mutex::default(),
            kept_certificates: Mutex::default(),
            refused: Mutex::default(),
            fallback: Mutex::default(),
            catch_up: Mutex::default(),
            pending_restart: Mutex::default(),
            write_count: watch::Sender::new(0),
        }
    }

    /// How often this agent has changed the files.
    pub(crate) fn write_count(&self) -> u64 {
        *self.write_count.borrow()
    }

    /// Changes with the files.
    pub fn writes(&self) -> watch::Receiver<u64> {
        self.write_count.subscribe()
    }

    pub(crate) fn set_session_libraries(&self, libraries: Option<String>) {
        *self.session_libraries.lock() = libraries;
    }

    /// Whether only the sessions of the server have Howdah's library, and a restart may give it to the background workers.
    pub(crate) fn workers_await_library(&self) -> bool {
        self.session_libraries.lock().is_some() && !self.has_offered_library.load(Ordering::Relaxed)
    }

    pub(super) fn set_sync_names_known(&self, are_known: bool) {
        self.sync_names_known.store(are_known, Ordering::Relaxed);
    }

    /// Called with the mode of the HBA file that an earlier agent has written.
    pub(super) fn adopt_hba_mode(&self, mode: HbaMode) {
        self.last_written.lock().1 = mode;
    }

    /// Called when a server has started.
    pub(super) fn forget_pending_restart(&self) {
        self.pending_restart.lock().clear();
    }

    /// Whether this standby follows its tag `nostream`.
    pub(crate) fn uses_only_archive(&self) -> bool {
        self.last_written.lock().0.upstream == Upstream::Archive
    }

    /// Writes PostgreSQL's configuration files, including the HBA file. The server reads them when it starts or reloads.
    pub(crate) fn write_files(
        &self,
        role_settings: Dynamic,
        mode: HbaMode,
    ) -> Result<(), RequestError> {
        let mut last = self.last_written.lock();
        self.write(&role_settings, mode)?;
        *last = (role_settings, mode);
        Ok(())
    }

    /// The settings and the HBA mode that were written last.
    pub(crate) fn last_written(&self) -> (Dynamic, HbaMode) {
        self.last_written.lock().clone()
    }

    /// Writes the files of the running server again, and reloads them.
    pub(crate) async fn rewrite_files(&self) -> Result<(), RequestError> {
        let postmaster = self.server.postmaster().await?;
        {
            let last = self.last_written.lock();
            self.write(&last.0, last.1)?;
        }
        match self.server.signal(postmaster, nix::libc::SIGHUP, None).await {
            // Another server has started meanwhile, for which the files were written again.
            Err(RequestError::Refused(_)) if self.server.postmaster().await? != postmaster => {
                Ok(())
            }
            other => other,
        }
    }

    fn write(&self, role_settings: &Dynamic, mode: HbaMode) -> Result<(), RequestError> {
        if !self.sync_names_known.load(Ordering::Relaxed) {
            let text = "the server of an earlier agent has not been probed yet; try again";
            return Err(RequestError::Unknown(text.into()));
        }
        if role_settings.synchronous_standby_names.is_empty() {
            self.proofs.set_sync_check_proven(0);
        }
        self.take_over_files()?;
        let derived = self.derived(&role_settings.synchronous_standby_names);
        let mut settings = self.settings();
        settings.awaited_slots.clone_from(&derived.awaited_slots);
        settings.is_awaited = derived.is_awaited;
        let config = self.context.current_config();
        let closed = crate::data_directory::closed::read(&config.postgresql.data_dir)?;
        settings.closed_databases.extend(closed);
        self.adopt_access_rules()?;
        if let Some(lines) = self.adopted_hba()? {
            settings.hba = lines;
        }
        if config.postgresql.pg_ident.is_empty() {
            settings.ident = adopted_hba::lines(&config.postgresql.data_dir, "pg_ident.conf")?
                .unwrap_or_default();
        }
        let state = self.context.state();
        if state.backups.is_closed {
            settings.hba = vec![CLOSED_HBA.to_owned()];
        }
        self.refused.lock().leave_out(&mut settings);
        let mut role_settings = role_settings.clone();
        // These can change while a standby follows the same leader.
        match &mut role_settings.upstream {
            Upstream::Follow(follow) => {
                follow.tls.clone_from(&settings.tls);
                let has_slot = self.context.state().settings.has_slots() && !derived.lacks_slot;
                follow.slot = has_slot.then(|| slot_name(&config.name));
                role_settings.restore_command = self.restore_command_in_use();
            }
            Upstream::Archive => role_settings.restore_command = self.restore_command(),
            Upstream::Source(stream) => match &self.context.state().settings.standby_cluster {
                Some(source) => {
                    *stream = crate::configuration::source_stream::stream(source, &config);
                    role_settings.restore_command = self.restore_command();
                }
                None => role_settings = role_settings.promised(),
            },
            Upstream::Isolated => {}
        }
        self.admit_client_ca(&mut settings)?;
        let prepared = prepare::prepare(&settings, &role_settings, mode)?;
        if prepared.changed {
            self.write_count.send_modify(|count| *count += 1);
        }
        for warning in prepared.warnings {
            tracing::warn!("{warning}");
        }
        *self.last_derived.lock() = Some(derived);
        let leads = state.held().is_some_and(|record| record.holder == config.name);
        let problem = (state.backups.is_closed && leads).then_some(Problem::ClosedAfterRestore);
        self.context.problems.set(Detector::ClosedAfterRestore, problem);
        if mode != HbaMode::ClientsBlocked {
            self.proofs.set_clients_blocked(0);
        }
        Ok(())
    }

    fn take_over_files(&self) -> Result<(), RequestError> {
        let data_dir = &self.context.config.postgresql.data_dir;
        let config_dir = self.context.config.postgresql.config_dir.as_deref();
        if let Some(from) =
            adopted_conf::take_over(data_dir, config_dir, self.context.install().major)?
        {
            tracing::info!(
                "copied the configuration from {} into the data directory",
                from.display()
            );
        }
        Ok(())
    }

    /// Called before a start.
    pub(super) async fn keep_adopted_values(&self) -> Result<(), RequestError> {
        let data_dir = &self.context.config.postgresql.data_dir;
        if !adopted_values::is_first_use(data_dir)? {
            return Ok(());
        }
        self.take_over_files()?;
        let control = ControlData::read(self.context.install(), data_dir).await?;
        Ok(adopted_values::record(data_dir, &control, &self.parameters())?)
    }

    /// Lets members connect from these addresses, and to them.
    pub async fn set_addresses(&self, addresses: MemberAddresses) -> Result<(), RequestError> {
        let before = std::mem::replace(&mut *self.addresses.lock(), addresses.clone());
        let uses_sources = !self.uses_member_certificate() || self.client_ca().is_some();
        if before.unresolved == addresses.unresolved
            && (before.sources == addresses.sources || !uses_sources)
        {
            return Ok(());
        }
        match self.rewrite_files().await {
            Ok(()) | Err(RequestError::NotRunning) => Ok(()),
            Err(why) => {
                // The next call tries again.
                *self.addresses.lock() = before;
                Err(why)
            }
        }
    }

    /// Takes over `synchronous_standby_names` from a server that an earlier agent has started. The
    /// server may never have read the value in the configuration file.
    pub fn adopt_sync_names(&self, shown: &str) {
        if !self.sync_names_known.swap(true, Ordering::Relaxed) {
            self.last_written.lock().0.synchronous_standby_names = shown.to_owned();
        }
    }

    /// `synchronous_standby_names` for a server that is being started, or is a standby. Unless
    /// synchronous replication is off, it names a standby that does not exist, so that a primary
    /// acknowledges no commit before the commit quorum is set.
    pub fn initial_sync_names(&self) -> Result<String, RequestError> {
        let off = !self.context.state().may_be_synchronous();
        Ok(sync_names(&if off { CommitQuorum::none() } else { CommitQuorum::blocked() })?)
    }

    /// The lines of PostgreSQL's own files that would prevent its next start.
    pub(crate) async fn unusable_own_lines(&self) -> Vec<Unusable> {
        let (bin_dir, data_dir) = (self.context.install().bin_dir.clone(), self.context.data_dir());
        // The server itself reports a file that cannot be read.
        let trial = move || own_files::unusable(&bin_dir, &data_dir).unwrap_or_default();
        howdah_os::spawn_blocking(trial).await.unwrap_or_default()
    }

    /// Parameters that require a restart, as `old->new`.
    pub fn pending_restart(&self) -> BTreeMap<String, String> {
        self.pending_restart.lock().clone()
    }

    /// Reads from the server which parameters require a restart, and stores the result.
    pub(crate) async fn update_pending_restart(
        &self,
        session: &Session,
    ) -> Result<BTreeMap<String, String>, SessionError> {
        let mut pending = session.pending_restart().await?;
        pending.extend(self.pending_synchronous_commit());
        // A restart is no remedy for a value with which PostgreSQL would not start.
        if !pending.is_empty() {
            let unusable = self.unusable_own_lines().await;
            pending.retain(|name, _| {
                !unusable.iter().any(|line| line.name.eq_ignore_ascii_case(name))
            });
        }
        self.pending_restart.lock().clone_from(&pending);
        Ok(pending)
    }
}
