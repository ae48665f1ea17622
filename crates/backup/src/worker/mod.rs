//! Archives WAL, takes backups and restores them (docs/protocol.md, "Backups").

mod archiver;
mod backing_up;
mod checks;
pub mod election;
mod first_data;
mod heartbeat;
mod missing_pages;
pub mod new_data;
mod opening;
pub mod preview;
mod problems;
mod resending;
mod restore;

mod scheduler;
mod segments;
mod server;
mod settings;
mod stand_in;
mod standby;
pub mod survivor;
mod tasks;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use howdah_config::Config;
use howdah_config::sections::backup::{BackupConfig, Calendar};
use howdah_core::cluster::backup::stores::StoreName;
use howdah_core::cluster::backup::wal::WalPath;
use howdah_core::cluster::backup::{Archive, BackupCommand, Run};
use howdah_core::member::host::HostEvent;
use howdah_core::status::{BackupFacts, ClusterView, Detector, StoreFacts};
use howdah_core::{ClusterState, Epoch, Lsn};
use howdah_node::{NodeHandle, Proposer};
use howdah_postgres::local::LocalPostgres;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::pgbackrest::{PgBackRest, own_fetch_command};
use crate::progress::Meter;
use crate::recovery::Site;
use crate::{BackupError, Result, scripts};
pub use heartbeat::flush;
pub use scheduler::{choose_runner, why_standby_cannot_back_up};
pub use standby::SPACE_STEP;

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
            Some(worker) => Box::pin(worker.complete_any_archive(epoch, end)).await,
            None => Ok(()),
        }
    }

    /// Starts the background tasks. `notify` passes an event to the member's state machine.
    pub fn start(&self, notify: impl Fn(HostEvent) + Send + Sync + 'static) -> Result<()> {
        let Some(config) = &self.node.config.backup else { return Ok(()) };
        scripts::install(self.node.data_dir())?;
        let notify = Arc::new(notify);
        let problems = Arc::default();
        let worker = |config: &BackupConfig, second| {
            Arc::new(Worker {
                node: self.node.clone(),
                postgres: self.postgres.clone(),
                facts: self.facts.clone(),
                problems: Arc::clone(&problems),
                config: config.clone(),
                notify: notify.clone(),
                second,
                pushing: tokio::sync::Mutex::default(),
                pushing_histories: tokio::sync::Mutex::default(),
            })
        };
        let it = worker(config, config.second.as_ref().map(|second| worker(second, None)));
        let facts_of = |store: &BackupConfig| StoreFacts {
            destination: store.destination.clone(),
            ..StoreFacts::default()
        };
        it.publish(|facts| {
            (facts.first, facts.second) =
                (facts_of(config), config.second.as_deref().map(facts_of));
            facts.data_dir = it.node.data_dir().to_owned();
            (facts.port, facts.postgres_port) = (it.config.port, it.node.config.postgresql.port);
        });
        it.stores().try_for_each(Worker::prepare_directory)?;
        self.worker.get_or_init(|| it.clone());
        let node = &self.node;
        node.spawn_work("WAL archiver", it.clone(), |worker| async move {
            Box::pin(worker.lead()).await
        });
        node.spawn_work("WAL archiver without a primary", it.clone(), |worker| async move {
            Box::pin(worker.stand_in()).await
        });

        node.spawn_work("WAL retention", it.clone(), |worker| async move {
            worker.follow_archive().await
        });
        node.spawn_work("backup store probe", it.clone(), |worker| async move {
            worker.in_each_store(Worker::probe_store).await
        });
        node.spawn_work("standby archiver", it.clone(), |worker| async move {
            worker.in_each_store(Worker::help_leader).await
        });
        node.spawn_work(
            "backup runner",
            it.clone(),
            |worker| async move { worker.run_tasks().await },
        );
        node.spawn_work("version of pgBackRest", it.clone(), |worker| async move {
            worker.publish_version().await
        });
        node.spawn_work("comparison of pages", it.clone(), |worker| async move {
            Box::pin(worker.compare_pages()).await
        });
        node.spawn_work("backup server", it, |worker| async move { worker.serve().await });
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
    let backup = config.backup.as_ref()?;
    let fetch = match backup.second {
        Some(_) => scripts::fetch_from_stores(&backup.program, data_dir),
        None => own_fetch_command(&backup.program, data_dir),
    };
    Some(scripts::restore_command(data_dir, &scripts::current_history(data_dir), &fetch))
}

/// The command for `backup.bootstrap.follow`.
pub fn source_restore_command(config: &Config) -> Option<String> {
    let backup = config.backup.as_ref().filter(|backup| backup.follows_archive())?;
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
    let is_recorded = view
        .state
        .timelines
        .newest()
        .is_some_and(|timeline| timeline == view.own.position.timeline);

    (view.own.open_epoch == Some(record.epoch) && is_recorded).then_some(record.epoch)
}

/// A member's work for one store. The worker of the first store also does what the stores have in common.
struct Worker {
    node: Arc<NodeHandle>,
    postgres: Arc<LocalPostgres>,
    facts: Arc<Mutex<Option<BackupFacts>>>,
    config: BackupConfig,
    notify: Arc<dyn Fn(HostEvent) + Send + Sync>,
    problems: Arc<problems::OfStores>,
    second: Option<Arc<Worker>>,
    /// Two processes that write the same file can damage it.
    pushing: tokio::sync::Mutex<()>,
    pushing_histories: tokio::sync::Mutex<()>,
}

impl Worker {
    async fn lead(&self) {
        loop {
            let epoch = self.node.until(own_epoch).await;
            tokio::select! {
                biased;
                () = self.node.until(|view| (own_epoch(view) != Some(epoch)).then_some(())) => {}
                () = self.in_each_store(|store| store.archive(Some(epoch))) => {}
                () = self.beat() => {}
                () = self.schedule(epoch) => {}
                () = self.in_each_store(|store| store.check_recoverability(epoch)) => {}
                () = self.in_each_store(|store| store.keep_settings(epoch)) => {}
            }
            for store in self.stores() {
                store.report(Detector::Recoverability, None);
                store.report(Detector::ForeignTimeline, None);
                store.report_success();
                store.publish_store(|facts| facts.delegated = None);
            }
        }
    }

    fn stores(&self) -> impl Iterator<Item = &Self> {
        [self].into_iter().chain(self.second.as_deref())
    }

    /// Does the work for all stores concurrently, so that none waits for another.
    async fn in_each_store<'a, F: Future<Output = ()>>(&'a self, work: impl Fn(&'a Self) -> F) {
        let pending: Vec<F> = self.stores().map(work).collect();
        futures::future::join_all(pending).await;
    }

    /// The worker for this task, if this member has its store.
    fn store_of(&self, state: &ClusterState, run: &Run) -> Option<&Self> {
        self.stores()
            .find(|store| run.uses(&store.config.destination) && store.own_archive(state).is_some())
    }

    fn other_store(&self) -> Option<&BackupConfig> {
        self.node.config.backup.as_ref()?.stores().find(|store| store.name != self.config.name)
    }

    fn own_archive<'a>(&self, state: &'a ClusterState) -> Option<&'a Archive> {
        state.backups.archive_in(Some(&self.config.destination))
    }

    fn engine(&self) -> Result<PgBackRest> {
        crate::store::engine(&self.node, &self.config, self.postgres.install().major)
    }

    fn site<'a, E>(&'a self, engine: &'a E, meter: &'a Meter<'a>) -> Site<'a, E> {
        let install = self.postgres.install();
        let data_dir = self.node.data_dir();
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
        crate::store::archive(&self.config, state)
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

    fn publish_store(&self, change: impl FnOnce(&mut StoreFacts)) {
        self.publish(|facts| match self.config.name {
            StoreName::First => change(&mut facts.first),
            StoreName::Second => change(facts.second.get_or_insert_default()),
        });
    }
}
