//! What has happened to one member's PostgreSQL. The log records it, so that every member can show it afterwards.

use serde::{Deserialize, Serialize};

use crate::ids::{MemberName, Position};
use crate::level::levels;
use crate::reason::{CloneCause, Diagnostic, Reason};
use crate::text::clip;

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

levels!(enum Incident {
    V0_2_0: [ServerEnded, Rewound, Copied { why }],
    V0_3_0: [Unreachable, Returned, LeaseExpired, Killed, ScriptFailed],
});

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyReason {
    Empty,
    Incomplete,
    Requested,
    WrittenOutside,
    Unusable(CloneCause),
}

levels!(enum CopyReason {
    V0_2_0: [Empty, Incomplete, Requested, WrittenOutside, Unusable(cause)],
});

impl Incident {
    /// What is recorded if the job succeeds that begins for this reason, while `leader` leads.
    pub fn of_job(reason: &Reason, leader: &MemberName) -> Option<Self> {
        let (from, why) = match reason {
            Reason::Rewinds(fork) => return Some(Self::Rewound { fork: *fork }),
            Reason::ClonesEmpty(from) => (from, CopyReason::Empty),
            Reason::ClonesIncomplete(from) => (from, CopyReason::Incomplete),
            Reason::ClonesOnRequest(from) => (from, CopyReason::Requested),
            Reason::ClonesUnknownTimeline(_) => (leader, CopyReason::WrittenOutside),
            Reason::ClonesAfterFailure { from, cause } => {
                (from, CopyReason::Unusable(cause.clone()))
            }
            _ => return None,
        };
        Some(Self::Copied { from: from.clone(), why })
    }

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
