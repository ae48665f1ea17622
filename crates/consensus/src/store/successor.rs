//! Replaces a store by a new one, for another Raft group or a new node.
//!
//! The running node writes the file `successor`, and ends. The next start moves the store into a subdirectory
//! `superseded-NODE`, renames the file to `seed`, creates the new store from it, and removes it. Each of these steps can
//! be repeated after a crash.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use howdah_core::cluster::plans::succession::Succession;
use howdah_core::{ClusterState, NodeId};
use howdah_os::files::{self, sync_dir};
use openraft::Membership;
use openraft::vote::leader_id_adv::LeaderId;
use serde::{Deserialize, Serialize};

use super::open::{Identity, reserve_file};
use super::snapshot;
use crate::types::{LogId, Peer, Snapshot, SnapshotMeta, StoredMembership};

const PENDING: &str = "successor";
const INCOMPLETE: &str = "successor.tmp";
const SEED: &str = "seed";
const SUPERSEDED: &str = "superseded-";

#[derive(Debug, Serialize, Deserialize)]
pub struct Successor {
    /// The node whose store is replaced.
    pub replaces: u64,
    pub start: Start,
}

/// How the new node gets into its group.
#[derive(Debug, Serialize, Deserialize)]
pub enum Start {
    Join(Referral),
    /// As at the first start.
    Empty,
    /// The node is the first one of a group with this state, whose last entry has this index.
    Found {
        state: Box<ClusterState>,
        index: u64,
        address: String,
    },
}

/// A node with a referral founds no group, and joins none that is older.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Referral {
    pub succession: Succession,
    /// Where to ask, in addition to the addresses in the configuration.
    pub addresses: Vec<String>,
    /// The last node of this machine that the cluster has recorded.
    #[serde(default)]
    pub previous: Option<NodeId>,
}

/// Whether this module has created the file, which then is no part of the store.
pub(super) fn owns(name: &str) -> bool {
    [PENDING, INCOMPLETE, SEED].contains(&name) || name.starts_with(SUPERSEDED)
}

impl Successor {
    /// When this returns, the store in `dir` is never used again after a restart.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        files::replace(&dir.join(PENDING), &serde_json::to_vec(self)?, 0o600)
    }

    /// If the store is to be replaced, moves its files `names` away, and returns what replaces it.
    pub(super) fn take(dir: &Path, names: &[String]) -> io::Result<Option<Self>> {
        if let Some(pending) = Self::read(&dir.join(PENDING))? {
            // The new store may need its space.
            let _ = fs::remove_file(reserve_file(dir));
            let kept = dir.join(format!("{SUPERSEDED}{:016x}", pending.replaces));
            fs::create_dir_all(&kept)?;
            names.iter().try_for_each(|name| fs::rename(dir.join(name), kept.join(name)))?;
            sync_dir(&kept)?;
            sync_dir(dir)?;
            fs::rename(dir.join(PENDING), dir.join(SEED))?;
            sync_dir(dir)?;
        }
        Self::read(&dir.join(SEED))
    }

    fn read(path: &Path) -> io::Result<Option<Self>> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        // The state contains passwords, so the error does not quote it.
        let invalid = |_| io::Error::other(format!("{} cannot be decoded", path.display()));
        serde_json::from_slice(&bytes).map(Some).map_err(invalid)
    }

    /// The identity of the new node.
    pub(super) fn identity(&self, new: Identity) -> Identity {
        match &self.start {
            Start::Join(referral) => Identity { referral: Some(referral.clone()), ..new },
            Start::Empty => new,
            Start::Found { state, .. } => Identity { cluster_id: state.cluster_id.0, ..new },
        }
    }

    /// Completes the new store. A new group starts from a snapshot, never from an edited log.
    pub(super) fn complete(self, dir: &Path, identity: &Identity) -> io::Result<()> {
        if let Start::Found { state, index, address } = self.start {
            let me = identity.node_id;
            let peer = Peer { member: identity.member.clone(), address };
            let alone = Membership::new(vec![BTreeSet::from([me])], BTreeMap::from([(me, peer)]));
            let last_log_id = Some(LogId { leader_id: LeaderId { term: 0, node_id: 0 }, index });
            let last_membership =
                StoredMembership::new(last_log_id, alone.map_err(io::Error::other)?);
            let meta = SnapshotMeta { last_log_id, last_membership };
            let first = Snapshot { meta, snapshot: serde_json::to_vec(&state)? };
            snapshot::write(dir, &first)?;
        }
        fs::remove_file(dir.join(SEED))?;
        sync_dir(dir)
    }
}
