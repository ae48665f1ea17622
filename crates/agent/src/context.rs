//! What the control loop, its requests, and the other tasks of the agent share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use howdah_consensus::{Node, ProposeError};
use howdah_core::reason::Diagnostic;
use howdah_core::{Command, MemberName, Outcome, Timings};
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::access::Access;
use tokio::sync::watch;

use crate::metrics::Metrics;
use crate::peer_status::PeerStatusStore;
use crate::{backups, clock};
use howdah_config::Config;

pub struct Context {
    /// The configuration at the start.
    pub config: Config,
    /// The configuration, with the changes of all reloads.
    pub current_config: watch::Sender<Arc<Config>>,
    /// Held during a reload.
    pub reloading: tokio::sync::Mutex<()>,
    pub me: MemberName,
    /// The version of the cluster-wide settings that is in force on the local PostgreSQL.
    pub settings_version: AtomicU64,
    pub node: Arc<Node>,
    /// The latest status of each member.
    pub peers: Arc<PeerStatusStore>,
    pub postgres: Arc<LocalPostgres>,
    pub metrics: Arc<Metrics>,
    /// How gRPC connections with other members and operators are secured.
    pub access: Access,
    pub(crate) backups: backups::Shared,
}

impl Context {
    /// The time limits that follow from the cluster's settings. The limit for a switchover is always the configured one.
    pub fn timings(&self) -> Timings {
        Timings { switchover: self.config.handover_timeout, ..self.postgres.timings() }
    }

    /// Proposes a command, and waits until it is applied. An error does not prove that the command
    /// was not applied.
    pub(crate) async fn propose(&self, command: Command, limit: Duration) -> Result<(), String> {
        let kind = std::mem::discriminant(&command);
        let result = self.node.propose(command.stamped(clock::wall()), limit).await;
        let problems = &self.postgres.problems;
        match &result {
            Ok(_) => problems.proposed(kind, Ok(())),
            Err(ProposeError::Refused(why)) => {
                problems.proposed(kind, Err(Diagnostic(why.clone())))
            }
            Err(_) => {}
        }
        match result {
            Ok(proposed) => match proposed.outcome {
                Outcome::Applied => Ok(()),
                Outcome::Rejected(why) => Err(why.to_string()),
            },
            Err(why) => Err(why.to_string()),
        }
    }
}
