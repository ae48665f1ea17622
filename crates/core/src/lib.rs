//! The rules of Howdah: the replicated state, the commands that change it, and the decisions of members.
//!
//! - `ClusterState::apply(index, Command) -> Outcome` is deterministic and total. A rejected command is an
//!   outcome, not an error, and changes nothing.
//! - `decide(&View) -> Decision` is total: missing or old information leads to the cautious decision. Every
//!   decision has a typed `Reason`, and an `Action` that depends on the lease names its epoch.
//!
//! The same code runs in production, golden scripts, simulation and model checker. It has no clock,
//! randomness, I/O or unordered iteration; `clippy.toml` and a test of the dependencies enforce that.

mod cluster;
mod compat;
pub mod ids;
pub mod member;
pub mod message;
pub mod operation;
pub mod options;
pub mod procedure;
pub mod provision;
pub mod report;
pub mod safety_rules;
pub mod stall;
pub mod text;
pub mod timings;

// The folders arrange the source. Code imports their modules from here.
pub use cluster::{
    access_control, backup, command, election, eligibility, event, incident, journal, level,
    lineage, membership, protection, record, recovery, schedule, settings, settings_history, sites,
    standby_cluster, state, succession, support, sync, upgrade, voters,
};
pub use compat::format1;
pub use member::decide::{self, decide};
pub use member::{action, cascade, reason, source, view};
pub use report::problem;

pub use access_control::{Audit, Token, TokenRole};
pub use action::{Action, Decision};
pub use command::{Command, Outcome, Rejection};
pub use eligibility::Ineligible;
pub use event::{Event, EventDetail, EventKind};
pub use ids::*;
pub use level::FEATURE_LEVEL;
pub use lineage::{LogPosition, Timelines};
pub use operation::{AuditEnd, Operation, OperationError};
pub use problem::Problem;
pub use reason::Reason;
pub use record::*;
pub use settings::*;
pub use state::{ClusterState, SyncRecord, SyncState};
pub use timings::*;
