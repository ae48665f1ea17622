//! Archives WAL, takes backups and restores them (docs/protocol.md, "Backups").

mod archiver;
mod heartbeat;
pub(crate) mod new_data;
mod problems;
mod restore;
mod scheduler;
mod segments;
mod server;
mod standby;
pub(crate) mod store;
mod tasks;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use howdah_backup::pgbackrest::{PgBackRest, own_fetch_command};
use howdah_backup::scripts::{self, OnError};
use howdah_backup::{BackupError, Result};
use howdah_config::Config;
use howdah_config::backup::BackupConfig;
use howdah_core::backup::wal::WalPath;
use howdah_core::backup::{Archive, BackupCommand, BackupProblem};
use howdah_core::format1::TYPED_FACTS;
use howdah_core::{ClusterState, Command, Epoch, MemberName, Position, Problem};
use howdah_postgres::problems::ProblemKind;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::context::Context;
use crate::control_loop::LoopEvent;
use crate::services::control::ApiState;
use crate::services::operations::apply;
use crate::status::ClusterView;
use crate::status_facts::backup_facts;
pub(crate) use heartbeat::flush;
pub(crate) use scheduler::choose_runner;

/// Conditions that depend on the time are examined at least this often.
const TICK: Duration = Duration::from_secs(1);

/// What a member with a section `backup` tells the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupFacts {
    pub destination: String,
    pub port: u16,
    pub data_dir: PathBuf,
    pub postgres_port: u16,
    pub can_use_store: bool,
    /// Why the leader's last attempts to archive have failed.
    pub archive_error: Option<String>,
    pub has_previous_data: bool,
    /// On the volume of the data, rounded down.
    pub free_bytes: u64,
    /// Whether this standby has the segment that the leader lacks.
    pub has_segment: Option<(Position, bool)>,
    /// The standby that is to archive this segment, which the leader lacks.
    pub delegated: Option<(MemberName, Position)>,
}

#[derive(Debug, Default)]
pub(crate) struct Shared {
    facts: Mutex<Option<BackupFacts>>,
    /// When this member last tried to get new data from a backup.
    copied_at: Mutex<Option<Instant>>,
}

impl Shared {
    pub(crate) fn facts(&self) -> Option<BackupFacts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

pub(crate) fn parameters(config: &Config) -> BTreeMap<String, String> {
    let command = scripts::archive_command(&config.postgresql.data_dir);
    let all = [("archive_mode", "always".to_owned()), ("archive_command", command)];
    all.into_iter()
        .filter(|_| config.backup.is_some())
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

pub(crate) fn restore_command(config: &Config) -> Option<String> {
    let data_dir = &config.postgresql.data_dir;
    let fetch = own_fetch_command(&config.backup.as_ref()?.program, data_dir);
    Some(scripts::restore_command(
        data_dir,
        &scripts::current_history(data_dir),
        &fetch,
        OnError::Continue,
    ))
}

/// The facts of the members whose status is recent, and which have a section `backup`.
pub(crate) fn recent_facts(view: &ClusterView<'_>) -> BTreeMap<MemberName, BackupFacts> {
    let facts = |name: &MemberName| {
        let (status, _) = view.status_of(name).filter(|(_, age)| view.is_recent(*age))?;
        Some((name.clone(), backup_facts(status)?))
    };
    view.state.members.keys().filter_map(facts).collect()
}

/// Waits until `find` returns a value.
pub(crate) async fn until<T>(
    api: &ApiState,
    mut find: impl FnMut(&ClusterView<'_>) -> Option<T>,
) -> T {
    let mut changes = api.changes();
    loop {
        if let Some(found) = api.with_view(&mut find) {
            return found;
        }
        changes.next(Instant::now() + TICK).await;
    }
}

/// Returns when this member has applied the command.
async fn propose(api: &ApiState, command: BackupCommand) -> Result<()> {
    apply(api, Command::Backup(command)).await.map_err(|why| BackupError(why.to_string()))
}

/// The epoch in which this member is the primary, once its timeline is recorded.
fn own_epoch(view: &ClusterView<'_>) -> Option<Epoch> {
    let record = view.state.held().filter(|record| record.holder == *view.me)?;
    let is_recorded = view.state.timelines.newest().is_some_and(|it| it.0 == view.own.timeline);
    let can_decode = view.state.feature_level >= TYPED_FACTS;
    (view.own.open_epoch == record.epoch.0 && is_recorded && can_decode).then_some(record.epoch)
}

/// The tasks of a member that has a section `backup`.
struct Worker {
    context: Arc<Context>,
    api: ApiState,
    config: BackupConfig,
    inbox: UnboundedSender<LoopEvent>,
}

pub(crate) fn start(
    context: &Arc<Context>,
    api: &ApiState,
    inbox: &UnboundedSender<LoopEvent>,
) -> Result<Option<JoinHandle<()>>> {
    let Some(config) = context.config.backup.clone() else { return Ok(None) };
    scripts::install(&api.data_dir)?;
    let worker =
        Worker { context: context.clone(), api: api.clone(), config, inbox: inbox.clone() };
    worker.publish(|facts| {
        facts.destination.clone_from(&worker.config.destination);
        facts.data_dir.clone_from(&api.data_dir);
        (facts.port, facts.postgres_port) = (worker.config.port, context.config.postgresql.port);
    });
    Ok(Some(tokio::spawn(Box::pin(async move {
        let it = &worker;
        tokio::join!(
            it.lead(),
            it.follow_archive(),
            it.probe_store(),
            it.help_leader(),
            it.run_tasks(),
            it.serve()
        );
    }))))
}

impl Worker {
    async fn lead(&self) {
        loop {
            let epoch = until(&self.api, own_epoch).await;
            tokio::select! {
                biased;
                () = until(&self.api, |view| (own_epoch(view) != Some(epoch)).then_some(())) => {}
                () = self.archive(epoch) => {}
                () = self.beat() => {}
                () = self.schedule(epoch) => {}
            }
            self.report(ProblemKind::NotArchiving, None);
            self.publish(|facts| (facts.delegated, facts.archive_error) = (None, None));
        }
    }

    fn engine(&self) -> Result<PgBackRest> {
        store::engine(&self.context.config, &self.api.state(), &self.api.peers)
    }

    /// The archive and the cluster's history, if this member has the same destination.
    fn archive_of(&self, state: &ClusterState) -> Option<(Archive, WalPath)> {
        store::archive(&self.config, state)
    }

    fn publish(&self, change: impl FnOnce(&mut BackupFacts)) {
        let mut facts = self.context.backups.facts.lock().unwrap_or_else(PoisonError::into_inner);
        let before = facts.clone();
        change(facts.get_or_insert_default());
        if *facts != before {
            // The probe publishes the status.
            self.context.postgres.probe_soon();
        }
    }

    fn report(&self, kind: ProblemKind, problem: Option<BackupProblem>) {
        self.context.postgres.problems.set(kind, problem.map(Problem::Backup));
    }
}
