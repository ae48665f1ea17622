//! What a decision asks the control loop to do.
//!
//! An action contains everything that its executor needs to know. An action that depends on the lease names the
//! epoch in which it was decided. Immediately before PostgreSQL becomes writable, the guard checks again that the
//! lease of this epoch is valid. Each action can be repeated after a crash at any point. The actions of one decision
//! begin in their order.

use crate::cluster::plans::fetch::Fetch;
use crate::cluster::sync::CommitQuorum;
use crate::cluster::{Command, Ineligible};
use crate::ids::{BootInstant, Epoch, Incarnation, MemberName, Position, Timeline};
use crate::member::cascade::WalSource;
use crate::member::reason::Reason;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Renew the lease: generate a nonce, read the clock, and propose the renewal.
    Renew {
        epoch: Epoch,
        /// The cluster is in maintenance mode after this renewal. Before a renewal that ends maintenance mode
        /// is proposed, the guard gets a deadline.
        paused: bool,
        /// The terms of support after this renewal. The guard enforces new ones before they are proposed.
        support: Option<crate::cluster::support::Terms>,
    },
    /// Propose a command for the replicated log.
    Propose(Box<Command>),
    /// Vote in the election of this epoch, with the current end of the WAL on disk.
    Vote {
        epoch: Epoch,
        /// Why the member cannot lead, according to its own checks.
        ineligible: Option<Ineligible>,
        /// See `Ballot::non_electable`.
        non_electable: bool,
    },
    /// Get WAL from the donor, while jobs can run.
    FetchWal(Fetch),
    /// Stop PostgreSQL, and add the fetched WAL to its own.
    AddWal(Fetch),
    /// Kill all processes of the local PostgreSQL.
    Kill,
    /// Stop the local PostgreSQL with a fast shutdown.
    Stop,
    /// Stop PostgreSQL to start it again.
    StopToRestart,
    /// Start PostgreSQL as a standby without a source of WAL, unless recovery needs WAL that only the leader has.
    StartIsolated,
    /// Start PostgreSQL as the primary, under a valid lease.
    StartInPlace {
        epoch: Epoch,
    },
    /// Create the cluster's first data.
    Initdb {
        attempt: u64,
        incarnation: Incarnation,
    },
    /// Make sure that this member accepts no more WAL of older epochs.
    Promise {
        epoch: Epoch,
    },
    /// The same, and then find the end of the last whole record on disk.
    FindLastRecord {
        epoch: Epoch,
    },
    Promote {
        epoch: Epoch,
        timeline: Timeline,
    },
    /// Get the WAL of this leader.
    Follow {
        leader: MemberName,
        epoch: Epoch,
        source: WalSource,
    },
    /// Remove the WAL that the leader does not have.
    Rewind {
        source: MemberName,
        epoch: Epoch,
        /// The last position that this member has in common with the leader.
        fork: Position,
    },
    /// Replace the local data with a copy. The same job stops PostgreSQL if it is running: after a separate
    /// stop, the reason for the copy would be lost before the next decision.
    Clone {
        source: MemberName,
        epoch: Epoch,
    },
    /// Record PostgreSQL's history file in the replicated log.
    RecordTimeline {
        epoch: Epoch,
        timeline: Timeline,
    },
    /// Complete a checkpoint, while jobs can run.
    Checkpoint,
    /// End the queries that hold back the replay of this standby, while jobs can run.
    UnblockReplay,
    /// Create roles and replication slots on a new primary.
    PreparePrimary {
        epoch: Epoch,
    },
    /// Set the synchronous standbys, prove that every WAL sender uses the setting, and wait a moment until
    /// the standbys have flushed what was acknowledged before.
    SetSynchronousStandbys {
        epoch: Epoch,
        commits: CommitQuorum,
    },
    AdmitClients {
        epoch: Epoch,
    },
    /// Switch over: make the proxies hold new connections, stop PostgreSQL, prove where its WAL ends, and transfer the
    /// lease.
    SwitchOver {
        epoch: Epoch,
        to: MemberName,
    },
    /// Prepare the attempt `id` to upgrade PostgreSQL, while jobs can run.
    PrepareUpgrade {
        id: u64,
    },
    Upgrade {
        id: u64,
        action: crate::member::UpgradeAction,
    },
    /// See `Request::ExamineSource`. Jobs can run meanwhile.
    ExamineSource(Option<crate::cluster::standby_cluster::Risk>),
    /// End the agent, after PostgreSQL was stopped.
    End,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    pub actions: Vec<Action>,
    /// Set even if there is nothing to do.
    pub reason: Reason,
    /// When to decide again if nothing happens before.
    pub wake_at: Option<BootInstant>,
}

impl Decision {
    pub fn wait(reason: Reason) -> Self {
        Self { actions: Vec::new(), reason, wake_at: None }
    }

    pub fn act(action: Action, reason: Reason) -> Self {
        Self { actions: vec![action], reason, wake_at: None }
    }

    /// Decides again at `instant` at the latest.
    #[must_use]
    pub fn until(mut self, instant: BootInstant) -> Self {
        self.wake_at = Some(self.wake_at.map_or(instant, |earlier| earlier.min(instant)));
        self
    }
}

impl std::fmt::Display for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Action::Renew { epoch, paused: false, .. } => write!(f, "renew epoch={epoch}"),
            Action::Renew { epoch, paused: true, .. } => write!(f, "renew epoch={epoch} paused"),
            Action::Propose(command) => write!(f, "propose {}", command.brief()),
            Action::Vote { epoch, ineligible, non_electable } => {
                write!(f, "vote epoch={epoch}")?;
                if let Some(why) = ineligible {
                    write!(f, " ineligible=\"{why}\"")?;
                }
                if *non_electable { f.write_str(" non-electable") } else { Ok(()) }
            }
            Action::FetchWal(Fetch { donor: Some(donor), to, .. }) => {
                write!(f, "fetch WAL from={} up to {to}", donor.name)
            }
            Action::FetchWal(Fetch { donor: None, .. }) => f.write_str("fetch archived WAL"),
            Action::AddWal(Fetch { to, .. }) => write!(f, "add WAL up to {to}"),
            Action::Kill => f.write_str("kill"),
            Action::Stop => f.write_str("stop"),
            Action::StopToRestart => f.write_str("stop to restart"),
            Action::StartIsolated => f.write_str("start isolated"),
            Action::StartInPlace { epoch } => write!(f, "start in place epoch={epoch}"),
            Action::Initdb { attempt, .. } => write!(f, "initdb attempt={attempt}"),
            Action::Promise { epoch } => write!(f, "promise epoch={epoch}"),
            Action::FindLastRecord { epoch } => {
                write!(f, "promise and find the last record epoch={epoch}")
            }
            Action::Promote { epoch, timeline } => {
                write!(f, "promote epoch={epoch} timeline={timeline}")
            }
            Action::Follow { leader, epoch, .. } => write!(f, "follow {leader} epoch={epoch}"),
            Action::Rewind { source, epoch, fork } => {
                write!(f, "rewind from={source} epoch={epoch} to {fork}")
            }
            Action::Clone { source, epoch } => write!(f, "clone from={source} epoch={epoch}"),
            Action::RecordTimeline { epoch, timeline } => {
                write!(f, "record epoch={epoch} timeline={timeline}")
            }
            Action::Checkpoint => f.write_str("checkpoint"),
            Action::UnblockReplay => f.write_str("unblock the replay"),
            Action::PreparePrimary { epoch } => write!(f, "prepare primary epoch={epoch}"),
            Action::SetSynchronousStandbys { epoch, commits } => {
                write!(f, "set synchronous standbys epoch={epoch} to {commits}")
            }
            Action::AdmitClients { epoch } => write!(f, "admit clients epoch={epoch}"),
            Action::SwitchOver { epoch, to } => write!(f, "switch over to={to} epoch={epoch}"),
            Action::PrepareUpgrade { id } => write!(f, "prepare upgrade {id}"),
            Action::Upgrade { id, action } => write!(f, "upgrade {id} {action:?}"),
            Action::ExamineSource(_) => f.write_str("examine the source"),
            Action::End => f.write_str("end"),
        }
    }
}
