//! The part of `crate::fuzzing` that decodes the files of the store.

use openraft::EntryPayload;
use openraft::vote::leader_id_adv::LeaderId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::check::{self, IDENTITY, PROGRESS, Progress};
use super::checksum::{RECORD_VERSION, decode_record, encode_record};
use super::format::EntryForm;
use super::hwm::{self, Slot};
use super::log::{decode_entry, log_key};
use super::{recent, snapshot};
use crate::types::{Entry, LogId, Logged};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The log entry with index 7.
    Entry,
    /// Vote, committed and deleted entries.
    Progress,
    /// A record that contains JSON.
    Identity,
    Snapshot,
    /// One slot of the file `hwm`.
    HighWaterMark,
    /// A transaction in the file `recent`.
    Recent,
}

/// Index of [`Kind::Entry`].
const INDEX: u64 = 7;

/// Decodes `bytes`, and encodes the result again.
///
/// # Errors
/// Why the bytes are rejected.
pub fn reencode(kind: Kind, bytes: &[u8]) -> Result<Vec<u8>, String> {
    match kind {
        Kind::Entry => {
            let entry = decode_entry(INDEX, bytes).map_err(|error| error.to_string())?;
            encode_record(&log_key(INDEX), &EntryForm::from(&entry))
                .map_err(|error| error.to_string())
        }
        Kind::Progress => record::<Progress>(PROGRESS.as_bytes(), bytes),
        Kind::Identity => record::<String>(IDENTITY.as_bytes(), bytes),
        Kind::Recent => record::<recent::Transaction>(&recent::key(1), bytes),
        Kind::Snapshot => {
            let snapshot = snapshot::decode(bytes).map_err(|error| error.to_string())?;
            snapshot::encode(&snapshot).map_err(|error| error.to_string())
        }
        Kind::HighWaterMark => {
            let slot = bytes.try_into().map_err(|_| "a slot has 512 bytes".to_owned())?;
            match hwm::decode(slot).map_err(|error| error.to_string())? {
                Slot::Current(mark) => {
                    hwm::encode(&mark, true).map(Vec::from).map_err(|error| error.to_string())
                }
                Slot::Format1(_) => Err("this format is only read".to_owned()),
            }
        }
    }
}

fn record<T: Serialize + DeserializeOwned>(key: &[u8], bytes: &[u8]) -> Result<Vec<u8>, String> {
    let value: T = decode_record(key, bytes).map_err(|error| error.to_string())?;
    encode_record(key, &value).map_err(|error| error.to_string())
}

/// Adds a valid checksum to any contents, as a faulty writer would.
pub fn with_checksum(kind: Kind, bytes: &[u8]) -> Vec<u8> {
    let mut whole = bytes.to_vec();
    let key = match kind {
        Kind::Entry => log_key(INDEX).to_vec(),
        Kind::Progress => PROGRESS.as_bytes().to_vec(),
        Kind::Identity => IDENTITY.as_bytes().to_vec(),
        Kind::Recent => recent::key(1),
        Kind::Snapshot => Vec::new(),
        Kind::HighWaterMark => {
            whole.resize(hwm::SLOT - 4, 0);
            Vec::new()
        }
    };
    if key.is_empty() {
        let sum = crc32fast::hash(&whole);
        whole.extend_from_slice(&sum.to_le_bytes());
        return whole;
    }
    whole.insert(0, RECORD_VERSION);
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&key);
    hasher.update(&whole);
    whole.extend_from_slice(&hasher.finalize().to_le_bytes());
    whole
}

/// Index and term of a log entry that node 1 has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryId {
    pub index: u64,
    pub term: u64,
}

fn log_id(id: EntryId) -> LogId {
    LogId { leader_id: LeaderId { term: id.term, node_id: 1 }, index: id.index }
}

/// Checks a log with these entries, and returns the last one. All entries up to `purged` were deleted, and the entry
/// `acknowledged` was on disk.
///
/// # Errors
/// Why the log is rejected.
pub fn read_log(
    entries: &[EntryId],
    purged: Option<EntryId>,
    acknowledged: Option<EntryId>,
) -> Result<Option<EntryId>, String> {
    let mut records = Vec::new();
    for id in entries {
        let payload = EntryPayload::Normal(Logged::from_json(b"{}".to_vec()));
        let entry = Entry { log_id: log_id(*id), payload };
        let record = encode_record(&log_key(id.index), &EntryForm::from(&entry))
            .map_err(|error| error.to_string())?;
        records.push((id.index, record));
    }
    let last = check::log(&records, purged.map(log_id), acknowledged.map(log_id));
    let last = last.map_err(|rejection| rejection.to_string())?;
    Ok(last.map(|id| EntryId { index: id.index, term: id.leader_id.term }))
}
