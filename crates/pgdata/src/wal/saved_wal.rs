//! Saves the diverged WAL that a rewind or copy removes, and lists its transactions.
//!
//! The agent calls [`save_divergent_wal`] before it changes the data; `howdah history --lost` reads
//! the manifests. The manifest is written last: after a crash, WAL without a manifest is saved
//! again, WAL with a manifest is not.

mod transactions;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use howdah_core::{Epoch, Position, Timeline};
use serde::{Deserialize, Serialize};

use crate::data::SideFile;
use crate::files::{self, FileError, IoContext as _};
use crate::install::Install;
use crate::wal::history;
use transactions::list_transactions;
pub use transactions::transaction_of;

const MANIFEST: &str = "manifest.json";
const KEPT_WITHOUT_TRANSACTIONS: usize = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub xid: u32,
    /// LSN of the record that ended it.
    pub lsn: String,
    /// `COMMIT`, `ABORT`, `PREPARE`, ...
    pub kind: String,
    /// The rest of pg_waldump's description, starting with the time.
    pub detail: String,
}

/// Describes saved WAL. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Manifest {
    /// Where this WAL diverges from the cluster's history.
    pub fork: Position,
    pub end: Position,
    /// Names of the saved files.
    pub files: Vec<String>,
    /// Size of the saved files.
    pub bytes: u64,
    /// Files that were not saved because of the size limit.
    pub left_out: Vec<String>,
    /// Commits after the fork point, including those that are not listed.
    pub commits: u64,
    /// Transactions after the fork point, as far as they could be read.
    pub transactions: Vec<Transaction>,
    /// Why the transactions could not be read.
    pub unread: Option<String>,
}

impl Manifest {
    /// Whether all diverged WAL was saved, and could be read.
    pub fn is_complete(&self) -> bool {
        self.unread.is_none() && self.left_out.is_empty()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("the task that saves WAL failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}

#[derive(Clone, Debug)]
pub struct Save {
    /// Its server must be stopped.
    pub data_dir: PathBuf,
    /// In bytes.
    pub segment_size: u64,
    /// Where this WAL diverges from the cluster's history, on this member's timeline.
    pub fork: Position,
    /// The disk end.
    pub end: Position,
    /// Directory for this WAL only; created if missing.
    pub dest_dir: PathBuf,
    /// Size limit of the saved files.
    pub max_bytes: u64,
}

/// Copies the history files and the segments from the fork point to the disk end, lists the
/// transactions, and writes the manifest. If there already is a manifest, only returns that.
pub async fn save_divergent_wal(install: &Install, save: &Save) -> Result<Manifest, SaveError> {
    let path = save.dest_dir.join(MANIFEST);
    if let Some(bytes) = files::read_if_there(&path)?
        && let Ok(manifest) = serde_json::from_slice(&bytes)
    {
        return Ok(manifest);
    }
    let job = save.clone();
    let mut manifest = howdah_os::spawn_blocking(move || copy(&job)).await??;
    if manifest.files.is_empty() {
        manifest.unread = Some("no WAL after the fork point was saved".to_owned());
    } else {
        list_transactions(install, save, &mut manifest).await;
    }
    let text = serde_json::to_vec_pretty(&manifest)
        .expect("numbers and strings can always be written as JSON");
    files::write_atomic(&path, &text, 0o600)?;
    Ok(manifest)
}

/// Timeline and number of a segment, from its file name: three parts of eight digits, for the
/// timeline, the upper half of the LSN, and the segment within the 4 GiB of WAL that have this upper
/// half.
pub fn segment_of(name: &str, segment_size: u64) -> Option<(Timeline, u64)> {
    if name.len() != 24 || !name.bytes().all(|b| b.is_ascii_hexdigit()) || segment_size == 0 {
        return None;
    }
    let part = |from: usize| u32::from_str_radix(&name[from..from + 8], 16).ok();
    let per_4_gib = 0x1_0000_0000 / segment_size;
    let high = u64::from(part(8)?);
    let low = u64::from(part(16)?);
    // A higher number would be mistaken for another segment.
    (low < per_4_gib).then_some((Timeline(part(0)?), high * per_4_gib + low))
}

fn copy(save: &Save) -> Result<Manifest, FileError> {
    let wal = save.data_dir.join("pg_wal");
    match fs::DirBuilder::new().mode(0o700).recursive(true).create(&save.dest_dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(error).context("create", &save.dest_dir);
        }
        _ => {}
    }
    let wanted_numbers = save.fork.lsn.0 / save.segment_size..=save.end.lsn.0 / save.segment_size;
    let mut wanted = BTreeSet::new();
    for entry in fs::read_dir(&wal).context("list", &wal)? {
        let name = entry.context("list", &wal)?.file_name();
        let Some(name) = name.to_str() else { continue };
        let is_diverged = segment_of(name, save.segment_size).is_some_and(|(timeline, number)| {
            timeline >= save.fork.timeline && wanted_numbers.contains(&number)
        });
        if is_diverged || history::timeline_of(name) >= Some(save.fork.timeline) {
            wanted.insert(name.to_owned());
        }
    }
    let mut manifest = Manifest { fork: save.fork, end: save.end, ..Manifest::default() };
    for name in wanted {
        let from = wal.join(&name);
        let to = save.dest_dir.join(&name);
        let length = fs::metadata(&from).context("read", &from)?.len();
        if manifest.bytes + length > save.max_bytes {
            manifest.left_out.push(name);
            continue;
        }
        fs::copy(&from, &to).context("copy to", &to)?;
        File::open(&to).and_then(|f| f.sync_all()).context("fsync", &to)?;
        manifest.bytes += length;
        manifest.files.push(name);
    }
    files::sync_dir(&save.dest_dir)?;
    files::sync_parent(&save.dest_dir)?;
    Ok(manifest)
}

/// Reads the manifest in a directory of saved WAL; `None` if saving was not finished.
pub fn read_manifest(dest_dir: &Path) -> Result<Option<Manifest>, FileError> {
    let bytes = files::read_if_there(&dest_dir.join(MANIFEST))?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// The directory for WAL that diverged before this epoch. An existing one is used again only for the same WAL, because
/// epochs begin again in a new Raft group.
pub fn dest_dir(
    data_dir: &Path,
    epoch: Epoch,
    fork: Position,
    end: Position,
) -> Result<PathBuf, FileError> {
    let lost = SideFile::LostWal.path(data_dir);
    let mut number = 1;
    loop {
        let more = if number == 1 { String::new() } else { format!("-{number}") };
        let dir = lost.join(format!("epoch-{epoch}{more}"));
        match read_manifest(&dir)? {
            Some(saved) if (saved.fork, saved.end) != (fork, end) => number += 1,
            _ => return Ok(dir),
        }
    }
}

/// Removes the saved WAL in which no transaction has ended, except the newest. Most rewinds save such WAL.
pub fn prune(data_dir: &Path) -> Result<(), FileError> {
    let mut all = all_manifests(data_dir)?;
    all.retain(|(_, saved)| {
        saved.is_complete() && saved.commits == 0 && saved.transactions.is_empty()
    });
    all.iter()
        .rev()
        .skip(KEPT_WITHOUT_TRANSACTIONS)
        .try_for_each(|(dir, _)| files::remove_tree(dir))
}

/// The size of all saved WAL in bytes.
pub fn total_size(data_dir: &Path) -> u64 {
    howdah_os::files::bytes_below(&SideFile::LostWal.path(data_dir))
}

/// Directories and manifests of all saved WAL of this data directory, oldest fork point first.
/// Those without a manifest are left out.
pub fn all_manifests(data_dir: &Path) -> Result<Vec<(PathBuf, Manifest)>, FileError> {
    let lost = SideFile::LostWal.path(data_dir);
    let entries = match fs::read_dir(&lost) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.context("list", &lost)?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let dir = entry.context("list", &lost)?.path();
        if let Some(manifest) = read_manifest(&dir)? {
            found.push((dir, manifest));
        }
    }
    found.sort_by(|(dir_a, a), (dir_b, b)| a.fork.cmp(&b.fork).then(dir_a.cmp(dir_b)));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use howdah_core::Lsn;

    use super::*;

    #[test]
    fn only_old_wal_that_is_known_to_have_no_transactions_is_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let data_dir = dir.path().join("data");
        for number in 1..=7 {
            let fork = Position { timeline: Timeline(number), ..Position::default() };
            let unread = (number == 2).then(String::new);
            let manifest =
                Manifest { fork, commits: (number == 1).into(), unread, ..Manifest::default() };
            let saved = dest_dir(&data_dir, Epoch(number.into()), fork, fork).unwrap();
            fs::create_dir_all(&saved).unwrap();
            fs::write(saved.join(MANIFEST), serde_json::to_vec(&manifest).unwrap()).unwrap();
        }
        prune(&data_dir).unwrap();
        let left =
            all_manifests(&data_dir).unwrap().into_iter().map(|(_, saved)| saved.fork.timeline.0);
        assert_eq!(Vec::from_iter(left), [1, 2, 5, 6, 7]);
    }

    #[test]
    fn saved_wal_without_a_manifest_is_left_out() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("main");
        assert_eq!(all_manifests(&data_dir).unwrap(), Vec::new());
        for (name, fork) in [("epoch-9", 2), ("epoch-3", 1), ("epoch-4", 0)] {
            let dir = SideFile::LostWal.path(&data_dir).join(name);
            fs::create_dir_all(&dir).unwrap();
            let fork = Position { timeline: Timeline(fork), lsn: Lsn(7) };
            let manifest = Manifest { fork, commits: 5, ..Manifest::default() };
            if fork.timeline.0 > 0 {
                fs::write(dir.join(MANIFEST), serde_json::to_vec(&manifest).unwrap()).unwrap();
            }
        }
        let names: Vec<String> = all_manifests(&data_dir)
            .unwrap()
            .into_iter()
            .map(|(dir, _)| dir.file_name().unwrap().to_string_lossy().into_owned())
            .collect();
        assert_eq!(names, ["epoch-3", "epoch-9"]);
        let at = |timeline, lsn| Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
        let dest = |end| dest_dir(&data_dir, Epoch(9), at(2, 7), end).unwrap();
        assert!(dest(Position::default()).ends_with("epoch-9"), "the same WAL");
        assert!(dest(at(2, 9)).ends_with("epoch-9-2"), "the WAL of another Raft group");
    }

    #[test]
    fn parses_segment_names() {
        let size = 16 << 20;
        let segment = segment_of("000000020000000100000003", size);
        assert_eq!(segment, Some((Timeline(2), 256 + 3)));
        for name in [
            "00000002.history",
            "000000020000000100000003.partial",
            "archive_status",
            "000000020000000100000100",
        ] {
            assert_eq!(segment_of(name, size), None, "{name}");
        }
    }

    #[test]
    fn files_beyond_the_size_limit_are_left_out_and_listed() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("main");
        let wal = data_dir.join("pg_wal");
        fs::create_dir_all(&wal).unwrap();
        for (timeline, number) in [(1, 1), (1, 2), (1, 3), (1, 4), (2, 3)] {
            let name = format!("{timeline:08X}00000000{number:08X}");
            fs::write(wal.join(name), [0; 100]).unwrap();
        }
        let at = |timeline, lsn| Position { timeline: Timeline(timeline), lsn: Lsn(lsn) };
        let mut save = Save {
            data_dir,
            segment_size: 1 << 20,
            fork: at(1, (2 << 20) + 5),
            end: at(2, (3 << 20) + 9),
            dest_dir: parent.path().join("lost/1"),
            max_bytes: 1000,
        };
        let manifest = copy(&save).unwrap();
        let expected =
            ["000000010000000000000002", "000000010000000000000003", "000000020000000000000003"];
        assert_eq!((manifest.files, manifest.bytes), (expected.map(str::to_owned).to_vec(), 300));
        save.max_bytes = 250;
        let manifest = copy(&save).unwrap();
        assert_eq!((manifest.bytes, manifest.left_out.len()), (200, 1));
    }
}
