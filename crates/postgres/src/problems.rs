//! Problems of this member that an operator should know about, each with a hint.
//!
//! `watch` checks volumes, connections and the archive regularly; jobs, probes and other tasks
//! report the other problems. `howdah list`, `howdah doctor`, REST and the metrics show them, and
//! the log contains their beginning and end. They do not influence decisions: a full volume, for
//! example, causes a failover only when PostgreSQL cannot continue. They are in memory only, and
//! are detected again after a restart.

mod archive;
pub(crate) mod replication;
mod server;
mod volumes;
mod watch;

use std::collections::BTreeMap;
use std::mem::Discriminant;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use howdah_core::access_control::plain;
use howdah_core::reason::Diagnostic;
use howdah_core::{Command, Lsn, Problem};
pub use watch::watch;

/// There is at most one problem of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemKind {
    /// The volume of the data directory is nearly full, read-only or inaccessible.
    DataVolume,
    /// The same for the volume of the WAL, if it is a separate one.
    WalVolume,
    /// The same for the volume of the replicated log, if it is a separate one.
    RaftVolume,
    /// A volume does not complete writes.
    Stalled,
    /// PostgreSQL refuses a part of Howdah's configuration.
    LeftOut,
    /// PostgreSQL's own configuration files have errors.
    FileErrors,
    /// The superuser cannot log in.
    Superuser,
    NotStreaming,
    ReplayPaused,
    /// An inactive slot retains much WAL.
    SlotRetainsWal,
    /// The slot of a member has lost its WAL.
    SlotLost,
    LogicalSlot,
    PermanentSlot,
    /// WAL from this standby's time as the primary cannot be archived.
    NotArchived,
    /// The data directory has the wrong owner or mode.
    Permissions,
    /// A previous data directory is kept for an operator.
    OldData,
    /// The replicated log has refused a command for good.
    CommandRefused,
    /// Nearly all connections are in use.
    Connections,
    /// PostgreSQL accepts connections, but opens no session.
    SessionsBlocked,
    /// A server runs in the data directory, but the guard has not started it.
    UnguardedServer,
    /// PostgreSQL cannot archive WAL.
    Archive,
    /// A promotion takes unusually long.
    Promotion,
    /// A job has failed repeatedly.
    Failing,
    /// Commits wait for standbys that are not streaming, or for none although synchronous
    /// replication is configured.
    Sync,
    /// The guard cannot manage the virtual address.
    Vip,
    /// The certificates cannot be loaded, or one of them must be replaced.
    Certificates,
    /// A role, a database or a subscription overrides `synchronous_commit`.
    SyncCommitBypassed,
    /// PostgreSQL does not use Howdah's value for a parameter that Howdah controls.
    ParametersOverridden,
    /// Replication slots for other members are missing.
    Slots,
    /// The role for monitoring could not be set up.
    Monitoring,
    /// Howdah cannot archive WAL.
    NotArchiving,
    /// This member cannot use the store.
    BackupStore,
    BackupDestination,
    /// The last backup has failed or is overdue, or the archive has a gap.
    Backup,
    Verification,
    Drill,
    BackupKey,
    Restoring,
}

#[derive(Debug, Default)]
pub struct Problems {
    known: Mutex<BTreeMap<ProblemKind, Problem>>,
    /// The kind of the last command that the replicated log has refused.
    refused: Mutex<Option<Discriminant<Command>>>,
    /// See [`Problems::oldest_wal`].
    oldest_wal: AtomicU64,
}

impl Problems {
    fn known(&self) -> MutexGuard<'_, BTreeMap<ProblemKind, Problem>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets or removes the problem of this kind.
    pub fn set(&self, kind: ProblemKind, problem: Option<Problem>) {
        let mut known = self.known();
        match problem {
            None => {
                if let Some(old) = known.remove(&kind) {
                    tracing::info!("resolved: {}", plain(&old.to_string()));
                }
            }
            Some(problem) => {
                // Logged only when the problem begins, because the numbers in its text often
                // change.
                if known.insert(kind, problem.clone()).is_none() {
                    tracing::warn!("{}", plain(&problem.to_string()));
                }
            }
        }
    }

    /// Reports a command that the replicated log has accepted, or refused for good. The problem ends when the log
    /// accepts a command of the same kind.
    pub fn proposed(&self, kind: Discriminant<Command>, result: Result<(), Diagnostic>) {
        let mut refused = self.refused.lock().unwrap_or_else(PoisonError::into_inner);
        let problem = match result {
            Err(why) => Some(Problem::CommandRefused(why)),
            Ok(()) if *refused == Some(kind) => None,
            Ok(()) => return,
        };
        *refused = problem.is_some().then_some(kind);
        self.set(ProblemKind::CommandRefused, problem);
    }

    pub fn get(&self, kind: ProblemKind) -> Option<Problem> {
        self.known().get(&kind).cloned()
    }

    pub fn has(&self, kind: ProblemKind) -> bool {
        self.known().contains_key(&kind)
    }

    pub fn all(&self) -> Vec<Problem> {
        self.known().values().cloned().collect()
    }

    /// Start of the oldest WAL that this primary still has; 0 if unknown.
    pub fn oldest_wal(&self) -> Lsn {
        Lsn(self.oldest_wal.load(Ordering::Relaxed))
    }

    fn set_oldest_wal(&self, lsn: Option<Lsn>) {
        self.oldest_wal.store(lsn.unwrap_or_default().0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_command_is_a_problem_until_one_of_its_kind_is_accepted() {
        let at = howdah_core::WallTime(0);
        let pause = std::mem::discriminant(&Command::SetPause { paused: true, at });
        let fence =
            std::mem::discriminant(&Command::SetFence { member: "n1".into(), fenced: true, at });
        let problems = Problems::default();
        problems.proposed(pause, Err(Diagnostic("too large".into())));
        problems.proposed(fence, Ok(()));
        assert_eq!(problems.all(), [Problem::CommandRefused(Diagnostic("too large".into()))]);
        problems.proposed(pause, Ok(()));
        assert!(problems.all().is_empty());
    }

    #[test]
    fn problem_is_replaced_by_a_newer_one_and_removed() {
        let problems = Problems::default();
        let blocked = |after_ms| Some(Problem::SessionsBlocked { after_ms });
        problems.set(ProblemKind::SessionsBlocked, blocked(1));
        problems.set(ProblemKind::SessionsBlocked, blocked(2));
        assert_eq!(problems.all(), [Problem::SessionsBlocked { after_ms: 2 }]);
        problems.set(ProblemKind::SessionsBlocked, None);
        assert!(problems.all().is_empty());
    }
}
