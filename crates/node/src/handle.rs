//! What all tasks of a member share.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use howdah_config::Config;
use howdah_consensus::{Node, ProposeError};
use howdah_core::cluster::operation::OperationError;
use howdah_core::report::ClusterReport;
use howdah_core::status::ClusterView;
use howdah_core::{ClusterState, Command, MemberName, Outcome, Rejection, Timings};
use howdah_rpc::access::Access;
use howdah_rpc::channel::{self, BadAddress, Channel};
use howdah_rpc::peer_client::RemoteMember;
use tokio::sync::watch;

use crate::clock;
use crate::local_commands::LocalCommands;
use crate::long_work::Delay;
use crate::observations::Observations;
use crate::problems::Problems;
use crate::statuses::StatusStore;
use crate::supervisor::Supervisor;

const BULK_CONNECT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// This member, apart from its PostgreSQL.
pub struct NodeHandle {
    pub me: MemberName,
    /// The configuration at the start.
    pub config: Config,
    /// The configuration, with the changes of all reloads.
    pub current_config: watch::Sender<Arc<Config>>,
    /// How gRPC connections with other members and operators are secured.
    pub access: Access,
    /// This member's node of the replicated log.
    pub log: Node,
    pub statuses: StatusStore,
    pub observations: Observations,
    pub problems: Arc<Problems>,
    pub tasks: Supervisor,
    /// Sends commands to the control loop.
    pub commands: LocalCommands,
    /// See `GuardClient::is_too_old`.
    pub has_old_guard: bool,
    pub(crate) recorded: crate::recorded::Recorded,
}

/// Why a command is not known to have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotApplied {
    /// The replicated state does not allow it.
    #[error("{0}")]
    Rejected(Rejection),
    #[error(transparent)]
    Log(#[from] ProposeError),
}

impl From<NotApplied> for OperationError {
    fn from(error: NotApplied) -> Self {
        match error {
            NotApplied::Rejected(why) => Self::Rejected(why),
            NotApplied::Log(ProposeError::Unknown(_)) => Self::OutcomeUnknown,
            NotApplied::Log(ProposeError::MembersTooOld(_)) => Self::MembersTooOld,
            NotApplied::Log(ProposeError::NotReady(_) | ProposeError::Refused(_)) => {
                Self::NoMajority
            }
        }
    }
}

/// Who wants a command to be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposer {
    /// If the log refuses the command for good, this is reported as a problem, because no client waits for the result.
    Member,
    /// The operator gets the result.
    Operator,
}

impl NodeHandle {
    pub fn new(
        config: Config,
        access: Access,
        log: Node,
        commands: LocalCommands,
        has_old_guard: bool,
    ) -> Self {
        let problems = Arc::new(Problems::default());
        Self {
            me: config.name.clone(),
            current_config: watch::Sender::new(Arc::new(config.clone())),
            config,
            access,
            tasks: Supervisor::new(problems.clone(), {
                let applied = log.applied();
                let fatal = log.fatal();
                move || applied.has_changed().is_err() || fatal.borrow().is_some()
            }),
            log,
            statuses: StatusStore::default(),
            observations: Observations::default(),
            problems,
            commands,
            has_old_guard,
            recorded: crate::recorded::Recorded::default(),
        }
    }

    /// The replicated state as this member has applied it.
    pub fn state(&self) -> Arc<ClusterState> {
        self.log.applied().borrow().state.clone()
    }

    /// The configuration, with the changes of all reloads.
    pub fn configured(&self) -> Arc<Config> {
        self.current_config.borrow().clone()
    }

    pub fn data_dir(&self) -> &Path {
        &self.config.postgresql.data_dir
    }

    /// The time limits that follow from the cluster's settings. The limit for a switchover is always the configured one.
    pub fn timings(&self) -> Timings {
        let timings = self.state().timings().unwrap_or_else(|| self.config.timings());
        Timings { switchover: self.config.handover_timeout, ..timings }
    }

    /// Calls `read` with everything that this member knows about the cluster now.
    pub fn with_view<T>(&self, read: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        // This function has many callers, so only these lines are compiled for each of them.
        let mut read = Some(read);
        let mut result = None;
        self.show_view(&mut |view| result = read.take().map(|read| read(view)));
        result.expect("the view is shown once")
    }

    /// `members` are those whose sessions the operation ends.
    pub fn delay_by_long_work(&self, operation: &'static str, members: &[MemberName]) -> Delay {
        let first = self.with_view(|view| view.long_work(members)).into_iter().next();
        self.observations.waits.delay(operation, first.map(|(_, work)| work), clock::boot())
    }

    fn show_view(&self, read: &mut dyn FnMut(&ClusterView<'_>)) {
        let state = self.state();
        let raft = self.log.status();
        let own = self.statuses.own();
        let peers = self.statuses.peers();
        let now = clock::boot();
        read(&ClusterView {
            state: &state,
            me: &self.me,
            own: &own,
            peers: &peers,
            raft: &raft,
            now,
        })
    }

    pub fn report(&self) -> ClusterReport {
        self.with_view(|view| view.report_at(clock::wall()))
    }

    /// Writes a command to the replicated log, and returns its index when the Raft leader has applied it.
    pub async fn propose(
        &self,
        command: impl Into<Command>,
        proposer: Proposer,
        limit: Duration,
    ) -> Result<u64, NotApplied> {
        let command = command.into().stamped(clock::wall());
        let name = command.name();
        let result = self.log.propose(command, limit).await;
        if proposer == Proposer::Member {
            self.problems.proposed(name, result.as_ref().err());
        }
        let proposed = result?;
        match proposed.outcome {
            Outcome::Applied => Ok(proposed.index),
            Outcome::Rejected(why) => Err(NotApplied::Rejected(why)),
        }
    }

    /// Like [`Self::propose`], but waits until this member has applied the command, so that its state includes it.
    pub async fn apply(
        &self,
        command: impl Into<Command>,
        proposer: Proposer,
    ) -> Result<(), OperationError> {
        self.apply_within(command, proposer, self.timings().operator_proposal).await
    }

    pub(crate) async fn apply_within(
        &self,
        command: impl Into<Command>,
        proposer: Proposer,
        limit: Duration,
    ) -> Result<(), OperationError> {
        let index = self.propose(command, proposer, limit).await?;
        let mut applied = self.log.applied();
        match tokio::time::timeout(limit, applied.wait_for(|applied| applied.index >= index)).await
        {
            Ok(Ok(_)) => Ok(()),
            _ => Err(OperationError::MemberBehindLog),
        }
    }

    /// A client for the agent of a member. It shares the connection with Raft's messages.
    pub fn remote(&self, name: &MemberName) -> Result<RemoteMember, OperationError> {
        self.remote_by(name, |address| self.log.channel(address))
    }

    /// The same, on a new connection for much data.
    pub fn remote_for_bulk(&self, name: &MemberName) -> Result<RemoteMember, OperationError> {
        self.remote_by(name, |address| {
            channel::for_bulk(address, BULK_CONNECT_TIMEOUT, &self.access)
        })
    }

    fn remote_by(
        &self,
        name: &MemberName,
        open: impl FnOnce(&str) -> Result<Channel, BadAddress>,
    ) -> Result<RemoteMember, OperationError> {
        let unknown = || OperationError::NoSuchMember { member: name.0.clone() };
        let state = self.state();
        let address = &state.any_member(name).ok_or_else(unknown)?.control_address;
        let channel = open(address).map_err(|why| {
            tracing::warn!(member = %name, %why, "cannot connect to the member");
            OperationError::MemberUnreachable { member: name.clone() }
        })?;
        Ok(RemoteMember::new(channel, self.config.scope.clone(), name.clone()))
    }
}
