//! Checks the records of a store when it is opened.

use std::fmt::Display;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::checksum::{RecordError, decode_record};
use super::database::Contents;
use super::format::VoteForm;
use super::format1;
use super::hwm::HighWaterMark;
use super::log::{EntryError, decode_entry};
use super::open::Identity;
use crate::types::{LogId, Vote};

/// Names of the records that are not log entries.
pub const IDENTITY: &str = "identity";
pub const PROGRESS: &str = "progress";
/// Only in format 1. Now, the progress contains the vote.
pub const VOTE: &str = "vote";

/// The record that each transaction writes. It is encoded without field names; see `format`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Progress {
    /// Number of the transaction.
    pub transaction: u64,
    #[serde(with = "super::format::optional_vote")]
    pub vote: Option<Vote>,
    /// All entries up to this one were deleted; a snapshot covers them.
    #[serde(with = "super::format::optional_log_id")]
    pub purged: Option<LogId>,
    /// The last entry that this node knew to be committed. An older value is harmless.
    #[serde(with = "super::format::optional_log_id")]
    pub committed: Option<LogId>,
}

/// Why a store is rejected.
#[derive(Debug, thiserror::Error)]
pub enum Rejection {
    /// Written by a newer version of Howdah.
    #[error("{0}")]
    Newer(String),
    #[error("{0}")]
    Damaged(String),
    /// All records are intact, but the last acknowledged ones are missing.
    #[error("the last {what} should be {acknowledged}, but is {found}")]
    TailMissing { what: &'static str, acknowledged: String, found: String },
}

impl Rejection {
    fn tail_missing(
        what: &'static str,
        acknowledged: Option<impl Display>,
        found: Option<impl Display>,
    ) -> Self {
        let acknowledged =
            acknowledged.map_or("missing".to_owned(), |position| position.to_string());
        let found = found.map_or("missing".to_owned(), |position| position.to_string());
        Self::TailMissing { what, acknowledged, found }
    }
}

/// What an intact store contains.
#[derive(Debug)]
pub struct Checked {
    pub identity: Identity,
    pub progress: Progress,
    pub last: Option<LogId>,
}

fn record<T: DeserializeOwned>(contents: &Contents, name: &str) -> Result<Option<T>, Rejection> {
    let Some(record) = contents.named.get(name) else { return Ok(None) };
    decode_record(name.as_bytes(), record).map(Some).map_err(|why| {
        let text = format!("its {name}: {why}");
        // A record of a newer version is not damaged, because that version can read it.
        match why {
            RecordError::Version(_) => Rejection::Newer(text),
            _ => Rejection::Damaged(text),
        }
    })
}

fn identity(contents: &Contents, node_id: u64) -> Result<Identity, Rejection> {
    let json: String = record(contents, IDENTITY)?
        .ok_or_else(|| Rejection::Damaged("its identity is missing".to_owned()))?;
    let identity: Identity = serde_json::from_str(&json)
        .map_err(|why| Rejection::Damaged(format!("its identity: {why}")))?;
    if identity.node_id != node_id {
        let text = "`hwm` and the log belong to different nodes".to_owned();
        return Err(Rejection::Damaged(text));
    }
    Ok(identity)
}

/// Checks that the log has no gaps and contains the entry `acknowledged`. Returns its last entry.
pub fn log(
    records: &[(u64, Vec<u8>)],
    purged: Option<LogId>,
    acknowledged: Option<LogId>,
) -> Result<Option<LogId>, Rejection> {
    let mut last = purged;
    let mut is_complete = acknowledged.is_none() || acknowledged == purged;
    for (index, record) in records {
        let index = *index;
        // No entry can follow the one with the highest possible index.
        let expected = last.map_or(0, |id| id.index.saturating_add(1));
        if index != expected || last.is_some_and(|last| last.index == index) {
            return Err(Rejection::Damaged(format!(
                "its log has a gap: expected entry {expected}, found entry {index}"
            )));
        }
        let entry = decode_entry(index, record).map_err(|error| match error {
            EntryError::Record { why: RecordError::Version(_), .. } => {
                Rejection::Newer(error.to_string())
            }
            _ => Rejection::Damaged(error.to_string()),
        })?;
        if last.is_some_and(|last| last.leader_id > entry.log_id.leader_id) {
            return Err(Rejection::Damaged(format!(
                "log entry {index} was written by an older leader than the entry before it"
            )));
        }
        last = Some(entry.log_id);
        is_complete |= last == acknowledged;
    }
    if is_complete {
        Ok(last)
    } else {
        Err(Rejection::tail_missing("log entry", acknowledged, last))
    }
}

/// The number of the last transaction in the database.
pub fn last_transaction(contents: &Contents) -> Result<u64, Rejection> {
    Ok(record::<Progress>(contents, PROGRESS)?.unwrap_or_default().transaction)
}

pub fn current(contents: &Contents, mark: &HighWaterMark) -> Result<Checked, Rejection> {
    let identity = identity(contents, mark.node_id)?;
    let progress: Progress = record(contents, PROGRESS)?.unwrap_or_default();
    if progress.transaction < mark.transaction {
        let acknowledged = mark.transaction;
        let found = progress.transaction;
        return Err(Rejection::tail_missing("transaction", Some(acknowledged), Some(found)));
    }
    let last = log(&contents.log, progress.purged, None)?;
    Ok(Checked { identity, progress, last })
}

/// Checks a store of format 1, and completes an interrupted purge.
pub fn format1(contents: &mut Contents, mark: &format1::Mark) -> Result<Checked, Rejection> {
    let identity = identity(contents, mark.node_id)?;
    let vote = record::<VoteForm>(contents, VOTE)?.map(Vote::from);
    if vote.partial_cmp(&mark.vote).is_none_or(|order| order.is_lt()) {
        return Err(Rejection::tail_missing("vote", mark.vote, vote));
    }
    contents.log.retain(|(index, _)| mark.purged.is_none_or(|purged| *index > purged.index));
    let last = log(&contents.log, mark.purged, mark.last)?;
    let progress =
        Progress { transaction: 1, vote, purged: mark.purged, committed: mark.committed };
    Ok(Checked { identity, progress, last })
}
