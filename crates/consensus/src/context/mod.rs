//! The state that all parts of a node share: its identity, its channels to other nodes, and whether it has failed.
//!
//! An identity is written to disk before it is sent to other nodes. There is one channel for each address.

pub mod greeting;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use greeting::Heard;
use howdah_core::ClusterState;
use howdah_core::cluster::membership::JoinRefusal;
use howdah_core::cluster::recovery::LastEntry;
use howdah_rpc::channel::{BadAddress, between_members};
use howdah_rpc::raft::raft_client::RaftClient;
use howdah_rpc::raft::{Envelope, HelloRequest, HelloResponse};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tonic::transport::Channel;

use crate::Options;
use crate::ack_history::AckHistory;
use crate::memory::Memory;
use crate::store::{Applied, Identity, StoreHandle};
use crate::types::MAX_MESSAGE_BYTES;

/// Value of `Envelope.encoding`: payloads are encoded with postcard, except commands and their results, which are JSON.
pub(crate) const ENCODING: u32 = 1;
/// Metadata key of an error: the group has permanently removed the node that sent the request.
pub(crate) const REMOVED_KEY: &str = "howdah-removed";

/// Why this node cannot continue. The agent must stop PostgreSQL and exit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fatal {
    /// The log can no longer be written or applied.
    #[error("{0}")]
    Storage(String),
    /// The member was removed, or has another node now.
    #[error(
        "{0}; if another machine has replaced this one, disable Howdah here; after `howdah member remove`, the member can \
         return when you have run `howdah member add` with its name"
    )]
    Removed(String),
    /// Not a failure: after a restart, the member continues as a new node, or as one of a side that has stopped.
    #[error(
        "this node leaves its Raft group, because the cluster has another one or has retired this node"
    )]
    Superseded,
    /// Another running node has this member's name or this node's id, or the member was removed.
    #[error("{0}")]
    NameInUse(JoinRefusal),
    /// See `Options::founding_refusal`.
    #[error("cannot found a new cluster: {0}")]
    MayNotFound(String),
}

/// See [`NodeContext::fail`].
pub(crate) fn report(fatal: &watch::Sender<Option<Fatal>>, why: Fatal) {
    fatal.send_if_modified(|reported| {
        let is_first = reported.is_none();
        if is_first {
            match why {
                Fatal::Superseded => tracing::warn!("{why}"),
                _ => tracing::error!(why = %why, "this Raft node cannot continue"),
            }
            *reported = Some(why);
        }
        is_first
    });
}

pub(crate) struct NodeContext {
    pub options: Options,
    /// Id of this node.
    pub me: u64,
    /// As it was at the start.
    pub memory: Option<Memory>,
    pub last_entry_at_open: LastEntry,
    pub heard: Mutex<Heard>,
    identity: Mutex<Identity>,
    store: StoreHandle,
    channels: Mutex<BTreeMap<String, Channel>>,
    addresses: Mutex<BTreeMap<u64, String>>,
    /// Nodes that have answered at a configured address: their address in the membership, and that one.
    moved: Mutex<BTreeMap<u64, (String, String)>>,
    ack_history: Mutex<AckHistory>,
    /// Raft may send messages, because this node was not found to be a clone of a running one.
    pub may_send: AtomicBool,
    /// The store has a successor.
    pub is_replaced: AtomicBool,
    /// Another node has answered that this one was removed.
    pub is_refused: AtomicBool,
    applied: watch::Receiver<Applied>,
    fatal: watch::Sender<Option<Fatal>>,
}

impl NodeContext {
    pub fn new(
        options: Options,
        identity: Identity,
        store: StoreHandle,
        applied: watch::Receiver<Applied>,
        last_entry_at_open: LastEntry,
    ) -> Self {
        let (fatal, _) = watch::channel(None);
        Self {
            memory: Memory::load(&options),
            last_entry_at_open,
            heard: Mutex::default(),
            options,
            me: identity.node_id,
            identity: Mutex::new(identity),
            store,
            channels: Mutex::default(),
            addresses: Mutex::default(),
            moved: Mutex::default(),
            ack_history: Mutex::default(),
            may_send: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            is_refused: AtomicBool::new(false),
            applied,
            fatal,
        }
    }

    pub fn state(&self) -> Arc<ClusterState> {
        self.applied.borrow().state.clone()
    }

    pub fn identity(&self) -> Identity {
        self.identity.lock().clone()
    }

    /// Id of the group to which this node belongs, or which it wants to found; 0 if there is none.
    pub fn cluster_id(&self) -> u64 {
        self.identity.lock().cluster_id
    }

    pub async fn save_identity(&self, identity: Identity) -> io::Result<()> {
        self.store.save_identity(&identity).await?;
        *self.identity.lock() = identity;
        Ok(())
    }

    pub fn store(&self) -> &StoreHandle {
        &self.store
    }

    pub fn fatal(&self) -> watch::Receiver<Option<Fatal>> {
        self.fatal.subscribe()
    }

    /// Reports that this node cannot continue. Only the first reason is reported.
    pub fn fail(&self, why: Fatal) {
        report(&self.fatal, why);
    }

    pub fn fatal_sender(&self) -> watch::Sender<Option<Fatal>> {
        self.fatal.clone()
    }

    /// Whether this node belongs to a side that has stopped. It then neither sends nor accepts Raft's messages.
    pub fn is_stopped(&self) -> bool {
        self.identity.lock().rival.is_some()
    }

    pub fn client(&self, address: &str) -> Result<RaftClient<Channel>, BadAddress> {
        Ok(RaftClient::new(self.channel(address)?)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES))
    }

    /// The channel to `address`, which all messages to it share.
    pub fn channel(&self, address: &str) -> Result<Channel, BadAddress> {
        let mut channels = self.channels.lock();
        if let Some(channel) = channels.get(address) {
            return Ok(channel.clone());
        }
        let channel =
            between_members(address, self.options.timings.connect_timeout, &self.options.access)?;
        channels.insert(address.to_owned(), channel.clone());
        Ok(channel)
    }

    /// Sets the address of a node. [`crate::network::Link`] reads it from here for each call, because openraft keeps
    /// the old link when a node moves to another address.
    pub fn set_address(&self, node: u64, address: &str) {
        let mut addresses = self.addresses.lock();
        if addresses.get(&node).is_none_or(|known| known != address) {
            addresses.insert(node, address.to_owned());
        }
    }

    /// A client for the current address of a node.
    pub fn client_for_node(&self, node: u64) -> Result<RaftClient<Channel>, BadAddress> {
        let address = self.addresses.lock().get(&node).cloned().unwrap_or_default();
        self.client(&self.current_address(node, address))
    }

    /// Where a node can be reached whose address in the membership is `recorded`.
    pub fn current_address(&self, node: u64, recorded: String) -> String {
        let moved = self.moved.lock().get(&node).filter(|(from, _)| *from == recorded).cloned();
        moved.map_or(recorded, |(_, to)| to)
    }

    /// Looks for the nodes of this group at the configured addresses. If all addresses have changed at once, there is no
    /// majority that could update the membership first. Messages name their target, so a wrong address does no harm.
    pub async fn find_moved_nodes(&self) {
        let partners = &self.options.partner_addrs;
        let answers =
            futures::future::join_all(partners.iter().map(|address| self.hello(address))).await;
        let group = self.cluster_id();
        let recorded = self.addresses.lock().clone();
        let found = partners.iter().zip(answers).filter_map(|(address, answer)| {
            let node = answer.filter(|answer| answer.cluster_id == group)?.node_id;
            Some((node, (recorded.get(&node)?.clone(), address.clone())))
        });
        *self.moved.lock() = found.collect();
    }

    pub fn ack_history(&self) -> MutexGuard<'_, AckHistory> {
        self.ack_history.lock()
    }

    pub fn envelope(&self, target: u64, payload: Vec<u8>) -> Envelope {
        let cluster_id = self.cluster_id();
        Envelope { cluster_id, sender: self.me, target, payload, encoding: ENCODING }
    }

    /// Notes whether the error indicates that the group has removed this node. `succession::keep_in_touch` then asks
    /// whether the member may return.
    pub fn check_removed(&self, status: &tonic::Status) {
        if status.metadata().contains_key(REMOVED_KEY) {
            self.is_refused.store(true, Ordering::Relaxed);
        }
    }

    /// Time limit for [`Self::hello`], which may have to open the connection.
    pub fn call_timeout(&self) -> Duration {
        howdah_rpc::channel::opening_limit(self.options.timings.connect_timeout)
    }

    /// Asks the node at `address` for its identity and group; `None` if there is no response.
    pub async fn hello(&self, address: &str) -> Option<HelloResponse> {
        let mut client = match self.client(address) {
            Ok(client) => client,
            Err(error) => {
                tracing::warn!(%error, "cannot connect to another member");
                return None;
            }
        };
        let answer =
            tokio::time::timeout(self.call_timeout(), client.hello(self.introduction())).await;
        let answer = answer.ok()?.ok()?.into_inner();
        if answer.scope == self.options.scope {
            let greeting = greeting::greeting(&answer.member, &answer.succession, &answer.standing);
            self.react(&greeting, address).await;
        }
        Some(answer)
    }

    /// The node with the lowest token founds a group. Those that remember the members come first, because they do not wait
    /// for all configured partners. No node waits for a witness.
    pub fn bootstrap_token(&self) -> u64 {
        match (self.options.is_witness, self.memory.is_some()) {
            (true, _) => u64::MAX,
            (false, true) => self.identity().token >> 32,
            (false, false) => self.identity().token,
        }
    }

    pub fn introduction(&self) -> HelloRequest {
        let identity = self.identity();
        HelloRequest {
            scope: identity.scope,
            member: identity.member,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            address: self.options.self_addr.clone(),
            succession: greeting::encode(self.succession()),
            standing: greeting::encode(Some(self.standing())),
        }
    }
}
