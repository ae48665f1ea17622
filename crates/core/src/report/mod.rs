//! The reports about the cluster that users see.
//!
//! Each member publishes a [`MemberStatus`]. A [`ClusterView`] combines these with the replicated state, and yields
//! the [`ClusterReport`] and the preconditions of commands. gRPC, REST, the metrics, the proxy and the command line all
//! read these types. Nothing here gives a member the right to write.

mod authorities;
mod clients;
mod clocks;
mod cluster;
mod diagnosis;
mod facts;
mod left_behind;
mod names;
mod outage_watch;
pub mod overview;
mod preconditions;
pub mod problem;
mod progress;
mod prospect;
mod raft;
mod readiness;
mod removal;
mod restart;
mod sites;
mod standby_cluster;
mod status;
mod summary;
mod takeover;
mod view;
mod work;

pub use authorities::Authorities;
pub use clients::{
    Blocker, BlockerState, ClientHistory, ClientSession, Clients, HISTORY_POINTS, HISTORY_STEP,
};
pub use clocks::clock_problem;
pub use cluster::{
    ClusterReport, Lag, MemberReport, NotWritable, PendingChange, ScheduledOperation, Synchrony,
};
pub use diagnosis::{AppliedLog, ProblemReport, Severity, different_states};
pub use facts::{AgentFacts, FileFacts, Load, MemberFacts, Usage};
pub use left_behind::{LeftBehind, UnloggedTables};
pub(crate) use names::named;
pub use names::{Lease, MemberRole, MemberState, RaftRole, ReplicationState, ScheduledKind};
pub use outage_watch::{LocalEvidence, OpenOutage, OutageWatch};
pub use preconditions::{first_unmet, uncopied_slots};
pub use problem::{Detector, ProblemStore};
pub use progress::{Delay, DelayWatch, WalClock};
pub use prospect::{Prospect, Takeover};
pub use raft::{GroupNode, RaftStatus, Voters};
pub use readiness::{Readiness, ReadinessHistory};
pub use removal::Removal;
pub use restart::{RestartConditions, RestartOrder};
pub use status::{BackupFacts, MemberStatus, ProxyReport, ReceivedStatus, WalSender};
pub use summary::{Level, Situation, Summary};
pub use takeover::Obstacle;
pub use view::ClusterView;

pub use crate::message::ProblemCode;

/// A fact that another process has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported<T> {
    Known(T),
    /// Only its text is available: the control API and version 0.1.0 send texts, and a newer version can send a fact
    /// that this one does not know.
    Text(String),
}

impl<T> Reported<T> {
    pub fn known(&self) -> Option<&T> {
        match self {
            Self::Known(fact) => Some(fact),
            Self::Text(_) => None,
        }
    }
}

impl<T> Default for Reported<T> {
    fn default() -> Self {
        Self::Text(String::new())
    }
}

impl<T: std::fmt::Display> std::fmt::Display for Reported<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Known(fact) => fact.fmt(f),
            Self::Text(text) => f.write_str(text),
        }
    }
}
