//! Greetings between nodes, and what follows from them. [`howdah_core::cluster::plans::succession`] has the rules.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

use howdah_core::cluster::plans::succession::{
    Greeting, Own, Reaction, Rival, Standing, Succession,
};
use howdah_core::{ClusterId, MemberName, NodeId, WallTime};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::context::{Fatal, NodeContext};
use crate::store::{Identity, Referral, Start, Successor};

/// Nodes that are apart greet each other every few seconds. After this time, a greeting no longer counts.
const REMEMBERED_FOR: Duration = Duration::from_secs(20);
/// Limits the memory that callers can occupy.
const MAX_CALLERS: usize = 256;

/// Why this node is not in one group with all other nodes of its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Apart {
    /// This node has stopped; see [`Reaction::Stop`].
    Stopped(Rival),
    /// The other group has.
    Running(Rival),
    /// See [`Reaction::Reject`].
    Rejects { group: ClusterId, must_stop: bool, address: String },
    /// This node has no group, and these members, which the file names, do not answer.
    Awaits { members: Vec<MemberName>, file: PathBuf },
}

/// What a node has learned from recent messages.
#[derive(Default)]
pub(crate) struct Heard {
    apart: Option<(Apart, Instant)>,
    /// For a node without a group: the addresses of nodes of this cluster that have greeted it from a group.
    callers: BTreeMap<String, Instant>,
    /// The groups that have sent it Raft's messages; `None` for those of other clusters.
    groups: BTreeMap<u64, Option<Instant>>,
}

impl Heard {
    pub fn note(&mut self, apart: Apart) {
        self.apart = Some((apart, Instant::now()));
    }

    pub fn apart(&self) -> Option<Apart> {
        self.apart.clone().filter(|(_, at)| at.elapsed() < REMEMBERED_FOR).map(|(apart, _)| apart)
    }

    pub fn stop_waiting(&mut self) {
        self.apart.take_if(|(apart, _)| matches!(apart, Apart::Awaits { .. }));
    }

    pub fn note_caller(&mut self, group: u64, address: Option<String>) {
        match address {
            _ if self.callers.len().max(self.groups.len()) >= MAX_CALLERS => {}
            Some(address) => _ = self.callers.insert(address, Instant::now()),
            None => _ = self.groups.insert(group, None),
        }
    }

    pub fn note_message(&mut self, group: u64) {
        if self.groups.len() < MAX_CALLERS && self.groups.get(&group) != Some(&None) {
            self.groups.insert(group, Some(Instant::now()));
        }
    }

    pub fn callers(&mut self) -> Vec<String> {
        self.callers.retain(|_, at| at.elapsed() < REMEMBERED_FOR);
        self.callers.keys().cloned().collect()
    }

    /// Whether a group has taken this address for that of one of its nodes within this time.
    pub fn is_called(&self, within: Duration) -> bool {
        self.groups.values().flatten().any(|at| at.elapsed() < within)
    }
}

pub(crate) fn encode(value: Option<impl Serialize>) -> Vec<u8> {
    value.and_then(|value| serde_json::to_vec(&value).ok()).unwrap_or_default()
}

pub(crate) fn decode<T: DeserializeOwned>(json: &[u8]) -> Option<T> {
    serde_json::from_slice(json).ok()
}

pub(crate) fn greeting(member: &str, succession: &[u8], standing: &[u8]) -> Greeting {
    let standing = decode(standing).unwrap_or_default();
    Greeting { member: member.into(), newest: decode(succession), standing }
}

impl NodeContext {
    fn own_group(&self) -> Option<Succession> {
        Some(self.state().succession()).filter(|succession| succession.group != ClusterId(0))
    }

    /// The newest group of this cluster that this node knows.
    pub fn succession(&self) -> Option<Succession> {
        let Identity { referral, rival, .. } = self.identity();
        let Some(own) = self.own_group() else { return Some(referral?.succession) };
        Some(
            rival
                .map(|rival| rival.group)
                .filter(|succession| succession.supersedes(&own))
                .unwrap_or(own),
        )
    }

    pub fn standing(&self) -> Standing {
        let state = self.state();
        let group = self.own_group();
        let remembered =
            || self.memory.as_ref().map(|memory| memory.members.clone()).unwrap_or_default();
        Standing {
            members: if group.is_some() { state.addresses() } else { remembered() },
            group,
            last_renewal: state.last_renewal,
            rejects: match self.heard.lock().apart() {
                Some(Apart::Rejects { group, must_stop: true, .. }) => Some(group),
                _ => None,
            },
            is_stopped: self.is_stopped(),
        }
    }

    /// Reacts to a greeting from the node at `address`, or to its answer. This can end the node.
    pub async fn react(&self, greeting: &Greeting, address: &str) {
        let own = Own { member: &self.options.member, last_entry: self.last_entry_at_open };
        let reaction = match self.own_group() {
            Some(_) => self.state().react(own, greeting),
            None => self.newer_group(greeting).map(Reaction::Join),
        };
        match reaction {
            None => {}
            Some(Reaction::Join(group)) => self.join_again(group, address),
            Some(Reaction::AdoptAgain(at)) => {
                self.end_after(|| crate::adoption::request_adoption(&self.options, at))
            }
            Some(Reaction::Stop(rival)) => self.stop(rival).await,
            Some(Reaction::Report(rival)) => self.heard.lock().note(Apart::Running(rival)),
            Some(Reaction::Reject { group, must_stop }) => {
                self.heard.lock().note(Apart::Rejects {
                    group,
                    must_stop,
                    address: address.to_owned(),
                });
            }
        }
    }

    /// A node that has joined a group, but has applied nothing yet, loses nothing if it joins another one.
    fn newer_group(&self, greeting: &Greeting) -> Option<Succession> {
        let theirs = greeting.newest.clone()?;
        let identity = self.identity();
        let is_newer =
            self.succession().map_or(theirs.at != WallTime(0), |own| theirs.supersedes(&own));
        let is_in_other = ![0, theirs.group.0].contains(&identity.cluster_id) && !identity.founding;
        (is_newer && is_in_other).then_some(theirs)
    }

    /// The next agent finds the rival in the store, and does not start Raft.
    async fn stop(&self, rival: Rival) {
        let identity = self.identity();
        if identity.rival.as_ref().is_some_and(|known| known.group.group == rival.group.group) {
            return;
        }
        tracing::error!(other = %rival.member, "another Raft group of this cluster has accepted writes, too; this side stops");
        // A task of its own, so that the node ends even if the caller is canceled.
        let store = self.store().clone();
        let fatal = self.fatal_sender();
        let identity = Identity { rival: Some(rival), ..identity };
        let saving = tokio::spawn(async move {
            let why = match store.save_identity(&identity).await {
                Ok(()) => Fatal::Superseded,
                Err(error) => Fatal::Storage(format!("cannot leave the Raft group: {error}")),
            };
            crate::context::report(&fatal, why);
        });
        // A panic is logged by the hook.
        let _ = saving.await;
    }

    /// Ends this node, so that a new one joins this group.
    pub fn join_again(&self, succession: Succession, address: &str) {
        let known = self.state().addresses().into_values();
        let addresses = [address.to_owned()].into_iter().chain(known).collect();
        let referral = Referral { succession, addresses, previous: self.recorded_node() };
        self.end_after(|| {
            Successor { replaces: self.me, start: Start::Join(referral) }.write(&self.options.dir)
        });
    }

    /// The last node of this machine that the cluster has recorded.
    pub fn recorded_node(&self) -> Option<NodeId> {
        let state = self.state();
        let me = NodeId(self.me);
        let is_recorded =
            state.any_member(&self.options.member).is_some_and(|member| member.node_id == me);
        let remembered = self.memory.as_ref().map(|memory| memory.node);
        // If the Raft directory is an older copy, its state does not know the machine's last node.
        let later = remembered.filter(|id| is_recorded && !state.tombstones.contains(id));
        let referred = || self.identity().referral?.previous;
        later.or(is_recorded.then_some(me)).or_else(referred).or(remembered)
    }

    fn end_after(&self, record: impl FnOnce() -> io::Result<()>) {
        match self.leave(record) {
            Ok(()) => self.fail(Fatal::Superseded),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => {
                self.fail(Fatal::Storage(format!("cannot leave the Raft group: {error}")))
            }
        }
    }

    /// Records what replaces this node, unless that is decided already.
    pub fn leave(&self, record: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        if self.is_replaced.swap(true, Ordering::Relaxed) {
            let text = "this node is already leaving its Raft group";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        // This blocks for a moment, so that no caller can be cancelled between the file and the end of the node.
        record().inspect_err(|_| self.is_replaced.store(false, Ordering::Relaxed))
    }
}
