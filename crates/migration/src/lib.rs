//! Moves a database in from another server (docs/migrate.md).
//!
//! The source serves an application. Before `--finish`, nothing here makes one of its statements fail, and each lock has a short
//! time limit. Each action can be repeated, also by another leader.

mod assessment;
mod catalog;
mod checks;
mod claim;
mod compare;
mod database;
pub mod digest;
mod earlier;
mod environment;
mod exclusions;
mod facts;
mod fence;
mod finish;
mod first_copy;
mod job;
mod later_checks;
mod notes;
mod proof;
mod replication_checks;
mod rest;
mod rights;
mod roles;
mod schema;
mod script;
mod settings;
pub mod side;
mod snapshot;
mod steps;
mod subscription;
mod timeline;
mod trial;
mod watch;
mod way_back;
mod worker;

pub use assessment::{Assessment, Precondition};
pub use checks::Beginning;
pub use exclusions::Exclusions;
pub use fence::REOPEN_BY_HAND;
pub use howdah_pgdata::foreign::Conninfo;
pub use job::Job;
pub use schema::ENCODING;
pub use script::read_dump;
pub use side::MigrationError;
pub use subscription::removal_by_hand;
pub use way_back::{WAY_BACK, way_back_slot};
pub use worker::run;
