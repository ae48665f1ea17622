//! What an operator requests, and what the member that does the work reports.

use howdah_core::cluster::backup::Target;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Order {
    pub database: String,
    /// As in SQL. Without any, the whole database is restored.
    pub tables: Vec<String>,
    pub into: Option<String>,
    /// By default, the moment before the objects were dropped or truncated.
    pub target: Option<Target>,
    /// The label of the backup.
    pub from: Option<String>,
    /// The name of a store; empty for the best one.
    pub store: String,
    pub accept_gap: bool,
    pub dry_run: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Report {
    Progress(String),
    Text(String),
    Done(Outcome),
    Failed(String),
}

/// The output for programs. Fields may be added, but not renamed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub member: String,
    pub backup: Option<String>,
    /// The time of the commit that has dropped or truncated the objects.
    pub lost_at: Option<String>,
    pub tables: Vec<RestoredTable>,
    /// The other objects that were created.
    pub objects: Vec<String>,
    /// The foreign keys that the present rows violate.
    pub not_valid: Vec<String>,
    /// All sentences that were reported.
    pub messages: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoredTable {
    pub name: String,
    pub rows: u64,
}
