//! What every part of [`LocalPostgres`](super::local::LocalPostgres) may use.

pub mod cluster;
pub mod programs;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use howdah_config::Config;
use howdah_core::status::ProblemStore;
use howdah_core::{ClusterState, MemberName, Timings};
use howdah_pgdata::install::Install;
use howdah_pgdata::slots::slot_name;
use nix::unistd::{User, geteuid};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::error::RequestError;
use cluster::{Archive, Cluster};
use programs::Programs;

pub struct Context {
    /// The configuration at the start of this agent.
    pub(crate) config: Arc<Config>,
    pub(crate) archive: Archive,
    /// The configuration, with the changes of all reloads.
    current_config: Mutex<Arc<Config>>,
    pub(crate) programs: Programs,
    pub(crate) os_user: User,
    pub(crate) cluster: Box<dyn Cluster>,
    /// Receives the problems that an operator should know about.
    pub(crate) problems: Arc<dyn ProblemStore>,
    pub(super) probe_now: Notify,
    /// Wakes the regular checks.
    pub(crate) check_now: watch::Sender<()>,
}

impl Context {
    pub(super) fn new(
        config: Arc<Config>,
        archive: Archive,
        programs: Programs,
        cluster: Box<dyn Cluster>,
        problems: Arc<dyn ProblemStore>,
    ) -> Result<Self, RequestError> {
        let text = "the operating system user of howdah has no entry in the user database";
        let os_user = User::from_uid(geteuid()).ok().flatten();
        let os_user = os_user.ok_or_else(|| RequestError::Failed(text.into()))?;
        let current_config = Mutex::new(config.clone());
        let (probe_now, check_now) = Default::default();
        Ok(Self {
            config,
            archive,
            current_config,
            programs,
            os_user,
            cluster,
            problems,
            probe_now,
            check_now,
        })
    }

    /// The programs for the version of the data.
    pub fn install(&self) -> &Install {
        self.programs.current()
    }

    /// Chooses the programs for a copy of the cluster's data, whatever the present data is.
    pub fn use_programs_of_cluster(&self) -> Result<(), RequestError> {
        self.use_programs(self.state().postgres_major())
    }

    /// Chooses the programs for data that a job is about to create.
    pub fn use_programs(&self, major: Option<u32>) -> Result<(), RequestError> {
        let major = major.filter(|major| howdah_pgdata::versions::supported(*major));
        major
            .map_or(Ok(()), |major| self.programs.choose(major))
            .map_err(|why| RequestError::Failed(why.to_string()))
    }

    pub(super) fn set_config(&self, config: Arc<Config>) {
        *self.current_config.lock() = config;
    }

    pub fn data_dir(&self) -> PathBuf {
        self.config.postgresql.data_dir.clone()
    }

    /// The time limits that follow from the cluster's settings.
    pub fn timings(&self) -> Timings {
        self.state().timings().unwrap_or_else(|| self.config.timings())
    }

    /// The replicated state that this member has applied.
    pub fn state(&self) -> Arc<ClusterState> {
        self.cluster.state()
    }

    /// Whether the other members stream from this server: it is a primary, or the standby leader.
    pub(crate) fn is_first_upstream(&self, in_recovery: bool) -> bool {
        !in_recovery || self.state().standby_leader() == Some(&self.config.name)
    }

    /// Whether the other member may have been unable to create the slot of this one.
    pub(crate) fn lacks_slot_on(&self, other: &MemberName) -> bool {
        let slot = slot_name(&self.config.name);
        self.cluster.has_run_out_of_slots(other)
            && self.cluster.slot_positions(other).is_none_or(|slots| !slots.contains_key(&slot))
    }

    /// Notes the result of a script. `script` is the last part of its key.
    pub(crate) fn script_ended(&self, script: &str, result: Result<(), String>) {
        self.cluster.script_ended(script, result);
    }

    /// The configuration, with the changes of all reloads.
    pub(crate) fn current_config(&self) -> Arc<Config> {
        self.current_config.lock().clone()
    }

    /// The parameters of this member, with those for Howdah's own archive.
    pub(crate) fn member_parameters(&self) -> BTreeMap<String, String> {
        let mut parameters = self.current_config().postgresql.parameters.clone();
        parameters.extend(self.archive.parameters.clone());
        parameters
    }

    /// The lines of `bootstrap.pg_hba`; `None` if `bootstrap.dcs` has lines, which take precedence.
    pub(crate) fn bootstrap_hba(&self) -> Option<&Vec<String>> {
        let bootstrap = &self.config.bootstrap;
        (!bootstrap.has_dcs_hba).then_some(&bootstrap.settings.pg_hba)
    }

    /// Requests a probe without waiting for the next regular one.
    pub fn probe_soon(&self) {
        self.probe_now.notify_one();
    }
}
