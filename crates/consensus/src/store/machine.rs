//! The state machine: applies the commands of the log to `ClusterState`, in order, and publishes each new state.
//!
//! The state is in memory. At start, it is restored from the snapshot and the committed entries after it. The same
//! entries produce the same state on every node. An unknown command therefore stops the node: if it were skipped, the
//! states of the nodes would differ. After an error here, openraft stops, and the agent stops PostgreSQL and ends.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use howdah_core::{ClusterState, FEATURE_LEVEL};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot as RaftSnapshot};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::snapshot;
use crate::types::{Entry, LogId, Reply, Snapshot, SnapshotMeta, StoredMembership, Types};

/// The state after a log entry was applied.
#[derive(Clone, Debug, Default)]
pub struct Applied {
    /// Index of the last entry that was applied.
    pub index: u64,
    pub state: Arc<ClusterState>,
}

impl Applied {
    /// CRC-32 of the state. It is the same on all members that have applied the same entries.
    ///
    /// # Errors
    /// If the state cannot be encoded.
    pub fn checksum(&self) -> Result<u32, serde_json::Error> {
        serde_json::to_vec(&*self.state).map(|bytes| crc32fast::hash(&bytes))
    }
}

struct Inner {
    last_applied: Option<LogId>,
    membership: StoredMembership,
    state: Arc<ClusterState>,
    /// The newest snapshot.
    snapshot: Option<Snapshot>,
}

pub struct StateMachine {
    dir: PathBuf,
    inner: Arc<Mutex<Inner>>,
    applied: watch::Sender<Applied>,
}

/// Why the state in a snapshot cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum StateError {
    #[error(
        "its snapshot has feature level {0}, but this version of Howdah supports level {FEATURE_LEVEL}"
    )]
    Newer(u32),
    /// The state contains passwords, so the error does not quote it.
    #[error("the state in its snapshot cannot be decoded ({what:?}, byte {column})")]
    Invalid { what: serde_json::error::Category, column: usize },
}

/// The only part of the state that all versions can decode.
#[derive(Default, serde::Deserialize)]
#[serde(default)]
struct Level {
    feature_level: u32,
}

fn decode(state: &[u8]) -> Result<ClusterState, StateError> {
    let level = serde_json::from_slice::<Level>(state).unwrap_or_default().feature_level;
    if level > FEATURE_LEVEL {
        return Err(StateError::Newer(level));
    }
    serde_json::from_slice(state).map_err(|error| {
        let what = error.classify();
        let column = error.column();
        StateError::Invalid { what, column }
    })
}

impl StateMachine {
    /// Begins with the state of the snapshot, or with an empty one.
    pub(super) fn new(dir: PathBuf, snapshot: Option<Snapshot>) -> Result<Self, StateError> {
        let (last_applied, membership, state) = match &snapshot {
            Some(snapshot) => (
                snapshot.meta.last_log_id,
                snapshot.meta.last_membership.clone(),
                decode(&snapshot.snapshot)?,
            ),
            None => (None, StoredMembership::default(), ClusterState::default()),
        };
        let inner = Inner { last_applied, membership, state: Arc::new(state), snapshot };
        let (applied, _) = watch::channel(Applied::default());
        let this = Self { dir, inner: Arc::new(Mutex::new(inner)), applied };
        this.publish(&this.inner.lock());
        Ok(this)
    }

    /// A receiver for the newest state.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.applied.subscribe()
    }

    fn publish(&self, inner: &Inner) {
        let index = inner.last_applied.map_or(0, |id| id.index);
        self.applied.send_replace(Applied { index, state: Arc::clone(&inner.state) });
    }

    fn apply_one(inner: &mut Inner, entry: Entry) -> io::Result<Reply> {
        let index = entry.log_id.index;
        let reply = match entry.payload {
            EntryPayload::Blank => Reply(None),
            EntryPayload::Normal(logged) => {
                let command = logged.command().map_err(|error| {
                    io::Error::other(format!(
                        "log entry {index} contains a command that this version of Howdah does not \
                         support ({error}); install the version of the other members"
                    ))
                })?;
                Reply(Some(Arc::make_mut(&mut inner.state).apply(index, command)))
            }
            EntryPayload::Membership(membership) => {
                inner.membership = StoredMembership::new(Some(entry.log_id), membership);
                Reply(None)
            }
        };
        inner.last_applied = Some(entry.log_id);
        Ok(reply)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let inner = self.inner.lock();
        Ok((inner.last_applied, inner.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut replies = Vec::new();
        let mut result = Ok(());
        while let Some(item) = entries.next().await {
            let applied = item.and_then(|(entry, responder)| {
                let reply = Self::apply_one(&mut self.inner.lock(), entry)?;
                Ok((reply, responder))
            });
            match applied {
                Ok((reply, responder)) => replies.extend(responder.map(|to| (to, reply))),
                Err(error) => {
                    result = Err(error);
                    break;
                }
            }
        }
        // The state is published first, so that a proposer on this node sees the effect when the reply arrives.
        self.publish(&self.inner.lock());
        for (responder, reply) in replies {
            responder.send(reply);
        }
        result
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        let inner = self.inner.lock();
        SnapshotBuilder {
            dir: self.dir.clone(),
            meta: SnapshotMeta {
                last_log_id: inner.last_applied,
                last_membership: inner.membership.clone(),
            },
            state: Arc::clone(&inner.state),
            inner: Arc::clone(&self.inner),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, state: Vec<u8>) -> io::Result<()> {
        let decoded = decode(&state).map_err(io::Error::other)?;
        let snapshot = RaftSnapshot { meta: meta.clone(), snapshot: state };
        write(self.dir.clone(), snapshot.clone()).await?;
        let mut inner = self.inner.lock();
        inner.last_applied = meta.last_log_id;
        inner.membership = meta.last_membership.clone();
        inner.state = Arc::new(decoded);
        inner.snapshot = Some(snapshot);
        self.publish(&inner);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.inner.lock().snapshot.clone())
    }
}

async fn write(dir: PathBuf, snapshot: Snapshot) -> io::Result<()> {
    tokio::task::spawn_blocking(move || snapshot::write(&dir, &snapshot))
        .await
        .map_err(io::Error::other)?
}

/// Writes one snapshot, while the state machine continues to apply entries.
pub struct SnapshotBuilder {
    dir: PathBuf,
    meta: SnapshotMeta,
    state: Arc<ClusterState>,
    inner: Arc<Mutex<Inner>>,
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let state = serde_json::to_vec(self.state.as_ref()).map_err(io::Error::other)?;
        let snapshot = RaftSnapshot { meta: self.meta.clone(), snapshot: state };
        write(self.dir.clone(), snapshot.clone()).await?;
        let mut inner = self.inner.lock();
        // A newer snapshot from the Raft leader may have been installed in the meantime.
        if inner
            .snapshot
            .as_ref()
            .is_none_or(|known| known.meta.last_log_id <= self.meta.last_log_id)
        {
            inner.snapshot = Some(snapshot.clone());
        }
        Ok(snapshot)
    }
}
