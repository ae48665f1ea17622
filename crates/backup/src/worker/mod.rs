//! Archives WAL, takes backups and restores them (docs/protocol.md, "Backups").

mod archiver;
mod backing_up;
mod checks;
mod heartbeat;
pub mod new_data;
pub mod preview;
mod problems;
mod restore;
mod scheduler;
mod segments;
mod server;
mod standby;
pub mod store;
pub mod survivor;
mod tasks;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use howdah_config::Config;
use howdah_config::backup::{BackupConfig, Calendar};
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, BackupCommand, BackupProblem};
use howdah_core::level::V0_2_0;
use howdah_core::member::host::Event;
use howdah_core::status::{BackupFacts, ClusterView, Detector};
use howdah_core::{ClusterState, Epoch, Lsn, Problem};
use howdah_node::{NodeHandle, Proposer};
use howdah_postgres::local::LocalPostgres;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pgbackrest::{PgBackRest, own_fetch_command};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::scripts;
use crate::{BackupError, Result};
pub use heartbeat::flush;
pub use scheduler::{choose_runner, why_standby_cannot_back_up};

/// Conditions that depend on the time are examined at least this often.
const TICK: Duration = Duration::from_secs(1);
const QUERY_LIMIT: Duration = Duration::from_secs(10);

/// This member's part in the backups. Without a section `backup`, it has no tasks, and new data comes from PostgreSQL.
pub struct LocalBackups {
    node: Arc<NodeHandle>,
    postgres: Arc<LocalPostgres>,
    facts: Arc<Mutex<Option<BackupFacts>>>,
    /// When this member last tried to get new data from a backup.
    copied_at: Mutex<Option<Instant>>,
    worker: OnceLock<Arc<Worker>>,
}

impl LocalBackups {
    pub fn new(node: Arc<NodeHandle>, postgres: Arc<LocalPostgres>) -> Self {
        Self {
            node,
            postgres,
            facts: Arc::default(),
            copied_at: Mutex::default(),
            worker: OnceLock::new(),
        }
    }

    /// What this member tells the others.
    pub fn facts(&self) -> Option<BackupFacts> {
        self.facts.lock().clone()
    }

    /// Archives the last commits of a leader that has shut down, and whose WAL ends at `end`. With `archive_mode`,
    /// PostgreSQL begins a new segment for its shutdown checkpoint, so that all commits are in complete segments.
    pub async fn complete_archive(&self, epoch: Epoch, end: Lsn) -> Result<()> {
        match self.worker.get() {
            Some(worker) => Box::pin(worker.archive_until(epoch, end)).await,
            None => Ok(()),
        }
    }

    /// Starts the background tasks. `notify` passes an event to the member's state machine.
    pub fn start(&self, notify: impl Fn(Event) + Send + Sync + 'static) -> Result<()> {
        let (node, postgres, facts) =
            (self.node.clone(), self.postgres.clone(), self.facts.clone());
        let Some(config) = node.config.backup.clone() else { return Ok(()) };
        scripts::install(node.data_dir())?;
        let it = Arc::new(Worker { node, postgres, facts, config, notify: Box::new(notify) });
        it.publish(|facts| {
            facts.destination.clone_from(&it.config.destination);
            facts.data_dir = it.node.data_dir().to_owned();
            (facts.port, facts.postgres_port) = (it.config.port, it.node.config.postgresql.port);
        });
        self.worker.get_or_init(|| it.clone());
        let tasks = &self.node.tasks;
        tasks.spawn("WAL archiver", it.clone(), |it| async move { Box::pin(it.lead()).await });
        tasks.spawn("WAL retention", it.clone(), |it| async move { it.follow_archive().await });
        tasks.spawn("backup store probe", it.clone(), |it| async move { it.probe_store().await });
        tasks.spawn("standby archiver", it.clone(), |it| async move { it.help_leader().await });
        tasks.spawn("backup runner", it.clone(), |it| async move { it.run_tasks().await });
        tasks.spawn("backup server", it, |it| async move { it.serve().await });
        Ok(())
    }
}

/// The parameters with which PostgreSQL archives WAL.
pub fn parameters(config: &Config) -> BTreeMap<String, String> {
    let command = scripts::archive_command(&config.postgresql.data_dir);
    let all = [("archive_mode", "always".to_owned()), ("archive_command", command)];
    all.into_iter()
        .filter(|_| config.backup.is_some())
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

pub fn restore_command(config: &Config) -> Option<String> {
    let data_dir = &config.postgresql.data_dir;
    let fetch = own_fetch_command(&config.backup.as_ref()?.program, data_dir);
    Some(scripts::restore_command(data_dir, &scripts::current_history(data_dir), &fetch))
}

/// The command for `backup.bootstrap.follow`.
pub fn source_restore_command(config: &Config) -> Option<String> {
    let backup = config.backup.as_ref().filter(|it| it.follows_archive())?;
    Some(scripts::follow_command(&crate::pgbackrest::source_fetch_command(
        &backup.program,
        &config.postgresql.data_dir,
    )))
}

/// Returns when this member has applied the command.
async fn propose(node: &NodeHandle, command: BackupCommand) -> Result<()> {
    node.apply(command, Proposer::Member).await.map_err(|why| BackupError(why.to_string()))
}

/// The epoch in which this member is the primary, once its timeline is recorded.
fn own_epoch(view: &ClusterView<'_>) -> Option<Epoch> {
    let record = view.state.held().filter(|record| record.holder == *view.me)?;
    let is_recorded =
        view.state.timelines.newest().is_some_and(|it| it == view.own.position.timeline);
    let can_decode = view.state.feature_level >= V0_2_0;
    (view.own.open_epoch == Some(record.epoch) && is_recorded && can_decode).then_some(record.epoch)
}

/// The tasks of a member that has a section `backup`.
struct Worker {
    node: Arc<NodeHandle>,
    postgres: Arc<LocalPostgres>,
    facts: Arc<Mutex<Option<BackupFacts>>>,
    config: BackupConfig,
    notify: Box<dyn Fn(Event) + Send + Sync>,
}

impl Worker {
    async fn lead(&self) {
        loop {
            let epoch = self.node.until(own_epoch).await;
            tokio::select! {
                biased;
                () = self.node.until(|view| (own_epoch(view) != Some(epoch)).then_some(())) => {}
                () = self.archive(epoch) => {}
                () = self.beat() => {}
                () = self.schedule(epoch) => {}
                () = self.check_recoverability() => {}
            }
            self.report(Detector::Recoverability, None);
            self.report(Detector::NotArchiving, None);
            self.publish(|facts| (facts.delegated, facts.archive_error) = (None, None));
        }
    }

    fn engine(&self) -> Result<PgBackRest> {
        store::engine(&self.node, self.postgres.install().major)
    }

    fn site<'a, E>(&'a self, engine: &'a E, meter: &'a Meter<'a>) -> Site<'a, E> {
        let (install, data_dir) = (self.postgres.install(), self.node.data_dir());
        Site { engine, install, data_dir, jobs: self.config.jobs, meter }
    }

    fn calendar(&self, state: &ClusterState) -> Calendar {
        self.config.calendar(&state.settings)
    }

    /// A database that accepts sessions.
    async fn database(&self) -> Result<&'static str> {
        Ok(self.postgres.sessions.session(QUERY_LIMIT).await?.database)
    }

    /// The archive and the cluster's history, if this member has the same destination.
    fn archive_of(&self, state: &ClusterState) -> Option<(Archive, WalPath)> {
        store::archive(&self.config, state)
    }

    fn publish(&self, change: impl FnOnce(&mut BackupFacts)) {
        let mut facts = self.facts.lock();
        let before = facts.clone();
        change(facts.get_or_insert_default());
        if *facts != before {
            // The probe publishes the status.
            self.postgres.context.probe_soon();
        }
    }

    fn report(&self, detector: Detector, problem: Option<BackupProblem>) {
        self.node.problems.set(detector, problem.map(Problem::Backup));
    }
}
