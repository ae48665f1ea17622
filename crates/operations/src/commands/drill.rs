//! Causes a change of leader, and measures it with a client (docs/operation.md).

mod client;

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::RecordDrill;
use howdah_core::cluster::history::journal::{Drill, DrillKind, Term};
use howdah_core::cluster::operation::{Operation, OperationError, Success, Unhealthy, WaitingFor};
use howdah_core::forecast::{Check, first_unmet};
use howdah_core::progress::ProgressStep;
use howdah_core::status::{ClusterView, MemberReport, MemberState};
use howdah_core::text::Diagnostic;
use howdah_core::{BootInstant, ClusterState, millis};
use howdah_node::{Seen, clock};
use howdah_postgres::local::LocalPostgres;
use howdah_rpc::control::{DrillRequest, SwitchoverRequest};
use howdah_rpc::error_reason::ErrorReason;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::leader_change::EventReporter;
use crate::runner::{Outcome, Perform, Run};
use client::{Client, Commit};

/// How long the client may take for its first commit on a leader.
const COMMIT_LIMIT: Duration = Duration::from_secs(10);
/// How long the former leader may take to stream again, unless it is rewinding or copying.
const REJOIN_LIMIT: Duration = Duration::from_secs(300);

pub(crate) struct RunDrill {
    pub kind: DrillKind,
    pub allow_data_loss: bool,
    pub postgres: Arc<LocalPostgres>,
}

impl RunDrill {
    pub fn requested(
        request: &DrillRequest,
        postgres: Option<Arc<LocalPostgres>>,
    ) -> Result<Self, Status> {
        let kind = DrillKind::ALL.into_iter().find(|kind| kind.name() == request.kind);
        let kind = kind
            .ok_or_else(|| Status::invalid_argument("the drill must be switchover or failover"))?;
        let postgres = postgres.ok_or_else(|| {
            ErrorReason::Refused.status("a witness cannot run a drill; ask another member")
        })?;
        Ok(Self { kind, allow_data_loss: request.allow_data_loss, postgres })
    }

    pub fn checks(&self, view: &ClusterView<'_>) -> Vec<Check> {
        view.drill_checks(self.kind, self.allow_data_loss)
    }

    /// Waits a moment for the preconditions, because a standby reconnects, and commits wait, after each change of leader.
    /// Only statuses that have arrived after `since` count.
    async fn wait_until_fit(
        &self,
        run: &Run,
        since: Option<BootInstant>,
    ) -> Result<Term, OperationError> {
        let check = |view: &ClusterView<'_>| {
            first_unmet(&self.checks(view)).map_or(Ok(()), Err)?;
            let is_old = |member: &&MemberReport| {
                since.is_some_and(|since| member.age > view.now.since(since))
            };
            let silent: Vec<_> = view
                .report()
                .all_members()
                .filter(is_old)
                .map(|member| member.name.clone())
                .collect();
            if !silent.is_empty() {
                return Err(OperationError::NotHealthy(Unhealthy::MembersDown(silent)));
            }
            serving(view).ok_or(OperationError::NoLeader)
        };
        let fit =
            run.node.wait_until(run.node.state().settings.ttl(), |view| check(view).ok()).await;
        fit.map_or_else(|| run.node.with_view(check), Ok)
    }

    /// Returns when another member accepts writes.
    async fn change_leader(&self, run: &Run, from: &Term) -> Outcome {
        if self.kind == DrillKind::Switchover {
            return SwitchoverRequest { leader: from.leader.0.clone(), ..Default::default() }
                .perform(run)
                .await;
        }
        let mut events = EventReporter::new(run);
        run.node.request_failure(&from.leader).await?;
        run.step(ProgressStep::DrillFails(from.leader.clone()));
        let limit = run.node.timings().failover_result
            + run.node.state().settings.failover_delay.duration();
        let look = |view: &ClusterView<'_>| {
            events.report(view);
            match serving(view).filter(|term| term.epoch > from.epoch) {
                Some(term) if term.leader == from.leader => {
                    Seen::Result(Err(OperationError::LeaderUnchanged))
                }
                Some(Term { leader, epoch }) => {
                    Seen::Result(Ok(Success::LeaderChanged { leader, epoch }))
                }
                None => Seen::Nothing,
            }
        };
        run.follow(WaitingFor::NewLeader, limit, look).await
    }
}

/// The leader to which a proxy would lead a new connection.
fn serving(view: &ClusterView<'_>) -> Option<Term> {
    let record = view.state.held().filter(|_| view.why_not_serving().is_none())?;
    Some(Term { leader: record.holder.clone(), epoch: record.epoch })
}

/// The acknowledged commits that are beyond the point at which the next timeline began.
fn lost(commits: &[Commit], state: &ClusterState) -> u64 {
    let is_lost = |commit: &&Commit| {
        let later = state.changes.iter().filter(|change| change.epoch > commit.term.epoch);
        later
            .filter_map(|change| change.timeline)
            .next()
            .is_some_and(|(_, fork)| commit.lsn >= fork)
    };
    commits.iter().filter(is_lost).count() as u64
}

async fn wait_for_return(run: &Run, former: &Term) -> Result<(), OperationError> {
    let member = former.leader.clone();
    run.step(ProgressStep::DrillAwaitsReturn(member.clone()));
    let look = |view: &ClusterView<'_>| match view.member_report(&member) {
        Some(it) if it.gets_wal() => Seen::Result(Ok(())),
        Some(it)
            if matches!(it.state, MemberState::Copying | MemberState::Rewinding)
                && it.problems.is_empty() =>
        {
            Seen::Progress
        }
        _ => Seen::Nothing,
    };
    run.follow(WaitingFor::Restart { member: member.clone() }, REJOIN_LIMIT, look).await
}

impl Perform for RunDrill {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Drill(self.kind))
    }

    async fn perform(self, run: &Run) -> Outcome {
        let from = self.wait_until_fit(run, None).await?;
        let client = Client::start(run.node.clone(), self.postgres.clone());
        let commit_after = async |epoch| {
            let cause = |_| {
                Diagnostic(format!("the drill's client cannot commit: {}", client.last_error()))
            };
            let committed = timeout(COMMIT_LIMIT, client.commit_in_or_after(epoch)).await;
            committed
                .map_err(cause)
                .map_err(|cause| OperationError::FailedOn { member: run.node.me.clone(), cause })
        };
        commit_after(from.epoch).await?;
        run.step(ProgressStep::DrillWrites(from.leader.clone()));
        // A member may have failed since its last status.
        if self.wait_until_fit(run, Some(clock::boot())).await? != from {
            return Err(OperationError::NotHealthy(Unhealthy::LeaderChanges));
        }
        let began = clock::wall();
        let started = Instant::now();
        let changed = async {
            self.change_leader(run, &from).await?;
            let to = commit_after(from.epoch.next()).await?;
            run.step(ProgressStep::DrillWrites(to.leader.clone()));
            Ok::<_, OperationError>(to)
        };
        let to = changed.await;
        let (commits, outage) = client.finish();
        let returned = match &to {
            // Nothing was tested.
            Err(refusal @ OperationError::RefusedByMember(_)) => return Err(refusal.clone()),
            Ok(_) => wait_for_return(run, &from).await.map(|()| millis(started.elapsed())),
            Err(why) => Err(why.clone()),
        };
        let lost = lost(&commits, &run.node.state());
        let outage_ms = millis(outage);
        let failure =
            returned.clone().err().or((lost > 0).then_some(OperationError::CommitsLost(lost)));
        let kind = self.kind;
        let commits = commits.len() as u64;
        let rejoin_ms = returned.ok();
        let drill =
            Drill { kind, began, from, to: to.ok(), outage_ms, commits, lost, rejoin_ms, failure };
        let recorded = run.apply(RecordDrill(drill.clone())).await;
        drill.failure.map_or(recorded, Err).map(|()| Success::DrillPassed { outage_ms })
    }
}
