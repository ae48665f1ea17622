//! The replicated log: openraft with a store on redb, over gRPC.
//!
//! The agent opens a [`Node`], adds its service to the gRPC server, starts it, proposes commands, and follows the
//! applied state. This crate does not depend on PostgreSQL. Everything that was acknowledged survives a restart and a
//! power failure. Only one group is founded, and a node id is never used again.
//!
//! In this crate, "leader" always means the Raft leader. It only replicates the log: which member may accept writes
//! depends on the committed entries alone.
//!
//! If the store or Raft fails, [`Node::fatal`] reports it. The agent must then stop PostgreSQL and end the process.

mod ack_history;
mod address;
mod adoption;
mod backoff;
mod bootstrap;
mod broken_link;
mod context;
mod discarded;
#[doc(hidden)]
pub mod fuzzing;
mod maintenance;
mod membership;
mod memory;
mod namespace;
mod network;
mod node;
mod propose;
mod service;
mod store;
mod succession;
mod types;
mod wire;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use howdah_core::ids::millis;
pub use howdah_core::status::RaftStatus;
use howdah_core::{ClusterState, Command, MemberName, Settings, WallTime};
use howdah_rpc::access::Access;
use howdah_rpc::channel::BadAddress;
use howdah_rpc::raft::raft_server::RaftServer;
use openraft::storage::RaftLogStorage as _;
use openraft::{Config, Raft, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::transport::Channel;

pub use crate::context::Fatal;
use crate::context::NodeContext;
pub use crate::memory::Memory;
use crate::network::{Network, SNAPSHOT_TIMEOUT};
use crate::node::NodeCore;
pub use crate::propose::{ProposeError, Proposed, UnknownCause};
pub use crate::service::RaftService;
pub use crate::store::{Applied, OpenError, reserve_file};
pub use crate::succession::{LogCopy, Survey};
pub use crate::types::MAX_MESSAGE_BYTES;
pub use context::greeting::Apart;

/// Number of entries between two snapshots.
const SNAPSHOT_EVERY: u64 = 5000;
/// Number of entries before a snapshot that remain in the log, so that a member with a small lag does not need the
/// snapshot.
const ENTRIES_KEPT: u64 = 1000;
/// Maximum number of entries in a message. With `MAX_COMMAND_BYTES` each, they fit into `MAX_MESSAGE_BYTES`.
const ENTRIES_PER_MESSAGE: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Interval between two heartbeats.
    pub heartbeat: Duration,
    /// Minimum election timeout. Each node chooses a random value between the minimum and the maximum.
    pub election_min: Duration,
    pub election_max: Duration,
    /// The time within which an answer is expected; must be below `election_min`.
    pub rpc_timeout: Duration,
    /// Time limit for a message with log entries: a later answer could not save a lease.
    pub slowest_answer: Duration,
    /// Time limit for one round trip while a connection is opened.
    pub connect_timeout: Duration,
}

#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of the store. It is created if it does not exist.
    pub dir: PathBuf,
    /// Name of the cluster.
    pub scope: String,
    /// Name of this member.
    pub member: MemberName,
    /// `HOST:PORT` at which other nodes can reach this one.
    pub self_addr: String,
    /// The file for the [`Memory`], if the member has a place for it.
    pub memory: Option<PathBuf>,
    /// `HOST:PORT` of the other members in the configuration.
    pub partner_addrs: Vec<String>,
    pub access: Access,
    pub timings: Timings,
    /// Initial cluster-wide settings of a new group.
    pub settings: Settings,
    /// Why this node may join a group, but not found one.
    pub founding_refusal: Option<String>,
    /// A witness founds no group, because it may not have the settings.
    pub is_witness: bool,
}

/// Starts a background task of a node. The task ends only if it panics.
pub type Task = Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// One node of the Raft group. Clones share the same node.
#[derive(Clone)]
pub struct Node {
    core: Arc<NodeCore>,
    tasks: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// The index of the last entry that the store had when it was opened; 0 if it had none.
    pub last_log_at_open: u64,
}

fn wall_time() -> WallTime {
    WallTime(millis(std::time::UNIX_EPOCH.elapsed().unwrap_or_default()))
}

async fn open_store(options: &Options) -> Result<store::Opened, OpenError> {
    let io_error = |source| OpenError::Io { dir: options.dir.clone(), source };
    loop {
        let Options { dir, scope, member, .. } = options.clone();
        let opened = tokio::task::spawn_blocking(move || store::open(&dir, &scope, &member.0));
        let opened = opened.await.map_err(|error| io_error(io::Error::other(error)))??;
        let is_copy = succession::leave_original(options, &opened).await.map_err(io_error)?;
        if !is_copy && !succession::adopt(options, &opened).await.map_err(io_error)? {
            return Ok(opened);
        }
    }
}

fn config(options: &Options) -> Result<Config, openraft::ConfigError> {
    let timings = &options.timings;
    Config {
        cluster_name: options.scope.clone(),
        heartbeat_interval: millis(timings.heartbeat),
        election_timeout_min: millis(timings.election_min),
        election_timeout_max: millis(timings.election_max),
        install_snapshot_timeout: millis(SNAPSHOT_TIMEOUT),
        max_payload_entries: ENTRIES_PER_MESSAGE,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
        max_in_snapshot_log_to_keep: ENTRIES_KEPT,
        // `maintenance::send_heartbeats` replaces this timer. Elections have their own.
        enable_tick: false,
        // Without pre-votes, a member that returns after a network failure would replace the Raft leader.
        enable_pre_vote: Some(true),
        // A restarted leader must win an election again, because its applied state may be out of date.
        enable_leader_restore: Some(false),
        ..Config::default()
    }
    .validate()
}

impl Node {
    /// Opens or creates the store, and prepares Raft. The node sends nothing before [`Node::start`].
    ///
    /// # Errors
    /// If the store cannot be used; see [`OpenError`].
    pub fn open(options: Options) -> futures::future::BoxFuture<'static, Result<Node, OpenError>> {
        // Without the box, each crate that calls this function would compile openraft again.
        Box::pin(Self::open_unboxed(options))
    }

    async fn open_unboxed(options: Options) -> Result<Node, OpenError> {
        let dir = options.dir.clone();
        let io_error = |error: String| OpenError::Io {
            dir: dir.clone(),
            source: io::Error::new(io::ErrorKind::InvalidInput, error),
        };
        let config =
            config(&options).map_err(|error| io_error(format!("invalid Raft timings: {error}")))?;
        let mut opened = open_store(&options).await?;
        let stored =
            opened.log.get_log_state().await.map_err(|error| io_error(error.to_string()))?;
        let last_log_at_open = stored.last_log_id.map_or(0, |id| id.index);
        let last_entry =
            stored.last_log_id.map(|id| (id.leader_id.term, id.leader_id.node_id, id.index));
        let applied = opened.machine.applied();
        // Raft has not applied any log entries yet, so this is the level of the snapshot.
        let snapshot_level = applied.borrow().state.feature_level;
        let context = Arc::new(NodeContext::new(
            options,
            opened.identity,
            opened.handle,
            applied.clone(),
            last_entry.unwrap_or_default(),
        ));
        let reader = opened.log.reader();
        let network = Network(Arc::clone(&context));
        let raft =
            Raft::build(context.me, Arc::new(config), network, opened.log, opened.machine).await;
        // This error is not reported as damage, because opening the store has checked all records.
        let raft = raft.map_err(|error| io_error(format!("Raft cannot start: {error}")))?;
        let core = Arc::new(NodeCore::new(context, raft, applied, reader, snapshot_level));
        Ok(Node { core, tasks: Arc::default(), last_log_at_open })
    }

    /// The gRPC service for the other nodes. It must be available before [`Node::start`] is called.
    pub fn service(&self) -> RaftServer<RaftService> {
        RaftServer::new(RaftService(Arc::clone(&self.core)))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Starts Raft, joins or founds a group, and then maintains the membership. Further calls have no effect.
    pub fn start(&self) {
        let mut tasks = self.tasks.lock();
        if tasks.is_empty() {
            self.start_with(|_, task| tasks.push(tokio::spawn(task())));
        }
    }

    /// Like [`Node::start`], but `spawn` gets the name of each background task, and a function that starts it. The caller
    /// must end the tasks before [`Node::shutdown`], and call this function only once.
    pub fn start_with(&self, mut spawn: impl FnMut(&'static str, Task)) {
        self.core.raft.run();
        spawn("Raft status", self.task(maintenance::watch_status));
        spawn("Raft store", self.task(maintenance::watch_store));
        spawn("Raft membership", self.task(maintenance::maintain_membership));
        spawn("Raft succession", self.task(succession::keep_in_touch));
        spawn("Raft memory", self.task(maintenance::keep_memory));
        spawn("Raft timers", self.task(maintenance::send_heartbeats));
        spawn("Raft elections", self.task(backoff::space_out_elections));
        spawn("Raft link to the leader", self.task(broken_link::lead_if_holder_is_cut_off));
        spawn("Raft feature level", self.task(maintenance::record_feature_level));
    }

    fn task<F: Future<Output = ()> + Send + 'static>(&self, run: fn(Arc<NodeCore>) -> F) -> Task {
        let core = Arc::clone(&self.core);
        // These tasks return when their work is complete, or after they have reported a fatal error.
        Arc::new(move || Box::pin(run(Arc::clone(&core)).then(|()| std::future::pending())))
    }

    /// The channel to a peer, for the agent's calls. Raft's messages use the same connection, so that its keep-alive
    /// serves both.
    ///
    /// # Errors
    /// If `address` is malformed.
    pub fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        self.core.context.channel(address)
    }

    /// The applied state, updated after each batch of entries and each received snapshot. A slow reader misses
    /// intermediate states.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.core.applied.clone()
    }

    /// Sends `command` to the Raft leader, and waits until the leader has applied it.
    ///
    /// # Errors
    /// After `Unknown`, the command may have been applied. After all other errors, it is not in the log.
    pub async fn propose(
        &self,
        command: Command,
        timeout: Duration,
    ) -> Result<Proposed, ProposeError> {
        propose::propose(&self.core, &command, timeout).await
    }

    pub fn status(&self) -> RaftStatus {
        self.core.current_status()
    }

    /// How long the node at `address` takes to answer a greeting; `None` if it does not answer.
    pub async fn round_trip(&self, address: &str) -> Option<Duration> {
        let began = tokio::time::Instant::now();
        self.core.context.hello(address).await.map(|_| began.elapsed())
    }

    /// Notifies of changes to the Raft leader, the membership, the term and the quorum.
    pub fn status_changes(&self) -> watch::Receiver<RaftStatus> {
        self.core.status.subscribe()
    }

    /// Why this node is not in one group with all other nodes of its cluster, if it knows a reason.
    pub fn apart(&self) -> Option<Apart> {
        let context = &self.core.context;
        let overruled = &self.core.context.state().overruled;
        let is_decided = |apart: &Apart| match apart {
            Apart::Rejects { group, .. } => overruled.contains_key(group),
            Apart::Running(rival) => {
                overruled.get(&rival.group.group).is_some_and(|at| Some(*at) > rival.last_renewal)
            }
            Apart::Stopped(_) | Apart::Awaits { .. } => false,
        };
        let heard = context.heard.lock().apart().filter(|apart| !is_decided(apart));
        context.identity().rival.map(Apart::Stopped).or(heard)
    }

    /// The number of members with which a new cluster begins, including this one.
    pub fn members_expected(&self) -> usize {
        let context = &self.core.context;
        context
            .memory
            .as_ref()
            .map_or(context.options.partner_addrs.len() + 1, |memory| memory.members.len())
    }

    /// Asks the other nodes of this group for their copies of the log. This needs no majority.
    ///
    /// # Errors
    /// If this node's own log cannot be read.
    pub async fn survey(&self) -> io::Result<Survey> {
        succession::survey(&self.core).await
    }

    /// Leaves this group for a new one, whose state after the entry `index` is `state`. [`Node::fatal`] reports
    /// `Superseded` a moment later, and the next [`Node::open`] founds the group.
    ///
    /// # Errors
    /// If this cannot be recorded. The node then stays in its group.
    pub fn found_successor(&self, state: ClusterState, index: u64) -> io::Result<()> {
        succession::found(&self.core, state, index)
    }

    /// Prepares the group for the end of this node: another node takes over the Raft leadership, and the vote if it is
    /// the only one. Returns after some seconds, even if no node has done so.
    pub async fn transfer_leadership(&self) {
        maintenance::give_up_single_vote(&self.core).await;
        maintenance::transfer_leadership(&self.core).await;
    }

    /// Receives a value when this node cannot continue, because its store or Raft has failed, or the group has removed
    /// it.
    pub fn fatal(&self) -> watch::Receiver<Option<Fatal>> {
        self.core.context.fatal()
    }

    /// Stops the node and syncs the store, which can then be opened again.
    ///
    /// # Errors
    /// If the store cannot be closed. Everything that was acknowledged is on disk nevertheless.
    pub async fn shutdown(&self) -> io::Result<()> {
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for task in &tasks {
            task.abort();
        }
        // An aborted task continues on another thread until it waits, and would report the end of Raft as a failure.
        for task in tasks {
            let _ = task.await;
        }
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::warn!(%error, "Raft did not stop cleanly");
        }
        self.core.context.store().close().await
    }
}
