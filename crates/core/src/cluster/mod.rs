//! What all members agree on: the replicated state, the commands that change it, and the rules that they follow.

pub mod access_control;
pub mod activity;
pub(crate) mod apply;
pub mod backup;
pub mod command;
pub mod earlier;
pub mod election;
pub mod history;
pub mod lineage;
pub mod membership;
pub mod migration;
pub mod operation;
pub mod peer;
pub mod record;
pub mod recovery;
pub mod settings;
pub mod settings_history;
pub mod sites;
pub mod standby_cluster;
pub mod state;
pub mod succession;
pub mod sync;
pub mod tags;
pub mod upgrade;
pub mod voters;

pub use history::event::{Event, EventDetail, EventKind};

pub use access_control::{Audit, Token, TokenRole};
pub use command::{Command, Outcome, Rejection};
pub use election::eligibility::Ineligible;
pub use election::fitness::Unfit;
pub use lineage::{LogPosition, Timelines};
pub use operation::{AuditEnd, Operation, OperationError};
pub use record::*;
pub use settings::*;
pub use state::{ClusterState, SyncRecord, SyncState};
pub use tags::*;
