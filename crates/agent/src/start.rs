//! Starts the agent, runs it, and shuts it down.

use std::sync::Arc;
use std::time::Duration;

use howdah_api::metrics::Metrics;
use howdah_apply_file::kubernetes;
use howdah_backup::worker::LocalBackups;
use howdah_config::Config;
use howdah_consensus::{Node, OpenError, Options};
use howdah_core::Timings;
use howdah_core::status::Detector;
use howdah_core::text::plain;
use howdah_guard::client::GuardClient;
use howdah_guard::wire::Event;
use howdah_node::{LocalCommands, NodeHandle, PendingCommand};
use howdah_pgdata::data::lock::DataDirLock;
use howdah_pgdata::install::Install;
use howdah_postgres::context::programs::Programs;
use howdah_postgres::local::LocalPostgres;
use howdah_postgres::log_copy::LogCopy;
use howdah_rpc::access::Access;
use nix::sys::resource::{Resource, setrlimit};
use tokio::sync::mpsc;

use crate::callbacks::Callbacks;
use crate::client_access::ClientAccess;
use crate::context::Context;
use crate::control_loop::{ControlLoop, End, Inbox, LoopEvent};
use crate::local_postgres::{KnownCluster, archive};
use crate::upkeep::{certificates, member_addresses, member_record, passwords, settings};
use crate::witness::Witness;
use crate::{Program, directories, program};

/// Time limit for closing the store of the replicated log. A hanging disk must not prevent this
/// agent from ending, and thereby the next one from starting.
const CLOSE_LIMIT: Duration = Duration::from_secs(5);
/// How long a new agent waits for the lock of the store. An earlier agent that is still ending can have it for 15 s.
const LOCK_LIMIT: Duration = Duration::from_secs(20);
/// How long a new agent then waits for the lock of the data directory, which an earlier agent releases last.
const DATA_LOCK_LIMIT: Duration = Duration::from_secs(2);
/// Time limit for opening the store, which normally takes some tenths of a second. Together with
/// the wait for the lock, it must be shorter than the time after which the guard kills an agent
/// that sends no requests.
const OPEN_LIMIT: Duration = Duration::from_secs(15);

/// The exit code of the agent's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ExitCode {
    /// Stopped as requested.
    Done = 0,
    /// A component could not be started. The guard restarts the agent.
    Error = 2,
    /// An internal error, or the replicated log cannot be read or written. The guard kills
    /// PostgreSQL, and exits with this code.
    Internal = 70,
    /// The guard restarts the agent, which continues as a new node.
    NewNode = 75,
    /// The guard starts the installed program as the agent.
    Replaced = howdah_guard::EXIT_FOR_INSTALLED,
    /// A directory or PostgreSQL's programs cannot be used, or this node was removed from the
    /// group. A restart is useless until an operator has corrected this.
    Foreign = 78,
}

/// Runs the agent until it is stopped. `guard` is the connection that the guard has passed to this
/// process.
pub fn run(
    config: Config,
    program: Program,
    guard: GuardClient,
    events: std::sync::mpsc::Receiver<Event>,
) -> ExitCode {
    #[cfg(feature = "fault-injection")]
    switch_off_rule();
    // The default hook would bypass the log's format and its files.
    std::panic::set_hook(Box::new(|panic| tracing::error!("{}", plain(&panic.to_string()))));
    // A core dump of this process would contain keys and passwords. PostgreSQL is a child of the
    // guard, so this limit does not apply to it.
    if let Err(error) = setrlimit(Resource::RLIMIT_CORE, 0, 0) {
        tracing::warn!(%error, "cannot disable core dumps, which could contain keys and passwords");
    }
    // A single thread is sufficient: the agent mostly wakes up for a moment, and passing work
    // between threads would cost more than the work itself. Operations that block for long (writes
    // to the store, scans of WAL) have their own threads.
    howdah_guard::priority::outrank_programs();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!("cannot start: {error}");
            return ExitCode::Error;
        }
    };
    let served = runtime.spawn(Box::pin(serve(config, program, guard, events)));
    let code = match runtime.block_on(served) {
        Ok(code) => code,
        // A panic must end the process, so that the guard starts a new agent.
        Err(ended) => match ended.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => ExitCode::Internal,
        },
    };
    // Blocking calls that are still running must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_millis(200));
    code
}

/// Switches off a safety rule, to show that a test detects this. The setting applies to the current
/// thread, which makes all decisions.
#[cfg(feature = "fault-injection")]
fn switch_off_rule() {
    use howdah_core::safety_rules::{SafetyRules, switch_to};

    let Ok(name) = std::env::var("HOWDAH_TEST_RULE_OFF") else { return };
    match SafetyRules::all_but(&name) {
        Some(rules) => {
            switch_to(rules);
            tracing::warn!("the safety rule {name} is switched off by HOWDAH_TEST_RULE_OFF");
        }
        None => tracing::error!("HOWDAH_TEST_RULE_OFF: unknown safety rule {name}"),
    }
}

async fn serve(
    config: Config,
    program: Program,
    guard: GuardClient,
    events: std::sync::mpsc::Receiver<Event>,
) -> ExitCode {
    log_start(&config);
    crate::upkeep::room::use_own_reserve(&config);
    let ended = if config.is_witness {
        Box::pin(run_witness(config, program, guard, events)).await
    } else {
        Box::pin(async {
            Ok(Box::pin(Agent::start(config, program, guard, events)).await?.run().await)
        })
        .await
    };
    match ended {
        Ok(End::Orderly) => ExitCode::Done,
        Ok(End::Foreign | End::Removed) => ExitCode::Foreign,
        Ok(End::Internal | End::GuardGone) => ExitCode::Internal,
        Ok(End::Superseded) => ExitCode::NewNode,
        Ok(End::Replaced) => ExitCode::Replaced,
        Err(StartError::Store(error @ OpenError::Io { .. })) => {
            tracing::error!("cannot open the replicated log: {error}");
            ExitCode::Internal
        }
        Err(StartError::Store(error)) => {
            tracing::error!("cannot open the replicated log: {error}");
            ExitCode::Foreign
        }
        Err(StartError::Foreign(why)) => {
            tracing::error!("cannot use PostgreSQL: {why}");
            ExitCode::Foreign
        }
        Err(StartError::Directory(why)) => {
            tracing::error!("cannot start: {why}");
            ExitCode::Foreign
        }
        Err(StartError::Other(why)) => {
            tracing::error!("cannot start: {why}");
            ExitCode::Error
        }
    }
}

fn log_start(config: &Config) {
    let version = env!("CARGO_PKG_VERSION");
    let kind = if config.is_witness { "witness" } else { "member" };
    tracing::info!("Howdah {version} starts as {kind} {} of cluster {}", config.name, config.scope);
    let mut ports = vec![
        format!("{} (gRPC)", config.raft.bind_addr.port()),
        format!("{} (REST)", config.restapi.listen.port()),
    ];
    ports.extend((!config.is_witness).then(|| format!("{} (PostgreSQL)", config.postgresql.port)));
    let proxy = config.proxy.listen.iter();
    ports.extend(proxy.map(|(kind, address)| format!("{} ({})", address.port(), kind.name())));
    tracing::info!("ports: {}", ports.join(", "));
}

enum StartError {
    Store(OpenError),
    Directory(directories::DirectoryError),
    /// PostgreSQL's programs cannot be used or do not match the data directory, or this directory is in use.
    Foreign(String),
    Other(String),
}

struct Agent {
    context: Arc<Context>,
    inbox: Inbox,
    commands: mpsc::Receiver<PendingCommand>,
    client_access: ClientAccess,
    data_lock: DataDirLock,
}

impl Agent {
    async fn start(
        config: Config,
        program: Program,
        guard: GuardClient,
        events: std::sync::mpsc::Receiver<Event>,
    ) -> Result<Self, StartError> {
        let other = |why: String| StartError::Other(why);
        crate::support::watch_guard(guard.clone(), config.postgresql.data_dir.clone())
            .map_err(|why| other(format!("cannot start a thread: {why}")))?;
        let bin_dir = Some(config.postgresql.bin_dir.as_path());
        let install = Install::find(bin_dir, Some(&config.postgresql.data_dir));
        let install = install.map_err(|why| StartError::Foreign(why.to_string()))?;
        warn_if_unencrypted(&config, &install);
        directories::prepare(&config, install.major).map_err(StartError::Directory)?;
        let (node, commands) = Box::pin(open_node(config, guard.is_too_old())).await?;
        let data_lock = lock_data_dir(&node.config).await?;
        let postgres = LocalPostgres::new(
            node.configured(),
            archive(&node.config),
            Programs::new(install, node.config.postgresql.programs.clone()),
            guard.clone(),
            Box::new(KnownCluster(node.clone())),
            node.problems.clone(),
        );
        let postgres = Arc::new(postgres.map_err(|why| other(why.to_string()))?);
        let context = Arc::new(Context {
            backups: LocalBackups::new(node.clone(), postgres.clone()),
            node: node.clone(),
            postgres,
            metrics: Arc::default(),
            program,
            reloading: tokio::sync::Mutex::default(),
            settings_version: 1.into(),
            last_commit: Default::default(),
            upgrade_step_ended: Default::default(),
        });
        let mut client_access = ClientAccess::open(&node.config).await.map_err(other)?;
        start_node(&node, &context.metrics, Some(context.postgres.clone())).await?;
        let (inbox_sender, inbox) = mpsc::unbounded_channel();
        start_tasks(&context, inbox_sender.clone())?;
        client_access.begin(&context);
        forward_guard_events(events, inbox_sender.clone(), crate::support::start(&node, guard));
        Ok(Self { context, inbox: (inbox_sender, inbox), commands, client_access, data_lock })
    }

    async fn run(self) -> End {
        let Agent { context, inbox, commands, client_access, data_lock: _data_lock } = self;
        let callbacks = Callbacks::start(&context.node);
        let end = Box::pin(ControlLoop::run(context.clone(), inbox, commands)).await;
        if end == End::Orderly {
            // First, because a container can be killed while sessions remain.
            context.node.log.transfer_leadership().await;
            while kubernetes::labels::is_still_in_service(&context.node).await {
                context.postgres.server.extend_shutdown().await;
            }
            tokio::time::sleep(context.node.config.proxy.stop_delay).await;
            client_access.drain(context.node.config.proxy.drain_timeout).await;
            callbacks.finish().await;
        }
        context.node.tasks.stop();
        context.postgres.log_copy.copy_log_lines().await;
        close_log(&context.node).await;
        if end == End::Orderly {
            context.postgres.server.report_shutdown().await;
        }
        end
    }
}

async fn run_witness(
    config: Config,
    program: Program,
    guard: GuardClient,
    events: std::sync::mpsc::Receiver<Event>,
) -> Result<End, StartError> {
    directories::prepare_witness(&config).map_err(StartError::Directory)?;
    let (node, commands) = Box::pin(open_node(config, guard.is_too_old())).await?;
    let witness = Witness { node: node.clone(), metrics: Arc::default(), guard, program };
    start_node(&node, &witness.metrics, None).await?;
    let (inbox_sender, inbox) = mpsc::unbounded_channel();
    forward_guard_events(events, inbox_sender, crate::support::start(&node, witness.guard.clone()));
    let end = witness.run(inbox, commands).await;
    if end == End::Orderly {
        node.log.transfer_leadership().await;
    }
    node.tasks.stop();
    close_log(&node).await;
    Ok(end)
}

/// Loads the certificates, and opens the replicated log.
async fn open_node(
    config: Config,
    has_old_guard: bool,
) -> Result<(Arc<NodeHandle>, mpsc::Receiver<PendingCommand>), StartError> {
    config
        .derive_certificates()
        .map_err(|why| StartError::Other(format!("raft.password: {why}")))?;
    certificates::renew_at_start(&config);
    let access = config.access().map_err(|why| StartError::Other(format!("tls: {why}")))?;
    let log = open_log(&config, config.timings(), &access).await.map_err(StartError::Store)?;
    let (local_commands, commands) = LocalCommands::channel();
    let node = Arc::new(NodeHandle::new(config, access, log, local_commands, has_old_guard));
    node.problems.set(Detector::Password, node.config.weak_password());
    Ok((node, commands))
}

async fn start_node(
    node: &Arc<NodeHandle>,
    metrics: &Arc<Metrics>,
    postgres: Option<Arc<LocalPostgres>>,
) -> Result<(), StartError> {
    metrics.count_outages_after(node.log.last_log_at_open, howdah_node::clock::wall());
    let served = howdah_api::serve(node, metrics.clone(), postgres.clone()).await;
    served.map_err(|why| StartError::Other(why.to_string()))?;
    crate::cluster_tasks::start(node, postgres);
    node.start();
    node.tasks.spawn("installed program", node.clone(), program::watch);
    node.tasks.spawn("room for the log", node.clone(), crate::upkeep::room::keep_own_reserve);
    node.tasks.spawn("memory", (), |()| release_free_memory());
    Ok(())
}

async fn release_free_memory() {
    const INTERVAL: Duration = Duration::from_secs(10);
    loop {
        tokio::time::sleep_until(howdah_node::clock::next_tick(INTERVAL)).await;
        howdah_guard::heap::release_free_pages();
    }
}

async fn close_log(node: &NodeHandle) {
    match tokio::time::timeout(CLOSE_LIMIT, node.log.shutdown()).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!("cannot close the replicated log: {error}"),
        // Acknowledged entries are on disk nevertheless.
        Err(_) => tracing::warn!("cannot close the replicated log within {CLOSE_LIMIT:?}"),
    }
}

/// Starts the tasks that observe and maintain the local PostgreSQL.
fn start_tasks(
    context: &Arc<Context>,
    inbox_sender: mpsc::UnboundedSender<LoopEvent>,
) -> Result<(), StartError> {
    let node = &context.node;
    let tasks = &node.tasks;
    let postgres = &context.postgres;
    // Fails only if the control loop has ended.
    let report = move |event| drop(inbox_sender.send(LoopEvent::Member(event)));
    let reporting = (postgres.probes.clone(), report.clone());
    node.spawn_work("PostgreSQL probe", reporting.clone(), |(probes, report)| probes.watch(report));
    node.spawn_work("disk probe", reporting.clone(), |(probes, report)| probes.watch_disk(report));
    node.spawn_work("check of sessions and commits", reporting, |(probes, report)| {
        probes.watch_clients(report)
    });
    node.spawn_work("regular checks", postgres.clone(), howdah_postgres::problems::watch);
    node.spawn_work("member addresses", context.clone(), member_addresses::run);
    tasks.spawn("member record", context.clone(), |context| {
        member_record::run(context.node.clone(), Some(context.postgres.clone()))
    });
    tasks.spawn("distance", context.node.clone(), crate::upkeep::distance::run);
    node.spawn_work(
        "ports of the other members",
        context.clone(),
        crate::upkeep::reachability::run,
    );
    node.spawn_work("room for PostgreSQL", context.clone(), crate::upkeep::room::run);
    node.spawn_work("warm cache", context.clone(), |context| {
        howdah_operations::warming::run(context.node.clone(), context.postgres.clone())
    });
    node.spawn_work("last commit", context.clone(), crate::upkeep::last_commit::run);
    node.spawn_work("orphaned sessions", context.clone(), crate::client_access::orphans::run);
    node.spawn_work("major upgrades", context.clone(), crate::upgrade::watch);
    node.spawn_work("passwords", context.clone(), passwords::run);
    node.spawn_work("new defaults", context.clone(), crate::upkeep::new_defaults::run);
    node.spawn_work("adopted pg_hba", context.clone(), crate::upkeep::adopted_hba::run);
    node.spawn_work("cluster-wide settings", context.clone(), settings::run);
    if context.node.config.log.with_postgresql {
        tasks.spawn("PostgreSQL's log", postgres.log_copy.clone(), LogCopy::copy_log);
    }
    if let Access::Tls(store) = &context.node.access {
        let input = (store.clone(), context.clone());
        tasks.spawn("certificates", input, |(store, context)| {
            certificates::run(
                store,
                context.node.clone(),
                context.metrics.clone(),
                Some(context.postgres.clone()),
            )
        });
    }
    context.backups.start(report).map_err(|why| StartError::Other(why.0))
}

/// Warns if certificates are configured, but PostgreSQL was built without TLS.
fn warn_if_unencrypted(config: &Config, install: &Install) {
    if config.tls.is_some() && !install.has_tls {
        let bin_dir = install.bin_dir.display();
        tracing::warn!(%bin_dir, "PostgreSQL was built without TLS: replication is not encrypted");
    }
}

/// Opens the replicated log. If another agent still has the lock of the store, this function waits:
/// the agent of a guard that was killed may still be ending. If the store does not open in time,
/// this process ends, because the next one may succeed, for example when the disk no longer hangs.
async fn open_log(config: &Config, timings: Timings, access: &Access) -> Result<Node, OpenError> {
    let deadline = tokio::time::Instant::now() + LOCK_LIMIT;
    loop {
        let opened =
            tokio::time::timeout(OPEN_LIMIT, Node::open(options(config, timings, access))).await;
        match opened.unwrap_or_else(|_| Err(open_timed_out(config))) {
            Err(OpenError::Locked { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            opened => return opened,
        }
    }
}

async fn lock_data_dir(config: &Config) -> Result<DataDirLock, StartError> {
    let data_dir = &config.postgresql.data_dir;
    let deadline = tokio::time::Instant::now() + DATA_LOCK_LIMIT;
    while tokio::time::Instant::now() < deadline {
        match DataDirLock::try_take(data_dir) {
            Ok(Some(lock)) => return Ok(lock),
            Ok(None) => tokio::time::sleep(Duration::from_millis(50)).await,
            Err(why) => return Err(StartError::Other(why.to_string())),
        }
    }
    Err(StartError::Foreign(format!(
        "another Howdah is using {}; stop it, or change postgresql.data_dir",
        data_dir.display()
    )))
}

fn open_timed_out(config: &Config) -> OpenError {
    let why = format!("it did not open within {OPEN_LIMIT:?}; its disk may hang, or be full");
    let source = std::io::Error::new(std::io::ErrorKind::TimedOut, why);
    OpenError::Io { dir: config.raft.data_dir.clone(), source }
}

fn options(config: &Config, timings: Timings, access: &Access) -> Options {
    Options {
        founding_refusal: config.weak_password().map(|weak| weak.to_string()),
        dir: config.raft.data_dir.clone(),
        scope: config.scope.clone(),
        memory: config.members_file(),
        member: config.name.clone(),
        self_addr: config.raft.self_addr.clone(),
        partner_addrs: config.raft.partner_addrs.clone(),
        access: access.clone(),
        timings: howdah_consensus::Timings {
            heartbeat: timings.heartbeat,
            election_min: timings.election_min,
            election_max: timings.election_max,
            rpc_timeout: timings.rpc_timeout,
            slowest_answer: timings.holder,
            connect_timeout: timings.connect_timeout,
        },
        settings: config.bootstrap.settings.clone(),
        is_witness: config.is_witness,
    }
}

/// Receives the guard's events on a separate thread, because receiving blocks.
fn forward_guard_events(
    events: std::sync::mpsc::Receiver<Event>,
    inbox_sender: mpsc::UnboundedSender<LoopEvent>,
    support: tokio::sync::watch::Sender<
        howdah_core::cluster::rules::election::support::SupportReport,
    >,
) {
    std::thread::spawn(move || {
        while let Ok(event) = events.recv() {
            if let Event::Support(report) = &event {
                support.send_replace(report.clone());
            }
            if inbox_sender.send(LoopEvent::Guard(event)).is_err() {
                return;
            }
        }
        // Fails only if the control loop has ended.
        let _ = inbox_sender.send(LoopEvent::Guard(Event::GuardGone));
    });
}
