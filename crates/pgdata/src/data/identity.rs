//! The identity file beside the data directory: data id, promise and floor.
//!
//! The agent saves a promise before it takes effect. Unless the data directory is a mount point,
//! the file is on the same file system as the data, so that it belongs to the data even if a volume
//! is exchanged or restored. It is outside the data directory, so that a copy or rewind cannot
//! replace it with another member's file.
//!
//! The file is replaced atomically and durably. If it is missing or corrupt, the caller generates a
//! new data id, and takes the promise from the file's copy ([`save_copy`]), if there is one.

use std::path::{Path, PathBuf};

use howdah_core::DataId;
use howdah_core::member::Identity;

use crate::data::SideFile;
use crate::files::{self, FileError};

const MAGIC: &[u8; 8] = b"HOWDAHID";
const FORMAT: u32 = 1;
const HEADER: usize = 16;
/// Name of the file that [`save_copy`] writes.
pub const COPY: &str = "identity";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// The file does not exist: Howdah has never used this data directory, or the file was lost.
    Missing,
    /// A newer version of Howdah wrote the file. It must not be replaced, because it contains a
    /// promise.
    Newer {
        format: u32,
    },
    Corrupt {
        why: String,
    },
    Valid(Identity),
}

pub fn path(data_dir: &Path) -> PathBuf {
    SideFile::Identity.path(data_dir)
}

/// Loads the identity. A corrupt file is not an error; only an I/O failure is.
pub fn load(data_dir: &Path) -> Result<Loaded, FileError> {
    Ok(match files::read_if_there(&path(data_dir))? {
        None => Loaded::Missing,
        Some(bytes) if format(&bytes).is_some_and(|format| format > FORMAT) => {
            Loaded::Newer { format: format(&bytes).unwrap_or_default() }
        }
        Some(bytes) => match decode(&bytes) {
            Ok(identity) => Loaded::Valid(identity),
            Err(why) => Loaded::Corrupt { why },
        },
    })
}

/// Saves the identity durably.
pub fn save(identity: &Identity, data_dir: &Path) -> Result<(), FileError> {
    files::write_atomic(&path(data_dir), &encode(identity), 0o600)
}

/// Saves a copy in `dir`, which should be on another volume than the data. If the data is restored together with its
/// identity file, the copy reveals this at the next start. The copy is not synced, so it can be older than the file
/// after a power failure, but never newer.
pub fn save_copy(identity: &Identity, dir: &Path) -> Result<(), FileError> {
    files::overwrite(&dir.join(COPY), &encode(identity), 0o600)
}

/// The copy that was last saved in `dir`; `None` if it is missing, incomplete or from a newer version.
pub fn load_copy(dir: &Path) -> Result<Option<Identity>, FileError> {
    Ok(files::read_if_there(&dir.join(COPY))?.and_then(|bytes| decode(&bytes).ok()))
}

pub(crate) fn encode(identity: &Identity) -> Vec<u8> {
    let body = serde_json::to_vec(identity).expect("a struct of integers always becomes JSON");
    let length = u32::try_from(body.len()).expect("the body is a few hundred bytes");
    let mut bytes = Vec::with_capacity(HEADER + body.len() + 4);
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&FORMAT.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(&body);
    bytes.extend_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

/// The format in the header of an identity file. Its place is the same in all formats.
fn format(bytes: &[u8]) -> Option<u32> {
    let (magic, rest) = bytes.split_first_chunk::<8>()?;
    (magic == MAGIC).then_some(u32::from_le_bytes(*rest.first_chunk()?))
}

pub(crate) fn decode(bytes: &[u8]) -> Result<Identity, String> {
    if bytes.len() < HEADER + 4 || &bytes[..8] != MAGIC {
        return Err("it does not start like an identity file".to_owned());
    }
    let word = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
    let length = usize::try_from(word(12)).unwrap_or(usize::MAX);
    if bytes.len() - HEADER - 4 != length {
        let expected = length.saturating_add(HEADER + 4);
        return Err(format!("it has {} bytes instead of {expected}", bytes.len()));
    }
    let end = HEADER + length;
    if crc32fast::hash(&bytes[..end]) != word(end) {
        return Err("its checksum does not match".to_owned());
    }
    if word(8) != FORMAT {
        return Err(format!("it has format {}, but this version reads format {FORMAT}", word(8)));
    }
    let identity: Identity =
        serde_json::from_slice(&bytes[HEADER..end]).map_err(|e| e.to_string())?;
    if identity.data_id == DataId(0) {
        return Err("it contains no data id".to_owned());
    }
    Ok(identity)
}

/// A random id for the contents of a data directory. Zero means "none" and is never returned.
pub fn random_data_id() -> DataId {
    DataId(rand::random_range(1..=u64::MAX))
}

#[cfg(test)]
mod tests {
    use howdah_core::{ClusterId, Epoch, Lsn, Position, Timeline};

    use super::*;

    fn sample() -> Identity {
        Identity {
            data_id: DataId(0xfeed),
            group: ClusterId(5),
            promise: Epoch(7),
            foreign: Timeline(4),
            standby: true,
            written_by_hand: true,
            lost_wal: true,
            origin: howdah_core::member::Origin::Other,
            floor: Position { timeline: Timeline(3), lsn: Lsn(0x0300_0148) },
            saves: 6,
            ..Identity::default()
        }
    }

    #[test]
    fn newer_format_is_not_reported_as_corrupt() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("main");
        let newer = [MAGIC.as_slice(), &(FORMAT + 1).to_le_bytes(), b"any contents"].concat();
        std::fs::write(path(&data_dir), newer).unwrap();
        assert_eq!(load(&data_dir).unwrap(), Loaded::Newer { format: FORMAT + 1 });
    }

    #[test]
    fn saved_identity_is_loaded_unchanged() {
        let parent = tempfile::tempdir().unwrap();
        let data_dir = parent.path().join("main");
        assert_eq!(load(&data_dir).unwrap(), Loaded::Missing);
        for identity in [sample(), Identity::new(random_data_id(), Epoch(9))] {
            save(&identity, &data_dir).unwrap();
            assert_eq!(load(&data_dir).unwrap(), Loaded::Valid(identity));
        }
        assert!(!data_dir.exists(), "the file must be beside the directory");
    }

    #[test]
    fn truncation_and_bit_flips_are_detected() {
        let valid = encode(&sample());
        for length in 0..valid.len() {
            assert!(
                decode(&valid[..length]).is_err(),
                "accepted after truncation to {length} bytes"
            );
        }
        for at in 0..valid.len() {
            let mut flipped = valid.clone();
            flipped[at] ^= 0x10;
            assert!(decode(&flipped).is_err(), "accepted with a flipped bit in byte {at}");
        }
        assert!(decode(&[valid.clone(), vec![0]].concat()).is_err());
        assert!(decode(&vec![0; valid.len()]).is_err());
    }
}
