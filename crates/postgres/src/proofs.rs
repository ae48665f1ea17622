//! Remembers for the next agent which commit quorum is proven to be in force, in a small file
//! beside the data directory.
//!
//! The file is removed before another quorum can release commits, and written after the new
//! setting is proven, so that it never states more than was proven. It contains the identity of the
//! postmaster, and is ignored if another postmaster is running. If it is missing or damaged, the
//! next agent proves the setting again. It is not flushed to disk, because it is useless after the postmaster has ended.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicU32, Ordering};

use howdah_core::Lsn;
use howdah_core::cluster::sync::CommitQuorum;
use howdah_pgdata::conf::settings::{parse_sync_names, sync_names};
use howdah_pgdata::data::SideFile;

use crate::context::Context;
use crate::error::RequestError;

fn path(data_dir: &Path) -> PathBuf {
    SideFile::QuorumProof.path(data_dir)
}

/// Process id and start time, which identify a process until the machine restarts.
fn process_identity(postmaster: i32) -> Option<String> {
    let started = howdah_os::process::Stat::of(postmaster)?.start_ticks;
    Some(format!("{postmaster} {started}"))
}

/// Removes the file. Called before the setting is changed.
fn remove(data_dir: &Path) -> Result<(), RequestError> {
    let path = path(data_dir);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(RequestError::Failed(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

fn save(
    data_dir: &Path,
    postmaster: i32,
    commit_quorum: &CommitQuorum,
    since: Lsn,
) -> Result<(), RequestError> {
    let Some(process_identity) = process_identity(postmaster) else { return Ok(()) };
    let path = path(data_dir);
    let names = sync_names(commit_quorum)?;
    let failed = |error: std::io::Error| {
        RequestError::Failed(format!("cannot write {}: {error}", path.display()))
    };
    let temporary = path.with_extension("sync.new");
    std::fs::write(&temporary, format!("{process_identity}\n{since}\n{names}\n"))
        .map_err(failed)?;
    std::fs::rename(&temporary, &path).map_err(failed)
}

/// Returns what an earlier agent has proven for this postmaster.
pub(super) fn load(data_dir: &Path, postmaster: i32) -> Option<(CommitQuorum, Lsn)> {
    let text = std::fs::read_to_string(path(data_dir)).ok()?;
    let (known, rest) = text.split_once('\n')?;
    let (since, names) = rest.split_once('\n')?;
    let same = process_identity(postmaster)?.as_str() == known;
    let commit_quorum = parse_sync_names(names.strip_suffix('\n')?).filter(|_| same)?;
    Some((commit_quorum, since.parse().ok()?))
}

/// What the agent has proven about the running server. Each proof names a postmaster, and is void for any other.
pub struct Proofs {
    context: Arc<Context>,
    /// The postmaster whose commits check for synchronous standbys; 0: none. See `actions/sync_standbys.rs`.
    sync_check_proven: AtomicI32,
    /// How often that proof was revoked.
    revocations: AtomicU32,
    /// The postmaster that has no client sessions; 0: none.
    clients_blocked: AtomicI32,
}

impl Proofs {
    pub(super) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            sync_check_proven: AtomicI32::new(0),
            revocations: AtomicU32::new(0),
            clients_blocked: AtomicI32::new(0),
        }
    }

    /// Whether commits of this postmaster are proven to check for synchronous standbys.
    pub fn sync_check_proven(&self, postmaster: i32) -> bool {
        self.sync_check_proven.load(Ordering::Relaxed) == postmaster
    }

    /// Records that commits of this postmaster check for synchronous standbys; 0: of no postmaster.
    pub fn set_sync_check_proven(&self, postmaster: i32) {
        self.sync_check_proven.store(postmaster, Ordering::Relaxed);
        self.revocations.fetch_add(u32::from(postmaster == 0), Ordering::Relaxed);
    }

    /// A checkpoint proves nothing if this number changes while it runs.
    pub(crate) fn sync_check_revocations(&self) -> u32 {
        self.revocations.load(Ordering::Relaxed)
    }

    /// The commit quorum that is proven to be in force.
    pub(crate) fn proven_quorum(&self, postmaster: i32) -> Option<CommitQuorum> {
        load(&self.context.data_dir(), postmaster).map(|(quorum, _)| quorum)
    }

    /// Called before `synchronous_standby_names` is changed.
    pub fn forget_settings_proof(&self) -> Result<(), RequestError> {
        remove(&self.context.data_dir())
    }

    /// Saves for the next agent that this commit quorum is in force from this WAL position on.
    pub fn save_settings_proof(
        &self,
        postmaster: i32,
        commit_quorum: &CommitQuorum,
        since: Lsn,
    ) -> Result<(), RequestError> {
        save(&self.context.data_dir(), postmaster, commit_quorum, since)
    }

    /// Records that this postmaster is proven to have no client sessions, and that the HBA file
    /// admits none; 0: no postmaster.
    pub fn set_clients_blocked(&self, postmaster: i32) {
        self.clients_blocked.store(postmaster, Ordering::Relaxed);
    }

    pub fn are_clients_blocked(&self, postmaster: i32) -> bool {
        self.clients_blocked.load(Ordering::Relaxed) == postmaster
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proof_is_valid_only_for_the_same_process() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path().join("data");
        let own = i32::try_from(std::process::id()).expect("a process id");
        assert_eq!(load(&data, own), None);
        save(&data, own, &CommitQuorum::blocked(), Lsn(7)).expect("written");
        assert_eq!(load(&data, own), Some((CommitQuorum::blocked(), Lsn(7))));
        assert_eq!(load(&data, 1), None, "another process");
        std::fs::write(path(&data), "1 2\n").expect("written");
        assert_eq!(load(&data, own), None, "damaged file");
        remove(&data).expect("removed");
        remove(&data).expect("removed already");
        assert_eq!(load(&data, own), None);
    }
}
