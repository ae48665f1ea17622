//! What [`LocalPostgres`](crate::local::LocalPostgres) needs to know of the crates above it: the cluster, and the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use howdah_core::{ClusterState, Lsn, MemberName};
use howdah_transfer::Incoming;
use tokio::sync::mpsc;

/// How PostgreSQL reaches Howdah's own archive. It is empty if `backup` is not configured.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// The parameters with which PostgreSQL archives WAL. They override the member's.
    pub parameters: BTreeMap<String, String>,
    /// Used unless the parameters contain one.
    pub restore_command: Option<String>,
    /// Reads the archive that `backup.bootstrap.follow` names.
    pub source_restore_command: Option<String>,
}

/// The cluster, as this member knows it now.
pub trait Cluster: Send + Sync {
    /// The replicated state that this member has applied.
    fn state(&self) -> Arc<ClusterState>;
    /// Whether Howdah archives the WAL, instead of the user's `archive_command`.
    fn has_own_archive(&self) -> bool;
    /// Start of the oldest WAL that another member, a primary, still has; `None` if unknown.
    fn oldest_wal(&self, member: &MemberName) -> Option<Lsn>;
    /// The end of the WAL of another member, if it streams in the present epoch.
    fn streamed_to(&self, member: &MemberName) -> Option<Lsn>;
    /// The end of the WAL in a copy that another member has received in the present epoch.
    fn copied_to(&self, member: &MemberName) -> Option<Lsn>;
    /// The positions of the slots of another member, a primary or a standby leader; `None` if unknown.
    fn slot_positions(&self, member: &MemberName) -> Option<BTreeMap<String, Lsn>>;
    /// Whether another member reports that it has no place for further slots.
    fn has_run_out_of_slots(&self, member: &MemberName) -> bool;
    /// The slots of another member, a primary, that standbys can copy; `None` if unknown.
    fn copied_slots(&self, member: &MemberName) -> Option<BTreeSet<String>>;
    /// Sends the requests of a copy to another member's agent, and returns its answers.
    fn copy_from(&self, member: &MemberName, requests: mpsc::Receiver<Vec<u8>>) -> Incoming;

    /// Proposes the command in the background.
    fn record_slot(&self, command: howdah_core::cluster::command::Command);
    /// Records as an event why PostgreSQL is about to be killed.
    fn record_kill(&self, why: String);
    /// Reports the failure of a script as an event, and as a problem until its next success.
    fn script_ended(&self, script: &str, result: Result<(), String>);
}
