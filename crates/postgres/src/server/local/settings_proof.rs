//! Remembers for the next agent which commit quorum is proven to be in force, in a small file
//! beside the data directory.
//!
//! The file is removed before `synchronous_standby_names` is changed, and written after the new
//! setting is proven, so that it never states more than was proven. It contains the identity of the
//! postmaster, and is ignored if another postmaster is running. If it is missing or damaged, the
//! next agent proves the setting again, which interrupts the standbys' streams for some
//! milliseconds. It is not flushed to disk, because it is useless after the postmaster has ended.

use std::path::{Path, PathBuf};

use howdah_core::Lsn;
use howdah_core::sync::CommitQuorum;

use super::RequestError;
use crate::conf::settings::{parse_sync_names, sync_names};
use crate::data::SideFile;

fn path(data_dir: &Path) -> PathBuf {
    SideFile::QuorumProof.path(data_dir)
}

/// Process id and start time, which identify a process until the machine restarts.
fn process_identity(postmaster: i32) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{postmaster}/stat")).ok()?;
    // The process name in parentheses can contain spaces.
    let started = stat.rsplit_once(") ")?.1.split(' ').nth(19)?;
    Some(format!("{postmaster} {started}"))
}

/// Removes the file. Called before the setting is changed.
pub(super) fn remove(data_dir: &Path) -> Result<(), RequestError> {
    let path = path(data_dir);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(RequestError::Failed(format!("cannot remove {}: {error}", path.display())))
        }
        _ => Ok(()),
    }
}

pub(super) fn save(
    data_dir: &Path,
    postmaster: i32,
    commit_quorum: &CommitQuorum,
    since: Lsn,
) -> Result<(), RequestError> {
    let Some(process_identity) = process_identity(postmaster) else { return Ok(()) };
    let (path, names) = (path(data_dir), sync_names(commit_quorum)?);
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
