//! Tokens and the audit log: who may do what without a certificate, and who did what.
//!
//! The replicated log contains only the hashes of tokens. An operator's command is recorded before it is carried out,
//! and its end is recorded once. Only a command for a single member is also carried out if it cannot be recorded.

use serde::{Deserialize, Serialize};

use crate::cluster::{AuditEnd, Operation};
use crate::ids::{MemberName, WallTime};
use crate::text::clip;

/// Limit for the tokens of a cluster: every request with a token is compared with all of them.
pub const TOKENS_MAX: usize = 256;
/// Entries of the audit log that are kept.
pub const AUDITS_KEPT: usize = 1000;

/// What a person or program may do. Each role includes the permissions of the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TokenRole {
    /// Reads.
    Viewer,
    /// Changes the leader, restarts PostgreSQL, switches maintenance mode.
    Operator,
    /// Manages tokens, changes passwords, and compares the members' logs.
    Admin,
}

impl TokenRole {
    pub fn word(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }

    pub fn of(word: &str) -> Option<Self> {
        [Self::Viewer, Self::Operator, Self::Admin].into_iter().find(|role| role.word() == word)
    }
}

/// A bearer token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    #[serde(rename = "right")]
    pub role: TokenRole,
    /// SHA-256 of the complete token, in lower-case hexadecimal.
    pub hash: String,
    /// The principal that created it.
    pub by: String,
    pub made: WallTime,
    /// `None`: valid until it is revoked.
    pub expires: Option<WallTime>,
}

/// An entry of the audit log: one operator's command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Audit {
    /// Random number that connects the start and the end of a command.
    pub id: u64,
    pub at: WallTime,
    /// The principal: role, name and method of authentication.
    pub who: String,
    /// The client's address.
    pub from: String,
    /// The member that received the command.
    pub through: MemberName,
    #[serde(rename = "what")]
    pub operation: Operation,
    /// `None`: the command has not ended, or its end could not be recorded.
    pub end: Option<AuditEnd>,
}

impl Audit {
    /// Limits the length of all texts, and escapes control characters, because clients choose some of the texts.
    pub(crate) fn clipped(mut self) -> Self {
        for text in [&mut self.who, &mut self.from, &mut self.through.0] {
            clip(text);
        }
        self.operation.names_mut().into_iter().for_each(clip);
        self.end = None;
        self
    }
}
