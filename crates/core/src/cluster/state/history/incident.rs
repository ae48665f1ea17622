//! What has happened to one member's PostgreSQL. The log records it, so that every member can show it afterwards.

use serde::{Deserialize, Serialize};

use crate::ids::{Lsn, MemberName, Position};
use crate::text::{Diagnostic, clip};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Incident {
    /// PostgreSQL has ended, although Howdah did not stop it.
    ServerEnded(Diagnostic),
    Rewound {
        fork: Position,
    },
    Copied {
        from: MemberName,
        why: CopyReason,
    },
    /// The leader has received no status from the member for `ttl`.
    Unreachable,
    Returned,
    /// The guard has killed PostgreSQL at the deadline of the lease.
    LeaseExpired,
    /// The agent has killed PostgreSQL, for this reason.
    Killed(Diagnostic),
    ScriptFailed {
        /// The last part of its key in the configuration.
        script: String,
        cause: Diagnostic,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyReason {
    Empty,
    Incomplete,
    Requested,
    WrittenOutside,
    Unusable(CloneCause),
}

impl Incident {
    /// The incident with PostgreSQL's words escaped and shortened.
    #[must_use]
    pub fn clipped(mut self) -> Self {
        if let Self::ScriptFailed { script, .. } = &mut self {
            clip(script);
        }
        if let Self::ServerEnded(cause)
        | Self::Killed(cause)
        | Self::ScriptFailed { cause, .. }
        | Self::Copied {
            why: CopyReason::Unusable(CloneCause::Damaged(cause) | CloneCause::WalDoesNotFit(cause)),
            ..
        } = &mut self
        {
            clip(&mut cause.0);
        }
        self
    }
}

/// Why a member copies data although it has some.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloneCause {
    /// PostgreSQL reports this about the data.
    Damaged(Diagnostic),
    /// The end of the WAL on disk cannot be read.
    UnreadableWal,
    /// The data has diverged at this position, and pg_rewind cannot be used.
    CannotRewind {
        fork: Position,
    },
    /// The leader no longer has the WAL that this member needs.
    WalRemoved {
        from: Lsn,
    },
    /// PostgreSQL reports this about the leader's WAL.
    WalDoesNotFit(Diagnostic),
    /// A rewind or a comparison of the WAL gets no connection, and the leader's commits wait for a standby.
    LeaderIsFull,
    /// The data belongs to another major version than the cluster.
    OtherVersion,
    /// The source of a standby cluster has continued without a part of the data's WAL.
    AbandonedBySource,
    PromotedByHand,
}
