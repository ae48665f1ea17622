//! What a member knows about the others.
//!
//! Each member publishes a [`MemberStatus`]. A [`ClusterView`] combines these with the replicated state. Nothing here gives a
//! member the right to write.

mod authorities;
mod cascade;
mod clients;
mod clocks;
mod facts;
mod left_behind;
mod long_work;
mod member_report;
mod names;
mod outage_watch;
mod own_settings;
pub mod problem;
mod progress;
mod proxies;
mod raft;
mod readiness;
mod restart;
mod sent;
mod view;
mod work;

pub use authorities::Authorities;
pub use cascade::cascade_problem;
pub use clients::{
    Blocker, BlockerState, ClientHistory, ClientSession, Clients, HISTORY_POINTS, HISTORY_STEP,
};
pub use clocks::clock_problem;
pub use facts::{
    AgentFacts, Failback, FailbackStage, FileFacts, Load, MemberFacts, MigrationProgress, Usage,
};
pub use left_behind::{LeftBehind, UnloggedTables};
pub use long_work::{LongWork, WorkKind};
pub use member_report::{Lag, MemberReport, PendingChange};
pub(crate) use names::named;
pub use names::{Lease, MemberRole, MemberState, RaftRole, ReplicationState, ScheduledKind};
pub use outage_watch::{LocalEvidence, OpenOutage, OutageWatch};
pub use own_settings::{
    OwnSettings, OwnValue, SettingDifference, SettingDifferences, SettingSource,
};
pub use problem::ProxyFault;
pub use problem::{Detector, Problem, ProblemStore};
pub use progress::{Delay, DelayWatch, WalClock};
pub use proxies::{KnownProxies, ProxyFacts, ProxySelfReport, ProxyState};
pub use raft::{GroupNode, RaftStatus, Voters};
pub use readiness::{Readiness, ReadinessHistory};
pub use restart::{RestartConditions, RestartOrder};
pub use sent::{
    BackupFacts, CopyProgress, MemberStatus, ProxyReport, ReceivedStatus, StoreFacts, WalSender,
};
pub use view::{ClusterView, NotWritable};

/// A fact that another process has reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reported<T> {
    Known(T),
    /// Only its text is available: the control API sends texts, and a newer version can send a fact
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
