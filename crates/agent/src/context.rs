//! What the control loop, its requests, and the other tasks of the agent share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use howdah_api::metrics::Metrics;
use howdah_backup::worker::LocalBackups;
use howdah_node::NodeHandle;
use howdah_postgres::local::LocalPostgres;

pub struct Context {
    pub node: Arc<NodeHandle>,
    pub postgres: Arc<LocalPostgres>,
    pub backups: LocalBackups,
    pub metrics: Arc<Metrics>,
    pub program: crate::Program,
    /// Held during a reload.
    pub reloading: tokio::sync::Mutex<()>,
    /// The version of the cluster-wide settings that is in force on the local PostgreSQL.
    pub settings_version: AtomicU64,
    /// See `MemberFacts::last_commit`.
    pub last_commit: tokio::sync::watch::Sender<Option<howdah_core::WallTime>>,
    /// Notified when a step of a major upgrade has ended, and may have left files.
    pub upgrade_step_ended: tokio::sync::Notify,
}
