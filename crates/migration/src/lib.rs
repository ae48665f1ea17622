//! Moves a database in from another server (docs/migrate.md).
//!
//! The source serves an application. Before `--finish`, nothing here makes one of its statements fail, and each lock has a short
//! time limit. Each action can be repeated, also by another leader.

mod catalog;
mod checks;
mod compare;
mod database;
mod fence;
mod finish;
mod job;
mod later_checks;
mod notes;
mod schema;
mod side;
mod steps;
mod subscription;
mod watch;
mod way_back;
mod worker;

pub use checks::{Assessment, Precondition};
pub use fence::REOPEN_BY_HAND;
pub use howdah_pgdata::foreign::Conninfo;
pub use job::Job;
pub use side::MigrationError;
pub use subscription::removal_by_hand;
pub use way_back::{WAY_BACK, way_back_slot};
pub use worker::run;
