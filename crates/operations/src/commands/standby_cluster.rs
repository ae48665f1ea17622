//! Promotes a standby cluster, or changes its standby leader.

use std::time::Duration;

use howdah_core::cluster::command::{AdvancePromotion, GrantBootstrap, PromotionStep};
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::cluster::standby_cluster::{Risk, StandbyRefusal};
use howdah_core::progress::ProgressStep;
use howdah_core::status::ClusterView;
use howdah_core::{MemberName, Reason};
use howdah_node::{Seen, clock};
use howdah_rpc::control::PromoteRequest;

use super::leader_change::{self, EventReporter};
use crate::runner::{Outcome, Perform, Run};

/// With `--wait`, the pause after a refusal. Each attempt adds entries to the log.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

pub struct Promote {
    pub accepts: Risk,
    /// Try again until the promotion is possible, or the client disconnects.
    pub waits: bool,
}

impl From<PromoteRequest> for Promote {
    fn from(request: PromoteRequest) -> Self {
        let accepts = match (request.allow_data_loss, request.wait) {
            (false, _) => Risk::Nothing,
            // The operator wants to wait until the source has stopped.
            (true, true) => Risk::LostCommits,
            (true, false) => Risk::Anything,
        };
        Self { accepts, waits: request.wait }
    }
}

impl Perform for Promote {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Promote(self.accepts))
    }

    async fn perform(self, run: &Run) -> Outcome {
        if !run.node.state().is_standby_cluster() {
            let is_writable = run.node.with_view(|view| view.why_not_serving().is_none());
            return is_writable.then_some(Success::AlreadyPromoted).ok_or(OperationError::NoLeader);
        }
        let mut events = EventReporter::new(run);
        let mut shown = None;
        let mut report = |why: StandbyRefusal| {
            if shown.replace(why.clone()).as_ref() != Some(&why) {
                run.step(ProgressStep::AwaitsSource(why));
            }
        };
        loop {
            if self.waits {
                self.await_source(run, &mut report).await?;
            }
            match self.attempt(run).await? {
                Ok(()) => break,
                Err(why) if !self.waits => return Err(OperationError::StandbyCluster(why)),
                Err(why) => report(why),
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        run.node.with_view(|view| events.report(view));
        leader_change::follow(run, Default::default(), None, run.node.timings().failover_result)
            .await?;
        let state = run.node.state();
        let leader = state.held().ok_or(OperationError::NoLeader)?;
        Ok(Success::Promoted { leader: leader.holder.clone(), timeline: leader.reserved })
    }
}

impl Promote {
    /// Waits until the standby leader's status shows no obstacle. Nothing is promoted for a client that is gone.
    async fn await_source(
        &self,
        run: &Run,
        report: &mut impl FnMut(StandbyRefusal),
    ) -> Result<(), OperationError> {
        let mut look = |view: &ClusterView<'_>| match obstacle(view).filter(|why| {
            self.accepts == Risk::Nothing || matches!(why, Some(StandbyRefusal::SourceRuns(_)))
        }) {
            _ if run.client_is_gone() => Some(Err(OperationError::ClientDisconnected)),
            Some(why) => {
                why.into_iter().for_each(&mut *report);
                None
            }
            None => Some(Ok(())),
        };
        loop {
            if let Some(result) = run.node.wait_until(RETRY_PAUSE, &mut look).await {
                return result;
            }
        }
    }

    /// Requests the promotion, and returns the standby leader's answer.
    async fn attempt(&self, run: &Run) -> Result<Result<(), StandbyRefusal>, OperationError> {
        let state = run.node.state();
        let is_reachable =
            |name: &&MemberName| run.node.with_view(|view| view.recent_status(name).is_some());
        let Some(seen) = state.standby_leader().filter(is_reachable).and(state.bootstrap.attempt())
        else {
            return Ok(if state.is_standby_cluster() {
                Err(StandbyRefusal::NoStandbyLeader)
            } else {
                Ok(())
            });
        };
        let step = PromotionStep::Request { accepts: self.accepts, by: run.caller.name() };
        match run.apply(AdvancePromotion { attempt: seen, step, at: clock::wall() }).await {
            Err(OperationError::Rejected(_)) => return Ok(Err(StandbyRefusal::Interrupted)),
            other => other?,
        }
        let answer = |view: &ClusterView<'_>| match &view.state.promotion {
            _ if !view.state.is_standby_cluster() => Some(Ok(())),
            Some(promotion) if view.state.bootstrap.attempt() == Some(seen + 1) => {
                promotion.refusal.clone().map(Err)
            }
            _ => Some(Err(StandbyRefusal::Interrupted)),
        };
        let limit = run.node.timings().promotion_request * 2;
        let timed_out = OperationError::TimedOut {
            waiting_for: WaitingFor::Promotion,
            seconds: limit.as_secs(),
        };
        run.node.wait_until(limit, answer).await.ok_or(timed_out)
    }
}

/// `Some(None)` while the standby leader has not examined the source yet.
fn obstacle(view: &ClusterView<'_>) -> Option<Option<StandbyRefusal>> {
    let source = view.state.settings.standby_cluster.as_ref()?;
    let Some(status) = view.state.standby_leader().and_then(|name| view.recent_status(name)) else {
        return Some(Some(StandbyRefusal::NoStandbyLeader));
    };
    let streamed =
        source.hosts.iter().find(|host| status.facts.source_host == Some(host.to_string()));
    match &status.facts.promotion {
        _ if source.hosts.is_empty() => Some(Some(StandbyRefusal::OnlyArchive)),
        _ if !status.running => Some(Some(StandbyRefusal::NotRunning(status.member.clone()))),
        Some(verdict) => verdict.clone().err().map(Some),
        None => Some(streamed.cloned().map(StandbyRefusal::SourceRuns)),
    }
}

/// Gives the grant to this member, and waits until it has turned to the source.
pub(super) async fn change_leader(run: &Run, to: MemberName) -> Outcome {
    let incarnation =
        run.node.with_view(|view| view.recent_status(&to).map(|status| status.incarnation));
    let incarnation =
        incarnation.ok_or_else(|| OperationError::MemberUnreachable { member: to.clone() })?;
    let attempt = run.node.state().bootstrap.attempt().unwrap_or(0).saturating_add(1);
    run.apply(GrantBootstrap { attempt, member: to.clone(), incarnation, at: clock::wall() })
        .await?;
    let look = |view: &ClusterView<'_>| {
        let reason = view.recent_status(&to).and_then(|status| status.reason.known());
        match reason {
            _ if view.state.standby_leader() != Some(&to) => {
                Seen::Result(Err(OperationError::LeaderUnchanged))
            }
            Some(Reason::Streams(_) | Reason::AwaitsStream(_) | Reason::AwaitsStandbyLeader)
            | None => Seen::Nothing,
            Some(_) => Seen::Result(Ok(Success::StandbyLeaderChanged(to.clone()))),
        }
    };
    run.follow(
        WaitingFor::Status { member: to.clone() },
        run.node.timings().switchover_result,
        look,
    )
    .await
}
