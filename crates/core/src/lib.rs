//! The rules of Howdah: the replicated state, the commands that change it, and the decisions of members.
//!
//! - `ClusterState::apply(index, Command) -> Outcome` is deterministic and total. A rejected command is an
//!   outcome, not an error, and changes nothing.
//! - `decide(&View) -> Decision` is total: missing or old information leads to the cautious decision. Every
//!   decision has a typed `Reason`, and an `Action` that depends on the lease names its epoch.
//!
//! The same code runs in production, golden scripts, simulation and model checker. It has no clock,
//! randomness, I/O or unordered iteration; `clippy.toml` and a test of the dependencies enforce that.

pub mod cluster;
pub mod forecast;
pub mod ids;
pub mod level;
pub mod member;
pub mod message;
pub mod options;
pub mod procedure;
pub mod progress;
pub mod provision;
pub mod report;
pub mod safety_rules;
pub mod stall;
pub mod status;
pub mod text;
pub mod timings;

// Short names for other crates. This crate names the layer of each import, so that the direction is visible.
pub use cluster::record::*;
pub use cluster::settings::*;
pub use cluster::tags::*;
pub use cluster::{
    Audit, AuditEnd, ClusterState, Command, Event, EventDetail, EventKind, Ineligible, LogPosition,
    Operation, OperationError, Outcome, Rejection, SyncRecord, SyncState, Timelines, Token,
    TokenRole,
};
pub use ids::*;
pub use level::FEATURE_LEVEL;
pub use member::action::{Action, Decision};
pub use member::reason::Reason;
pub use status::Problem;
pub use timings::*;
