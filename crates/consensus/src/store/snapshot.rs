//! Snapshot files. They contain the state after a log entry was applied, and replace the entries up to it.
//!
//! The name is `snap-<index>-<term>-<node>`. The file contains magic number, format, lengths, metadata (postcard), the
//! state (JSON) and a CRC-32. A file whose name ends with `.tmp` is incomplete, and is removed when the store is
//! opened. All other files are complete and durable.

use std::path::{Path, PathBuf};
use std::{fs, io};

use howdah_os::files::replace;
use openraft::Snapshot as RaftSnapshot;

use super::format::SnapshotMetaForm;
use crate::types::{Snapshot, SnapshotMeta};

const MAGIC: &[u8; 8] = b"HWDHSNAP";
/// The state contains all reasons and events as sentences. This format is only read.
const FORMAT_SENTENCES: u32 = 1;
const FORMAT: u32 = 2;
const HEADER: usize = 24;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{0}")]
    Io(#[from] io::Error),
    /// Written by a newer version of Howdah.
    #[error("it has format {0}, but this version of Howdah reads format {FORMAT} and older ones")]
    Newer(u32),
    #[error("{0}")]
    Damaged(&'static str),
}

fn index(meta: &SnapshotMeta) -> u64 {
    meta.last_log_id.map_or(0, |id| id.index)
}

fn name(meta: &SnapshotMeta) -> String {
    let (term, node) =
        meta.last_log_id.map_or((0, 0), |id| (id.leader_id.term, id.leader_id.node_id));
    format!("snap-{:020}-{term}-{node:016x}", index(meta))
}

/// The complete snapshots, the newest last. Removes incomplete ones if `clean`.
fn files(dir: &Path, clean: bool) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut found = Vec::new();
    for item in fs::read_dir(dir)? {
        let item = item?;
        let name = item.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix("snap-") else { continue };
        if name.ends_with(".tmp") {
            if clean {
                fs::remove_file(item.path())?;
            }
        } else if let Some(Ok(index)) = rest.split('-').next().map(str::parse) {
            found.push((index, item.path()));
        }
    }
    found.sort();
    Ok(found)
}

pub(super) fn encode(snapshot: &Snapshot) -> io::Result<Vec<u8>> {
    let form = SnapshotMetaForm::from(&snapshot.meta);
    let meta = postcard::to_vec(&form).map_err(io::Error::other)?;
    let mut bytes = Vec::with_capacity(HEADER + meta.len() + snapshot.snapshot.len() + 4);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&FORMAT.to_le_bytes());
    bytes.extend_from_slice(&u32::try_from(meta.len()).map_err(io::Error::other)?.to_le_bytes());
    bytes.extend_from_slice(&(snapshot.snapshot.len() as u64).to_le_bytes());
    bytes.extend_from_slice(&meta);
    bytes.extend_from_slice(&snapshot.snapshot);
    let sum = crc32fast::hash(&bytes);
    bytes.extend_from_slice(&sum.to_le_bytes());
    Ok(bytes)
}

pub(super) fn decode(bytes: &[u8]) -> Result<Snapshot, SnapshotError> {
    let truncated = SnapshotError::Damaged("it is truncated");
    let Some((body, sum)) = bytes.split_last_chunk::<4>() else { return Err(truncated) };
    if crc32fast::hash(body) != u32::from_le_bytes(*sum) {
        return Err(SnapshotError::Damaged("its checksum does not match"));
    }
    let Some((header, rest)) = body.split_first_chunk::<HEADER>() else { return Err(truncated) };
    if !header.starts_with(MAGIC) {
        return Err(SnapshotError::Damaged("it is not a snapshot"));
    }
    let mut u32_bytes = [0; 4];
    let mut u64_bytes = [0; 8];
    u32_bytes.copy_from_slice(&header[8..12]);
    let format = u32::from_le_bytes(u32_bytes);
    if !(FORMAT_SENTENCES..=FORMAT).contains(&format) {
        return Err(SnapshotError::Newer(format));
    }
    u32_bytes.copy_from_slice(&header[12..16]);
    u64_bytes.copy_from_slice(&header[16..24]);
    let meta_len = u32::from_le_bytes(u32_bytes) as usize;
    let wrong_length = SnapshotError::Damaged("it has an invalid length");
    let Some((meta, state)) = rest.split_at_checked(meta_len) else { return Err(wrong_length) };
    if state.len() as u64 != u64::from_le_bytes(u64_bytes) {
        return Err(wrong_length);
    }
    let undecodable = SnapshotError::Damaged("its metadata cannot be decoded");
    let Ok((form, rest)) = postcard::take_from_bytes::<SnapshotMetaForm>(meta) else {
        return Err(undecodable);
    };
    let Ok(meta) = SnapshotMeta::try_from(form) else { return Err(undecodable) };
    if !rest.is_empty() {
        return Err(wrong_length);
    }
    Ok(RaftSnapshot { meta, snapshot: state.to_vec() })
}

/// Makes `snapshot` durable, and then removes older ones.
pub fn write(dir: &Path, snapshot: &Snapshot) -> io::Result<()> {
    replace(&dir.join(name(&snapshot.meta)), &encode(snapshot)?, 0o600)?;
    // Another task may be writing a snapshot at the same time. Its incomplete file must remain, and it may already have
    // removed some of the older snapshots.
    for (older, path) in files(dir, false)? {
        if older < index(&snapshot.meta)
            && let Err(error) = fs::remove_file(path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Reads the newest snapshot when the store is opened. A damaged one is an error, because entries that it covers may
/// have been deleted from the log.
pub fn read_newest(dir: &Path) -> Result<Option<Snapshot>, SnapshotError> {
    match files(dir, true)?.pop() {
        Some((_, path)) => Ok(Some(decode(&fs::read(path)?)?)),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_with_a_flipped_bit_or_a_missing_end_is_rejected() {
        let meta = SnapshotMeta::default();
        let bytes = encode(&RaftSnapshot { meta, snapshot: b"{}".to_vec() }).unwrap();
        assert_eq!(decode(&bytes).unwrap().snapshot, b"{}");
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode(&damaged).is_err(), "accepted with bit {bit} flipped");
        }
        for len in 0..bytes.len() {
            assert!(decode(&bytes[..len]).is_err(), "accepted with only {len} bytes");
        }
    }

    #[test]
    fn incomplete_snapshots_are_removed_only_when_the_store_is_opened() {
        let dir = tempfile::tempdir().unwrap();
        let incomplete = dir.path().join("snap-99-1-1.tmp");
        fs::write(&incomplete, "half").unwrap();
        for index in [3, 12] {
            let leader_id = openraft::vote::leader_id_adv::LeaderId { term: 1, node_id: 2 };
            let meta = SnapshotMeta {
                last_log_id: Some(openraft::LogId { leader_id, index }),
                ..SnapshotMeta::default()
            };
            write(dir.path(), &RaftSnapshot { meta, snapshot: vec![7] }).unwrap();
        }
        assert!(incomplete.exists(), "another task may still be writing it");
        let newest = read_newest(dir.path()).unwrap().unwrap();
        assert_eq!(newest.meta.last_log_id.unwrap().index, 12);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
