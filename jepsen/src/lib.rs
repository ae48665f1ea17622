//! The chaos test: it injects faults into a cluster of the built program while clients record their
//! operations, and then searches these histories for anomalies.
//!
//! - [`workload`], [`client`], [`clients`] and [`record`]: the clients, and how they record their
//!   operations
//! - [`nemesis`] and [`schedule`]: the faults, and their order
//! - [`history`], [`check`] and [`verdicts`]: the histories and their checkers, which are pure
//!   functions
//! - [`consistency`] and [`replicated_state`]: checks of the servers after the last fault
//! - [`run`], [`campaign`] and [`shrink`]: one run, many runs, and the reduction of a schedule that
//!   fails
//! - [`plain`]: the same test with one PostgreSQL server, as a control

// tier: gate

mod backups;
pub mod campaign;
pub mod check;
pub mod client;
pub mod clients;
pub mod consistency;
mod consumer;
pub mod diagnostics;
pub mod history;
pub mod nemesis;
pub mod plain;
pub mod progress;
pub mod record;
pub mod replicated_state;
pub mod report;
pub mod run;
pub mod schedule;
pub mod shrink;
pub mod verdicts;
pub mod workload;
