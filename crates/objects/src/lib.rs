//! Restores a database or some of its tables into the running cluster (docs/restore.md).
//!
//! Nothing here overwrites a row or ends a session. Until one transaction commits, clients see no change.

mod archive;
mod beside;
mod changed_since;
mod changes;
mod contents;
mod database;
mod database_search;
mod foreign_keys;
mod job;
mod load;
mod missing;
mod names;
mod order;
mod past;
mod private_server;
mod result;
mod rows;
mod scripts;
mod selection;
mod steps;
mod table_search;
mod tables;
pub mod tunnel;
mod views;

pub use contents::read_list;
pub use order::{Order, Outcome, Report, RestoredTable};
pub use steps::start;
