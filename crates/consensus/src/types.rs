//! The type parameters of openraft, and the types of log entries and replies.
//!
//! Types of `howdah_core` are always encoded as JSON, so that an older member recognizes commands that it does not
//! support. Only the types around them are encoded with postcard, which omits the names of fields. A command remains
//! JSON until it is applied. An older member can therefore replicate an unknown command. When it must apply the
//! command, it stops with a message.

use std::collections::BTreeMap;
use std::fmt;

use howdah_core::{Command, Outcome};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::error::Category;

/// Maximum size of a gRPC message that is sent or accepted, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// A command in the log, encoded as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logged {
    json: Vec<u8>,
}

impl Logged {
    pub fn new(command: &Command) -> Result<Self, serde_json::Error> {
        Ok(Self { json: serde_json::to_vec(command)? })
    }

    /// Accepts any JSON, even a command that this member does not support.
    pub(crate) fn from_json(json: Vec<u8>) -> Self {
        Self { json }
    }

    pub(crate) fn json(&self) -> &[u8] {
        &self.json
    }

    /// Decodes the command. This fails if this version of Howdah does not support it.
    pub fn command(&self) -> Result<Command, UnknownCommand> {
        serde_json::from_slice(&self.json).map_err(|why| UnknownCommand::new(&self.json, &why))
    }

    /// Size of the JSON in bytes.
    pub(crate) fn len(&self) -> usize {
        self.json.len()
    }
}

/// A command that this version of Howdah does not support. Commands can contain secrets, so the message only contains
/// the name of the command and the position of the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name}{what} at byte {column}")]
pub struct UnknownCommand {
    /// The name, a colon and a space; empty if the JSON does not contain a plausible name.
    name: String,
    what: &'static str,
    column: usize,
}

impl UnknownCommand {
    /// A longer name is not shown.
    const NAME_MAX: usize = 40;

    fn new(json: &[u8], why: &serde_json::Error) -> Self {
        let object: Option<BTreeMap<String, IgnoredAny>> = serde_json::from_slice(json).ok();
        let name = object.into_iter().flatten().map(|(name, _)| name).next().unwrap_or_default();
        let is_name = name.len() <= Self::NAME_MAX && name.chars().all(|c| c.is_ascii_alphabetic());
        let what = match why.classify() {
            Category::Data => "unknown command or unknown contents",
            Category::Eof => "incomplete JSON",
            Category::Syntax | Category::Io => "invalid JSON",
        };
        let name = if is_name && !name.is_empty() { format!("{name}: ") } else { String::new() };
        Self { name, what, column: why.column() }
    }
}

// Commands can contain secrets, so neither `Debug` nor `Display` shows the contents.
impl fmt::Debug for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Logged({} bytes)", self.json.len())
    }
}

impl fmt::Display for Logged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command with {} bytes", self.json.len())
    }
}

/// The result of applying an entry; `None` for entries without a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply(pub Option<Outcome>);

/// A node of the group, as stored in the membership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Name of the member.
    pub member: String,
    /// `HOST:PORT` of the gRPC services.
    pub address: String,
}

openraft::declare_raft_types!(
    /// The type parameters of openraft.
    pub Types:
        D = Logged,
        R = Reply,
        NodeId = u64,
        Node = Peer,
);

/// Identifies a log entry by its index and the Raft leader that wrote it.
pub type LogId = openraft::alias::LogIdOf<Types>;
/// A Raft leader or candidate (term and node id), and whether a majority has voted for it.
pub type Vote = openraft::alias::VoteOf<Types>;
pub type Entry = openraft::alias::EntryOf<Types>;
/// Voters and learners, with the log entry that set them.
pub type StoredMembership = openraft::alias::StoredMembershipOf<Types>;
/// The last log entry that a snapshot covers, and the membership at that point.
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<Types>;
/// A snapshot of the state, encoded as JSON.
pub type Snapshot = openraft::alias::SnapshotOf<Types, Vec<u8>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_command_is_reported_with_its_name_but_without_its_contents() {
        let message = |json: &str| {
            let logged = Logged::from_json(json.as_bytes().to_vec());
            logged.command().unwrap_err().to_string()
        };
        let unknown = message(r#"{"Levitate":{"height":3}}"#);
        assert_eq!(unknown, "Levitate: unknown command or unknown contents at byte 11");
        for json in [
            r#"{"SetSecrets":{"secrets":"hunter2hunter2"}}"#,
            r#"{"SetSecrets":{"secrets":{"replication":"hunter2hunter2","rewind":["hunter2hunter2"]}}}"#,
            r#"{"hunter2hunter2":1}"#,
            r#"{"SetSecrets":{"secrets":{"replication":"hunter2hunter2"#,
            r#""hunter2hunter2""#,
        ] {
            let message = message(json);
            assert!(!message.contains("hunter2") && message.contains("byte"), "{message}");
        }
    }
}
