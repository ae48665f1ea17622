//! What [`LocalPostgres`](crate::local::LocalPostgres) needs to know of the member's configuration, and of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::{ClusterState, Lsn, MemberName, Timings};
use howdah_pgdata::conf::passfile::Secret;
use howdah_pgdata::create::initdb::FirstContents;
use howdah_pgdata::hooks::Hooks;
use howdah_pki::Paths;

#[derive(Clone, Debug)]
pub struct LocalConfig {
    pub name: MemberName,
    /// The name of the cluster.
    pub scope: String,
    pub data_dir: PathBuf,
    pub raft_dir: PathBuf,
    pub socket_dir: PathBuf,
    /// Comma-separated, as in `listen_addresses`.
    pub listen: String,
    pub port: u16,
    pub parameters: BTreeMap<String, String>,
    /// Used unless the parameters contain one.
    pub restore_command: Option<String>,
    /// Reads the archive that `backup.bootstrap.follow` names.
    pub source_restore_command: Option<String>,
    pub pg_hba: Vec<String>,
    pub pg_ident: Vec<String>,
    /// The lines of `bootstrap.pg_hba`; `None` if `bootstrap.dcs` has lines, which take precedence.
    pub bootstrap_hba: Option<Vec<String>>,
    /// False for a parameter that only other major versions than this one have. It is left out.
    pub has_parameter: fn(u32, &str) -> bool,
    /// Where the configuration of existing data may be.
    pub config_dir: Option<PathBuf>,
    /// Where new data gets its `pg_wal`.
    pub wal_dir: Option<PathBuf>,
    /// Further arguments for pg_basebackup.
    pub basebackup: Vec<String>,
    /// See [`PgSettings::connection_options`](howdah_pgdata::conf::settings::PgSettings::connection_options).
    pub connection_options: Vec<(&'static str, String)>,
    pub hooks: Hooks,
    pub superuser: String,
    /// Set only in a new cluster.
    pub superuser_password: Option<Secret>,
    pub replication: Role,
    pub rewind: Role,
    pub monitoring: Option<Role>,
    pub tls: Option<Paths>,
    /// Options for initdb, such as `encoding=UTF8`.
    pub initdb: Vec<String>,
    pub first_contents: FirstContents,
    /// The server also has a socket where psql looks for it.
    pub has_system_socket: bool,
    /// Howdah's log gets a copy of the server's.
    pub copies_log: bool,
    pub stop_timeout: Duration,
    /// The time limits until the cluster's settings are known.
    pub timings: Timings,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    pub username: String,
    pub password: Option<Secret>,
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
    /// The end of the WAL in a complete copy that another member has received in the present epoch.
    fn copied_to(&self, member: &MemberName) -> Option<Lsn>;
    /// The positions of the slots of another member, a primary or a standby leader; `None` if unknown.
    fn slot_positions(&self, member: &MemberName) -> Option<BTreeMap<String, Lsn>>;
    /// Whether another member reports that it has no place for further slots.
    fn has_run_out_of_slots(&self, member: &MemberName) -> bool;
    /// The slots of another member, a primary, that standbys can copy; `None` if unknown.
    fn copied_slots(&self, member: &MemberName) -> Option<BTreeSet<String>>;
    /// Proposes the command in the background.
    fn record_slot(&self, command: howdah_core::cluster::command::RecordSlot);
    /// Records as an event why PostgreSQL is about to be killed.
    fn record_kill(&self, why: String);
    /// Reports the failure of a script as an event, and as a problem until its next success.
    fn script_ended(&self, script: &str, result: Result<(), String>);
}
