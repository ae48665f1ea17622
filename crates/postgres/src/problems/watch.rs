//! Regular checks for problems that cause no event.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt as _, join_all};
use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_os::clock::next_tick;
use howdah_pgdata::data::datadir::Marker;
use howdah_pgdata::server::server_log::LogEnd;
use tokio::time::{sleep_until, timeout_at};

use super::archive::{self, ArchiveWatch};
use super::consumers::ConsumerWatch;
use super::program::Program;
use super::settings::Settings;
use super::tls_files::TlsWatch;
use super::{
    databases, disabled, rebuild, replication, server, statistics, subscriptions, unlogged,
    volumes, writes,
};
use crate::clients::{self, ClientWatch};
use crate::error::RequestError;
use crate::local::LocalPostgres;

const INTERVAL: Duration = Duration::from_secs(5);
/// The interval for test writes of a leader, if only they can show that its commits hang.
const LEADER_INTERVAL: Duration = Duration::from_secs(1);
/// Twice within the time for which `DROP DATABASE` waits, whatever `ttl` is.
const MAKE_WAY_INTERVAL: Duration = Duration::from_secs(2);
/// Time limit for each call to PostgreSQL.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// These end with the server.
const OF_RUNNING_SERVER: [Detector; 23] = [
    Detector::Library,
    Detector::Rebuild,
    Detector::DisabledByRestore,
    Detector::ServerCertificate,
    Detector::SettingsOverridden,
    Detector::SlotDefinition,
    Detector::Wraparound,
    Detector::ReadOnlyDefault,
    Detector::NewPostgres,
    Detector::Connections,
    Detector::Archive,
    Detector::SessionsBlocked,
    Detector::SyncCommitBypassed,
    Detector::ParametersOverridden,
    Detector::FileErrors,
    Detector::NotStreaming,
    Detector::ReplayPaused,
    Detector::ReplayBlocked,
    Detector::Slots,
    Detector::SlotRetainsWal,
    Detector::SlotLost,
    Detector::LogicalSlot,
    Detector::PermanentSlot,
];

/// A check that keeps nothing from one time to the next.
struct Regular {
    /// Completes "cannot check".
    subject: &'static str,
    interval: fn(&LocalPostgres) -> Duration,
    needs_server: bool,
    /// It also runs at once after a change of the settings or of the role.
    is_woken: bool,
    run: fn(&LocalPostgres) -> BoxFuture<'_, Result<(), RequestError>>,
}

const REGULAR: [Regular; 5] = [
    Regular {
        subject: "the subscriptions",
        interval: subscriptions::interval,
        needs_server: true,
        is_woken: true,
        run: |postgres| subscriptions::make_synchronous(postgres).boxed(),
    },
    Regular {
        subject: "the databases whose indexes must be rebuilt",
        interval: rebuild::interval,
        needs_server: true,
        is_woken: true,
        run: |postgres| rebuild::closed_databases(postgres).boxed(),
    },
    Regular {
        subject: "the volumes",
        interval: interval_of_writes,
        needs_server: true,
        is_woken: false,
        run: |postgres| volumes::check_writes(postgres).map(Ok).boxed(),
    },
    Regular {
        subject: "for WAL that is not archived",
        interval: |_| INTERVAL,
        needs_server: false,
        is_woken: false,
        run: |postgres| archive::archive_remaining(postgres).boxed(),
    },
    Regular {
        subject: "the logical slots",
        interval: |_| INTERVAL,
        needs_server: false,
        is_woken: true,
        run: |postgres| postgres.slots.provide_logical_slots().boxed(),
    },
];

impl Regular {
    async fn repeat(&self, postgres: &LocalPostgres) {
        let mut woken = postgres.context.check_now.subscribe();
        loop {
            let due = next_tick((self.interval)(postgres)).into();
            match self.is_woken {
                true => drop(timeout_at(due, woken.changed()).await),
                false => sleep_until(due).await,
            }
            if !self.needs_server || postgres.server.postmaster().await.is_ok() {
                postgres.checks.outcomes.note(self.subject, (self.run)(postgres).await);
            }
        }
    }
}

fn interval_of_writes(postgres: &LocalPostgres) -> Duration {
    let leads =
        postgres.state().held().is_some_and(|record| record.holder == postgres.context.config.name);
    if leads && !volumes::shares_volume_with_log(postgres) { LEADER_INTERVAL } else { INTERVAL }
}

/// What one check leaves for the next.
#[derive(Default)]
struct Memory {
    not_streaming_since: Option<LogEnd>,
    settings: Settings,
    clients: ClientWatch,
    archive: ArchiveWatch,
}

/// Runs until the process ends. The parts that can hang for long do not delay the others.
pub async fn watch(postgres: Arc<LocalPostgres>) {
    let checks = async {
        let (mut memory, mut consumers) = (Memory::default(), ConsumerWatch::default());
        let mut woken = postgres.context.check_now.subscribe();
        loop {
            volumes::check(&postgres, &mut consumers).await;
            check(&postgres, &mut memory).await;
            if timeout_at(next_tick(INTERVAL).into(), woken.changed()).await.is_ok() {
                memory.settings = Settings::default();
            }
        }
    };
    let making_way = async {
        loop {
            sleep_until(next_tick(MAKE_WAY_INTERVAL).into()).await;
            if postgres.probes.details().replayed.is_none()
                && let Err(why) = postgres.sessions.make_way().await
            {
                tracing::debug!(%why, "cannot find out whether a statement waits for the agent's sessions");
            }
        }
    };
    let statistics = statistics::watch(&postgres);
    let unlogged = unlogged::watch(&postgres);
    tokio::join!(
        checks,
        join_all(REGULAR.iter().map(|check| check.repeat(&postgres))),
        watch_files(&postgres),
        watch_library(&postgres),
        databases::watch(&postgres),
        making_way,
        statistics,
        unlogged
    );
}

async fn watch_files(postgres: &LocalPostgres) {
    let mut program = Program::default();
    let mut tls = TlsWatch::default();
    loop {
        sleep_until(next_tick(INTERVAL).into()).await;
        if postgres.server.postmaster().await.is_ok() {
            postgres.context.problems.set(Detector::NewPostgres, program.check(postgres).await);
            postgres.checks.outcomes.note("PostgreSQL's certificate", tls.check(postgres).await);
        }
    }
}

/// The first check comes at once, because a session gets the library only when it begins.
async fn watch_library(postgres: &LocalPostgres) {
    let mut library = crate::local::library::LibraryWatch::default();
    let mut quick_rounds = 20_u32;
    loop {
        if let Ok(postmaster) = postgres.server.postmaster().await {
            let problem = library.check(postgres, postmaster).await;
            if problem.is_none() || quick_rounds == 0 {
                postgres.context.problems.set(Detector::Library, problem);
            }
        }
        quick_rounds = quick_rounds.saturating_sub(1);
        sleep_until(next_tick(if quick_rounds == 0 { INTERVAL } else { INTERVAL / 50 }).into())
            .await;
    }
}

async fn check(postgres: &LocalPostgres, memory: &mut Memory) {
    let mut primary = false;
    let mut unguarded = false;
    match postgres.server.postmaster().await {
        Ok(_) => {
            let checked = check_server(postgres, memory).await.inspect_err(|_| {
                postgres.sessions.close_check_session();
                postgres.checks.clients.send_replace(None);
            });
            primary = postgres.checks.outcomes.note("the server", checked) == Some(true);
            postgres.report_refused_settings();
        }
        Err(RequestError::NotRunning) => {
            OF_RUNNING_SERVER
                .into_iter()
                .for_each(|detector| postgres.context.problems.set(detector, None));
            *memory = Memory::default();
            clients::forget(postgres);
            postgres.checks.own_settings.send_replace(None);
            unguarded = has_unguarded_server(postgres).await;
        }
        Err(_) => {}
    }
    postgres
        .context
        .problems
        .set(Detector::UnguardedServer, unguarded.then_some(Problem::UnguardedServer));
    if primary {
        let data_dir = postgres.data_dir();
        let removed =
            howdah_os::spawn_blocking(move || howdah_transfer::copy::remove_interrupted(&data_dir));
        postgres.checks.outcomes.note("for an interrupted copy", removed.await.unwrap_or(Ok(())));
    }
    let oldest = if postgres.context.is_first_upstream(!primary) {
        crate::data_directory::oldest_wal::oldest_wal(&postgres.data, postgres.data_dir()).await
    } else {
        None
    };
    postgres.data.set_oldest_wal(oldest);
}

/// Reports the result of a check. One that fails leaves its problem as it is. Returns whether there was a result.
pub(super) fn report(
    postgres: &LocalPostgres,
    (detector, subject): (Detector, &'static str),
    found: Result<Option<Problem>, RequestError>,
) -> bool {
    let found = postgres.checks.outcomes.note(subject, found);
    found.map(|problem| postgres.context.problems.set(detector, problem)).is_some()
}

/// Whether an operator has started a server. In maintenance mode and on a fenced member, Howdah
/// does not stop it.
async fn has_unguarded_server(postgres: &LocalPostgres) -> bool {
    // A method that creates the data can run its own server. The guard is asked last, because it may just have started one.
    // After a kill, a process that waits for a disk can outlive its postmaster.
    !postgres.probes.has_server_to_check()
        && matches!(postgres.server.server_runs().await, Ok(true))
        && !matches!(Marker::Restoring.is_set(&postgres.data_dir()), Ok(true))
        && matches!(postgres.server.find_postmaster().await, Ok(None))
}

/// Sets the problems that a session can find, and repairs what Howdah controls. Returns whether the server is a primary.
async fn check_server(postgres: &LocalPostgres, memory: &mut Memory) -> Result<bool, RequestError> {
    postgres.sessions.retry_superuser();
    let session = &postgres.sessions.for_checks(QUERY_TIMEOUT).await?;
    let probe = &session.probe().await?;
    let primary = !probe.in_recovery;
    let outcomes = &postgres.checks.outcomes;
    outcomes.note("the clients", memory.clients.check(postgres, session).await);
    report(
        postgres,
        (Detector::Archive, "the archive"),
        memory.archive.check(postgres, session).await,
    );
    let overrides =
        if primary { server::sync_commit_overrides(postgres, session).await } else { Ok(None) };
    report(postgres, (Detector::SyncCommitBypassed, "synchronous_commit"), overrides);
    let wraparound = if primary { writes::wraparound(session).await } else { Ok(None) };
    report(postgres, (Detector::Wraparound, "the age of transaction IDs"), wraparound);
    let disabled =
        if primary { disabled::by_restore(postgres, session).await } else { Ok(Vec::new()) };
    if let Some(problems) = outcomes.note("the subscriptions and jobs", disabled) {
        postgres.context.problems.set_all(Detector::DisabledByRestore, problems);
    }
    let is_primary = postgres.probes.details().replayed.is_none();
    outcomes
        .note("the parameters for slots", postgres.configuration.update_derived(is_primary).await);
    outcomes
        .note("the configuration files", memory.settings.check(postgres, session, primary).await);
    replication::check_stream(postgres, probe, &mut memory.not_streaming_since).await;
    outcomes.note("the source of WAL", postgres.configuration.choose_wal_source(probe).await);
    let followed = postgres.slots.follow_slots(session, probe).await;
    if !postgres.context.is_first_upstream(!primary) {
        postgres.probes.report_slots(followed);
    }
    outcomes.note("the agent's databases", postgres.sessions.keep_way_in(session).await);
    outcomes
        .note("the permanent slots", postgres.slots.check_permanent_slots(session, probe).await);
    postgres
        .context
        .problems
        .set_all(Detector::LogicalSlot, replication::logical_slots(postgres, probe));
    postgres.discard_outdated_unlogged(probe).await;
    let roles = if primary { postgres.roles.restore_roles(session).await } else { Ok(()) };
    outcomes.note("the roles for replication", roles);
    let retained = replication::check_retained_wal(postgres, session, probe).await;
    report(postgres, (Detector::SlotRetainsWal, "the WAL that slots retain"), retained);
    Ok(primary)
}
