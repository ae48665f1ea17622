//! Carries out the operations that operators request, over gRPC, over REST, or by a schedule.
//!
//! The server has checked the caller's role. The runner then does the same for every operation: it begins the entry in
//! the audit log, checks the preconditions, performs the operation, and records the result. The
//! entry comes first, so that the audit log also shows what was refused.
//!
//! An operation proposes a command or asks a member, and then follows the log and the members' status. The control loops
//! do the work, which continues if the client disconnects or this member fails.

mod audit;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::progress::{Ending, Progress, ProgressStep};
use howdah_core::status::ClusterView;
use howdah_core::{Audit, Command};
use howdah_node::{NodeHandle, Proposer, Seen, clock};
use howdah_rpc::access::Caller;
use tokio::sync::mpsc;

/// A client that does not read misses further steps, but not the result.
const MAX_UNREAD_STEPS: usize = 256;

/// An operation, with the arguments of its request.
pub trait Perform: Sized + Send + Sync + 'static {
    /// Only an operation that one member carries out alone also works without a majority.
    const NEEDS_MAJORITY: bool = true;

    type Done: ForAudit<Success> + Send + 'static;
    type Error: ForAudit<OperationError> + From<OperationError> + Send + 'static;

    /// What the audit log records; `None` for a dry run, which changes nothing.
    fn for_audit(&self) -> Option<Operation>;

    /// The preconditions.
    fn check(&self, _view: &ClusterView<'_>) -> Result<(), OperationError> {
        Ok(())
    }

    fn perform(self, run: &Run) -> impl Future<Output = Result<Self::Done, Self::Error>> + Send;
}

/// A result, which can contain more than the audit log may show.
pub trait ForAudit<T> {
    fn for_audit(&self) -> T;
}

impl ForAudit<Self> for Success {
    fn for_audit(&self) -> Self {
        self.clone()
    }
}

impl ForAudit<Self> for OperationError {
    fn for_audit(&self) -> Self {
        self.clone()
    }
}

pub(crate) type Outcome = Result<Success, OperationError>;
pub(crate) type ProgressReceiver = mpsc::Receiver<Progress>;

/// What an operation uses while it is performed.
pub struct Run {
    pub node: Arc<NodeHandle>,
    pub caller: Caller,
    progress: mpsc::Sender<Progress>,
}

impl Run {
    /// Returns when this member has applied the command.
    pub async fn apply(&self, command: impl Into<Command>) -> Result<(), OperationError> {
        self.node.apply(command, Proposer::Operator).await
    }

    /// The caller of a procedure, under whose name the audit log records its steps.
    pub fn audit(&self, operation: Operation) -> Audit {
        let who = self.caller.name();
        let from = self.caller.address();
        let through = self.node.me.clone();
        Audit { id: rand::random(), at: clock::wall(), who, from, through, operation, end: None }
    }

    pub fn step(&self, step: ProgressStep) {
        self.report(Progress::Step(step));
    }

    pub fn report(&self, progress: Progress) {
        let _ = self.progress.try_send(progress);
    }

    /// Whether the client has stopped receiving the progress.
    pub fn client_is_gone(&self) -> bool {
        self.progress.is_closed()
    }

    /// Waits until `look` finds the result. Fails if, for `limit`, it finds no progress and no member works on the result.
    pub async fn follow<T>(
        &self,
        waiting_for: WaitingFor,
        limit: Duration,
        mut look: impl FnMut(&ClusterView<'_>) -> Seen<Result<T, OperationError>>,
    ) -> Result<T, OperationError> {
        let look = |view: &ClusterView<'_>| match look(view) {
            Seen::Nothing if view.works_on(&waiting_for) => Seen::Progress,
            seen => seen,
        };
        let result = self.node.follow(limit, look).await;
        result.unwrap_or(Err(OperationError::TimedOut { waiting_for, seconds: limit.as_secs() }))
    }

    /// Like [`Self::follow`], until the cluster has reached a state.
    pub async fn wait_until(
        &self,
        waiting_for: WaitingFor,
        limit: Duration,
        mut is_reached: impl FnMut(&ClusterView<'_>) -> bool,
    ) -> Result<(), OperationError> {
        let look = |view: &ClusterView<'_>| {
            if is_reached(view) { Seen::Result(Ok(())) } else { Seen::Nothing }
        };
        self.follow(waiting_for, limit, look).await
    }

    fn new(node: &Arc<NodeHandle>, caller: &Caller) -> (Self, ProgressReceiver) {
        let (progress, receiver) = mpsc::channel(MAX_UNREAD_STEPS);
        (Self { node: node.clone(), caller: caller.clone(), progress }, receiver)
    }

    /// Begins the entry in the audit log, and makes the checks that all operations have in common.
    async fn admit(
        &self,
        entry: &mut audit::Entry,
        operation: Option<Operation>,

        needs_majority: bool,
    ) -> Result<(), OperationError> {
        // Only a recovery, which has no entry here, and the restart of an agent can lead out of this state.
        let is_way_out = matches!(operation, None | Some(Operation::RestartAgent { .. }));
        if self.node.state().is_too_old() && !is_way_out {
            return Err(OperationError::MembersTooOld);
        }
        if let Some(recorded) = operation.clone() {
            entry.begin(&self.node, &self.caller, recorded, needs_majority).await?;
        }
        operation
            .and_then(|operation| operation.needs())
            .map_or(Ok(()), |request| self.node.state().admit(request))
    }

    /// Sends the result to the client and to the audit log.
    async fn finish(&self, result: Outcome, entry: audit::Entry) {
        let leader = self.node.with_view(|view| view.state.first_upstream().cloned());
        let ending = Progress::Ended(Ending { result: result.clone(), leader });
        // Neither waits for the other: the client may not read, and the majority may be lost.
        let _ = tokio::join!(self.progress.send(ending), entry.end(&self.node, result));
    }

    /// Returns the result, and the entry in the audit log, which the caller must end.
    async fn execute<P: Perform>(&self, operation: P) -> (Result<P::Done, P::Error>, audit::Entry) {
        let mut entry = audit::Entry::default();
        let steps = async {
            self.admit(&mut entry, operation.for_audit(), P::NEEDS_MAJORITY).await?;
            self.node.with_view(|view| operation.check(view))?;
            Box::pin(operation.perform(self)).await
        };
        let result = AssertUnwindSafe(steps).catch_unwind().await;
        (result.unwrap_or_else(|_| Err(OperationError::Interrupted.into())), entry)
    }
}

/// Starts an operation, and returns its progress. The last message contains the result, and the stream ends when the
/// audit log has it.
pub fn start(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    operation: impl Perform<Done = Success, Error = OperationError>,
) -> ProgressReceiver {
    let (run, receiver) = Run::new(node, caller);
    // With the box, all operations share the code of one kind of task.
    tokio::spawn(
        async move {
            let (result, entry) = run.execute(operation).await;
            run.finish(result, entry).await;
        }
        .boxed(),
    );
    receiver
}

/// Waits for the end of an operation, and ignores its steps.
pub async fn ending(mut progress: ProgressReceiver) -> Ending {
    while let Some(message) = progress.recv().await {
        if let Progress::Ended(ending) = message {
            return ending;
        }
    }
    Ending { result: Err(OperationError::Interrupted), leader: None }
}

/// Carries out an operation that has a single response. It continues if the future is dropped.
pub async fn run<P: Perform>(
    node: &Arc<NodeHandle>,
    caller: &Caller,
    operation: P,
) -> Result<P::Done, P::Error> {
    let (run, _steps) = Run::new(node, caller);
    let task = tokio::spawn(
        async move {
            let (result, entry) = run.execute(operation).await;
            let recorded = result.as_ref().map(ForAudit::for_audit).map_err(ForAudit::for_audit);
            entry.end(&run.node, recorded).await;
            result
        }
        .boxed(),
    );
    task.await.unwrap_or_else(|_| Err(OperationError::Interrupted.into()))
}
