//! The rules of Howdah: the replicated state, the commands that change it, and the decisions of members.
//!
//! - `ClusterState::apply(index, Command) -> Outcome` is deterministic and total. A rejected command is an
//!   outcome, not an error, and changes nothing.
//! - `decide(&View) -> Decision` is total: missing or old information leads to the cautious decision. Every
//!   decision has a typed `Reason`, and an `Action` that depends on the lease names its epoch.
//!
//! The same code runs in production, golden scripts, simulation and model checker. It has no clock,
//! randomness, I/O or unordered iteration; `clippy.toml` and a test of the dependencies enforce that.

pub mod access_control;
pub mod action;
mod apply;
pub mod backup;
pub mod cascade;
pub mod command;
pub mod decide;
pub mod election;
pub mod eligibility;
pub mod event;
pub mod format1;
pub mod ids;
pub mod incident;
pub mod lineage;
pub mod member;
pub mod membership;
pub mod message;
pub mod operation;
pub mod problem;
pub mod reason;
pub mod record;
pub mod safety_rules;
pub mod schedule;
pub mod settings;
pub mod settings_history;
pub mod state;
pub mod sync;
pub mod view;

pub use access_control::{Audit, Token, TokenRole};
pub use action::{Action, Decision};
pub use command::{Command, Outcome, Rejection};
pub use decide::decide;
pub use eligibility::Ineligible;
pub use event::{Event, EventDetail, EventKind};
pub use ids::*;
pub use lineage::{LogPosition, Timelines};
pub use operation::{AuditEnd, Operation, OperationError};
pub use problem::Problem;
pub use reason::Reason;
pub use record::*;
pub use settings::*;
pub use state::{ClusterState, SyncRecord, SyncState};

/// The highest feature level that this version supports.
///
/// A new command, a new variant of a stored enum, or a changed rule in `apply` needs a new level: members
/// use it only when `ClusterState::feature_level` shows that all members support it.
///
/// Version 0.1.0 has level 1, and the present one has level 2 (`format1::TYPED_FACTS`).
pub const FEATURE_LEVEL: u32 = 2;
