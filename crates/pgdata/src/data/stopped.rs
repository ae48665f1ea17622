//! Lets the data keep its identity if the files beside it are lost after an orderly stop.
//!
//! This happens if the data directory is a volume in a container that is created again, or if an operator moves it alone to
//! another disk. With new ids on all members, a cluster with synchronous replication could not elect a leader. The record is in
//! the Raft directory. It exists only while no agent runs, so it is never outdated, and it applies only to the same control file.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::data::SideFile;
use crate::data::identity::COPY;
use crate::files::{self, FileError, IoContext as _};

/// The record is a line before the copy of the identity, because older versions refuse other files in that directory.
const MARK: &str = "stopped";

/// Differs after any server or tool has used the data, and for a copy of it. `None` if a server may be running.
fn fingerprint(data_dir: &Path) -> Option<Vec<u8>> {
    let control = data_dir.join("global/pg_control");
    let meta = fs::metadata(&control).ok()?;
    let sum = crc32fast::hash(&fs::read(&control).ok()?);
    let text = format!("{MARK} {} {}.{} {sum}\n", meta.ino(), meta.mtime(), meta.mtime_nsec());
    (!files::exists(&data_dir.join("postmaster.pid")).ok()?).then(|| text.into_bytes())
}

/// Whether the data is that of the recorded fingerprint. A move to another file system changes only the inode. A clean shutdown
/// writes the control file last, so data with this version of the file was not copied while a server was using it.
fn is_same(recorded: &[u8], data_dir: &Path) -> bool {
    // The offset of `state` in `ControlFileData`, and `DB_SHUTDOWNED` and `DB_SHUTDOWNED_IN_RECOVERY`.
    const STATE: std::ops::Range<usize> = 16..20;
    const CLEAN: [[u8; 4]; 2] = [1_u32.to_ne_bytes(), 2_u32.to_ne_bytes()];
    let Some(found) = fingerprint(data_dir) else { return false };
    let after_inode = |line: &[u8]| line.splitn(3, |byte| *byte == b' ').nth(2).map(<[u8]>::to_vec);
    let control = fs::read(data_dir.join("global/pg_control")).unwrap_or_default();
    let is_clean = control.get(STATE).is_some_and(|state| CLEAN.iter().any(|clean| clean == state));
    found == recorded || is_clean && after_inode(&found) == after_inode(recorded)
}

/// Called when the agent no longer changes the data or its identity.
pub fn record(data_dir: &Path, raft_dir: &Path) -> Result<(), FileError> {
    for unfinished in [SideFile::Rewinding, SideFile::Restoring, SideFile::SwapPlan] {
        if files::exists(&unfinished.path(data_dir))? {
            return Ok(());
        }
    }
    let identity = files::read_if_there(&SideFile::Identity.path(data_dir))?;
    let Some((fingerprint, identity)) = fingerprint(data_dir).zip(identity) else { return Ok(()) };
    write(&raft_dir.join(COPY), &[fingerprint, identity].concat())
}

/// The checksum of the identity reveals an interrupted write.
fn write(path: &Path, contents: &[u8]) -> Result<(), FileError> {
    files::overwrite(path, contents, 0o600)?;
    fs::File::open(path).and_then(|file| file.sync_all()).context("fsync", path)
}

/// Writes a missing identity file again, and removes the record.
pub fn resume(data_dir: &Path, raft_dir: &Path) -> Result<(), FileError> {
    let path = raft_dir.join(COPY);
    let file = SideFile::Identity.path(data_dir);
    let record = files::read_if_there(&path)?.unwrap_or_default();
    let end = record.iter().position(|byte| *byte == b'\n');
    let Some(end) = end.filter(|_| record.starts_with(MARK.as_bytes())) else { return Ok(()) };
    let (line, identity) = record.split_at(end + 1);
    if !files::exists(&file)? && is_same(line, data_dir) {
        tracing::warn!(
            "{} was missing, and was written again; after a crash, its loss can prevent an election, so keep the parent \
             of the data directory on the volume, and move this file together with the data",
            file.display()
        );
        files::write_atomic(&file, identity, 0o600)?;
    }
    write(&path, identity)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the identity returns if one file is written before the stop, and one afterwards.
    fn is_kept(before: &str, after: &str) -> bool {
        let dir = tempfile::tempdir().unwrap();
        let (data, identity) = (dir.path().join("data"), dir.path().join("data.howdah"));
        fs::create_dir_all(data.join("global")).unwrap();
        for name in ["data/global/pg_control", "data.howdah", before] {
            fs::write(dir.path().join(name), name).unwrap();
        }
        record(&data, dir.path()).unwrap();
        fs::remove_file(&identity).unwrap();
        fs::write(dir.path().join(after), "changed").unwrap();
        resume(&data, dir.path()).unwrap();
        assert!(fs::read(dir.path().join(COPY)).ok().is_none_or(|copy| copy == b"data.howdah"));
        fs::read(identity).is_ok_and(|bytes| bytes == b"data.howdah")
    }

    #[test]
    fn moved_data_keeps_its_identity_only_after_a_clean_shutdown() {
        for (state, keeps_time, is_kept) in
            [(1, true, true), (2, true, true), (5, true, false), (1, false, false)]
        {
            let dir = tempfile::tempdir().unwrap();
            let control = [[0; 4], [0; 4], [0; 4], [0; 4], u32::to_ne_bytes(state)].concat();
            let [old, new] = ["old", "new"].map(|name| dir.path().join(name));
            for (data, seconds) in [(&old, 7), (&new, if keeps_time { 7 } else { 8 })] {
                fs::create_dir_all(data.join("global")).unwrap();
                fs::write(data.join("global/pg_control"), &control).unwrap();
                let time = std::time::UNIX_EPOCH + std::time::Duration::from_secs(seconds);
                fs::File::open(data.join("global/pg_control")).unwrap().set_modified(time).unwrap();
            }
            fs::write(dir.path().join("old.howdah"), "identity").unwrap();
            record(&old, dir.path()).unwrap();
            resume(&new, dir.path()).unwrap();
            assert_eq!(dir.path().join("new.howdah").exists(), is_kept, "{state} {keeps_time}");
        }
    }

    #[test]
    fn only_unchanged_and_complete_data_keeps_its_identity() {
        assert!(is_kept("other", "other"));
        assert!(!is_kept("data.rewinding", "other"));
        assert!(!is_kept("data/postmaster.pid", "other"));
        assert!(!is_kept("other", "data/global/pg_control"));
    }
}
