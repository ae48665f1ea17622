//! What all tasks of a member share: the replicated log, the status of the members, the problems, and the supervisor of
//! the background tasks. Nothing here needs a local PostgreSQL.

pub mod clock;
mod group;
mod handle;
mod journal;
mod local_commands;
mod long_work;
mod member_commands;
mod observations;
mod peers;
mod problems;
mod procedures;
pub mod proxy_reports;
mod recorded;
pub mod secrets;
pub mod separate_proxies;
mod statuses;
mod supervisor;
mod tasks;
mod waiting;

pub use handle::{NodeHandle, NotApplied, Proposer};
pub use local_commands::{LocalCommand, LocalCommands, PendingCommand, TASK_LIMIT};
pub use long_work::Delay;
pub use problems::Problems;
pub use statuses::{OwnLease, StatusStore};
pub use supervisor::Supervisor;
pub use waiting::{Changes, Seen};
