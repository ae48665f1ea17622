//! The local PostgreSQL, as the agent and the [`actions`](crate::actions) use it. The guard starts, signals and
//! kills the processes.
//!
//! [`LocalPostgres`] consists of parts, each of which owns its state. A part can use only the parts that it holds, and
//! those come before it in the struct. Work that involves many parts, such as a start, belongs to `LocalPostgres` itself.
//!
//! A restarted agent uses the identity file (data id, promise, floor), the saved proof of the
//! commit quorum (`proofs`), and the HBA file, which shows whether clients are admitted.
//! The rest, such as the upstream, is written again before each start of PostgreSQL. Every step
//! that requires the lease is a request to the guard, which carries it out only before the lease's
//! deadline.

pub mod first_contents;
mod first_start;
mod inspect;
pub(crate) mod library;
pub(crate) mod start;
mod unlogged;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_core::status::ProblemStore;
use howdah_core::{ClusterState, Timings};
use howdah_guard::client::GuardClient;
use howdah_pgdata::install::Install;

pub use crate::check_results::CheckResults;
use crate::configuration::Configuration;
use crate::context::Context;
use crate::context::cluster::{Archive, Cluster};
use crate::context::programs::Programs;
use crate::data_directory::DataDirectory;
use crate::diagnosis::Diagnosis;
use crate::error::RequestError;
use crate::log_copy::LogCopy;
use crate::probes::Probes;
use crate::probes::write_evidence::Writes;
use crate::proofs::Proofs;
use crate::roles::Roles;
use crate::server::Server;
use crate::sessions::Sessions;
use crate::slots::Slots;

/// Time limit for each call to PostgreSQL after a reload.
const LIMIT: Duration = Duration::from_secs(5);

pub struct LocalPostgres {
    pub context: Arc<Context>,
    pub data: Arc<DataDirectory>,
    pub server: Arc<Server>,
    pub sessions: Arc<Sessions>,
    pub proofs: Arc<Proofs>,
    pub configuration: Arc<Configuration>,
    pub roles: Arc<Roles>,
    pub slots: Arc<Slots>,
    pub diagnosis: Arc<Diagnosis>,
    pub writes: Arc<Writes>,
    pub probes: Arc<Probes>,
    pub log_copy: Arc<LogCopy>,
    pub checks: CheckResults,
    pub(crate) upgrade: crate::upgrade_files::Work,
}

impl LocalPostgres {
    /// Reads the identity file, and completes an interrupted replacement of the data directory.
    pub fn new(
        config: Arc<Config>,
        archive: Archive,
        programs: Programs,
        guard: GuardClient,
        cluster: Box<dyn Cluster>,
        problems: Arc<dyn ProblemStore>,
    ) -> Result<Self, RequestError> {
        let context = Arc::new(Context::new(config, archive, programs, cluster, problems)?);
        let data = Arc::new(DataDirectory::open(context.clone())?);
        let server = Arc::new(Server::new(context.clone(), guard));
        let sessions = Arc::new(Sessions::new(context.clone()));
        let proofs = Arc::new(Proofs::new(context.clone()));
        let configuration = Arc::new(Configuration::new(&context, &server, &sessions, &proofs));
        let roles = Arc::new(Roles::new(&context, &sessions, &configuration));
        let slots = Arc::new(Slots {
            context: context.clone(),
            data: data.clone(),
            sessions: sessions.clone(),
            configuration: configuration.clone(),
            roles: roles.clone(),
        });
        let diagnosis = Arc::new(Diagnosis::new(context.clone()));
        let writes = Arc::<Writes>::default();
        let probes = Arc::new(Probes {
            context: context.clone(),
            data: data.clone(),
            server: server.clone(),
            sessions: sessions.clone(),
            configuration: configuration.clone(),
            slots: slots.clone(),
            diagnosis: diagnosis.clone(),
            writes: writes.clone(),
            state: crate::probes::State::default(),
        });
        let log_copy = Arc::new(LogCopy::new(&context.config));
        let checks = CheckResults::default();
        Ok(Self {
            context,
            data,
            server,
            sessions,
            proofs,
            configuration,
            roles,
            slots,
            diagnosis,
            writes,
            probes,
            log_copy,
            checks,
            upgrade: crate::upgrade_files::Work::default(),
        })
    }

    pub fn data_dir(&self) -> PathBuf {
        self.context.data_dir()
    }

    pub fn install(&self) -> &Install {
        self.context.install()
    }

    pub fn timings(&self) -> Timings {
        self.context.timings()
    }

    pub fn state(&self) -> Arc<ClusterState> {
        self.context.state()
    }

    /// Puts a changed configuration in force, except for the [`Configuration::refusals`]. Returns the parameters that require a
    /// restart.
    pub async fn reconfigure(
        &self,
        config: Arc<Config>,
    ) -> Result<BTreeMap<String, String>, RequestError> {
        let previous_hba = self.configuration.own_hba();
        self.context.set_config(config);
        self.roles.forget_roles().await;
        self.configuration.forget_refusals(previous_hba);
        self.context.probe_soon();
        self.configuration.judge_parameters().await?;
        match self.configuration.rewrite_files().await {
            // The files are written before each start.
            Err(RequestError::NotRunning) => return Ok(BTreeMap::new()),
            other => other?,
        }
        self.context.check_now.send_replace(());
        let asking = async {
            let session = self.sessions.session(LIMIT).await?;
            self.configuration.check_access_rules(&session).await?;
            Ok(self.configuration.update_pending_restart(&session).await?)
        };
        Ok(asking.await.unwrap_or_else(|why: RequestError| {
            tracing::debug!(%why, "cannot ask the server about its files; the regular checks do so later");
            BTreeMap::new()
        }))
    }
}
