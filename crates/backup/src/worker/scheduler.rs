//! The leader begins the scheduled tasks, and ends those whose runner has disappeared.

use howdah_config::sections::backup::{BackupConfig, Schedule};
use howdah_core::cluster::backup::{BackupCommand, Run, StoreTask};
use howdah_core::cluster::plans::backup_schedule::{self, RunnerCandidate, Slots};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::status::{BackupFacts, ClusterView};
use howdah_core::text::Diagnostic;
use howdah_core::{Epoch, MemberName, WallTime};
use howdah_node::clock;
use tokio::time::{Instant, sleep};

use super::{TICK, Worker, propose};
use crate::Result;

/// A standby whose replay is further behind, for example on purpose, would delay a backup.
const MAX_LAG_BYTES: u64 = 64 << 20;
const MAX_LAG_MS: u64 = 30_000;

/// `None` if the configuration lets this standby take a backup.
pub fn why_standby_cannot_back_up(
    config: &BackupConfig,
    (name, facts): (&MemberName, &BackupFacts),
    of_leader: Option<&BackupFacts>,
) -> Option<&'static str> {
    // pgBackRest puts quotes around such a path for a remote shell, but its TLS server does not remove them.
    let mut paths =
        of_leader.into_iter().chain([facts]).map(|facts| facts.data_dir.to_string_lossy());
    if paths.any(|path| path.contains(' ')) {
        return Some(
            "pgBackRest cannot pass a path with a space to the leader, and `postgresql.data_dir` has one",
        );
    }
    if of_leader.is_some_and(|of_leader| facts.other_version(of_leader).is_some()) {
        return Some("its version of pgBackRest is not that of the leader");
    }
    if facts.certificate_name.as_deref() == Some("") {
        return Some("it needs a certificate with a common name to connect to the leader");
    }
    let is_remote = config.host().is_some_and(|host| host != name);
    is_remote.then_some("pgBackRest cannot use both the leader and the store on other members")
}

/// `None` without a leader.
pub fn choose_runner(
    view: &ClusterView<'_>,
    config: &BackupConfig,
    has_tls: bool,
    (task, attempt): (&StoreTask, u32),
) -> Option<MemberName> {
    let leader = view.leader()?;
    let end = view.leader_lsn()?;
    // The runner of a backup connects to the leader with its certificate.
    let needs_leader = !(config.prefers_standby && has_tls);
    let is_backup = matches!(task, StoreTask::Backup { .. });
    let all = view.backup_facts();
    let of_leader = all.get(leader).cloned();
    let standbys = all.into_iter().filter_map(|(name, facts)| {
        let (status, _) = view.status_of(&name)?;
        let lag_bytes = end.bytes_since(status.replay_lsn.unwrap_or_default());
        let is_current = status.streaming_epoch == Some(view.state.epoch())
            && lag_bytes <= MAX_LAG_BYTES
            && status.replay_lag_ms <= MAX_LAG_MS;
        let is_able = is_current
            && view.state.is_at_leaders_site(&name)
            && facts.store(&config.destination).is_some_and(|store| store.can_use_store)
            && !(is_backup
                && (needs_leader
                    || why_standby_cannot_back_up(config, (&name, &facts), of_leader.as_ref())
                        .is_some()));
        is_able.then(|| RunnerCandidate {
            is_synchronous: view.is_sync_standby(&name),
            lag_bytes,
            name,
        })
    });
    Some(backup_schedule::runner(view.state, standbys.collect(), leader, attempt))
}

impl Worker {
    pub(super) async fn schedule(&self, epoch: Epoch) {
        let began = Instant::now();
        loop {
            sleep(TICK).await;
            if let Err(why) = self.schedule_once(epoch, began).await {
                tracing::debug!(%why, "cannot begin or end a task");
            }
        }
    }

    async fn schedule_once(&self, epoch: Epoch, began: Instant) -> Result<()> {
        let command = self.node.with_view(|view| {
            let Some(run) = &view.state.backups.running else {
                return self
                    .closing(view, epoch)
                    .or_else(|| self.due_run(view, epoch).map(BackupCommand::Begin));
            };
            let lacks_store = self
                .store_of(view.state, run)
                .is_none_or(|store| store.is_missing_on(view, &run.runner));
            let age = view.status_of(&run.runner).map_or(began.elapsed(), |(_, age)| age);
            let is_gone = age > view.state.settings.timings().backup_runner_silence;
            let result = Err(Diagnostic(format!(
                "{} is unreachable, or has another destination",
                run.runner
            )));
            (is_gone || lacks_store).then(|| BackupCommand::End {
                id: run.id,
                result,
                recoverable_since: None,
                at: clock::wall(),
            })
        });
        match command {
            // After the section `backup` was added, pgBackRest refuses a backup until PostgreSQL has restarted.
            Some(BackupCommand::Begin(_)) if self.postgres.lacks_archive_mode().await => Ok(()),
            Some(command) => propose(&self.node, command).await,
            None => Ok(()),
        }
    }

    fn slots(&self, view: &ClusterView<'_>, at: WallTime) -> Slots {
        let calendar = self.calendar(view.state);
        let last = |schedule: &Option<Schedule>| schedule.as_ref()?.last(at);
        Slots {
            full: calendar.full.last(at),
            incremental: last(&calendar.incremental),
            drill: last(&calendar.drill),
        }
    }

    fn due_run(&self, view: &ClusterView<'_>, epoch: Epoch) -> Option<Run> {
        let backups = &view.state.backups;
        let at = clock::wall();
        let is_permitted = view.state.permits(ActivityRequest::Unattended)
            && view.state.permits(ActivityRequest::Backup);
        let open = self
            .stores()
            .filter_map(|store| Some((store.own_archive(view.state)?, store.slots(view, at))));
        // A task in a store that fails would only delay the tasks of a store that works.
        let all_fail = !backups.archives().any(|archive| view.store_works(archive));
        let usable = open.filter(|(archive, _)| all_fail || view.store_works(archive));
        let (archive, due) = backup_schedule::next(backups, usable, at).filter(|_| is_permitted)?;
        // A further attempt would fail at once, and none would be left when the store accepts WAL again.
        let facts = view.store_facts(view.me, &archive.destination);
        if due.attempt > 1 && facts.is_some_and(|facts| facts.archive_error.is_some()) {
            return None;
        }
        let config = self.config.stores().find(|store| store.destination == archive.destination)?;
        let runner =
            choose_runner(view, config, self.node.config.tls.is_some(), (&due.task, due.attempt))?;
        Some(Run {
            id: backups.begun.saturating_add(1),
            task: due.task,
            runner,
            epoch,
            at,
            slot: due.slot,
            attempt: due.attempt,
            store: Some(config.destination.clone()),
        })
    }
}
