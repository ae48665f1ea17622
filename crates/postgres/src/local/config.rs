//! What [`LocalPostgres`](super::LocalPostgres) needs to know of the member's configuration, and of the cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use howdah_core::{ClusterState, Lsn, MemberName};
use howdah_pki::Paths;

use crate::passfile::Secret;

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
    pub pg_hba: Vec<String>,
    pub pg_ident: Vec<String>,
    /// The lines of `bootstrap.pg_hba`; `None` if `bootstrap.dcs` has lines, which take precedence.
    pub bootstrap_hba: Option<Vec<String>>,
    pub superuser: String,
    pub replication: Role,
    pub rewind: Role,
    pub monitoring: Option<Role>,
    pub tls: Option<Paths>,
    /// Options for initdb, such as `encoding=UTF8`.
    pub initdb: Vec<String>,
    pub stop_timeout: Duration,
    /// The duration of the lease, from which most time limits follow.
    pub ttl: Duration,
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
    /// Start of the oldest WAL that another member, a primary, still has; `None` if unknown.
    fn oldest_wal(&self, member: &MemberName) -> Option<Lsn>;
}
