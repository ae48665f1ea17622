//! Changes the leader without losing a write.

use howdah_core::MemberName;
use howdah_core::cluster::command::RequestSwitchover;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::forecast::{Check, first_unmet};
use howdah_core::progress::ProgressStep;
use howdah_node::{NodeHandle, clock};
use howdah_rpc::control::SwitchoverRequest;
use howdah_rpc::convert::named;

use super::leader_change;
use crate::runner::{Outcome, Perform, Run};

/// The preconditions, and the candidate.
pub(crate) fn checks(
    node: &NodeHandle,
    request: &SwitchoverRequest,
) -> (Vec<Check>, Option<MemberName>) {
    let leader = named(&request.leader);
    let candidate = named(&request.candidate);
    node.with_view(|view| {
        let leader = leader.as_ref();
        let candidate = candidate.as_ref();
        let (mut checks, chosen) = match request.site.as_str() {
            "" => view.switchover_checks(leader, candidate),
            site => view.site_switchover_checks(site, leader, candidate),
        };
        let checked = chosen.as_ref().filter(|_| !request.allow_collation_change);
        checks.extend(checked.and_then(|name| view.collation_check(name)));
        (checks, chosen)
    })
}

fn candidate(node: &NodeHandle, request: &SwitchoverRequest) -> Result<MemberName, OperationError> {
    let (checks, candidate) = checks(node, request);
    first_unmet(&checks).map_or(Ok(()), Err)?;
    candidate.ok_or(OperationError::NoCandidate)
}

impl Perform for SwitchoverRequest {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Switchover {
            candidate: leader_change::target(&self.candidate, &self.site),
        })
    }

    async fn perform(self, run: &Run) -> Outcome {
        if self.candidate.is_empty() && leader_change::leads_already(run, &self.site) {
            return Ok(Success::SiteLeadsAlready(self.site));
        }
        let wanted = named(&self.candidate);
        let limit = run.node.timings().candidate_ready;
        run.node
            .wait_until(limit, |view| {
                (!self.site.is_empty() || !view.awaits_candidate(wanted.as_ref())).then_some(())
            })
            .await;
        let to = candidate(&run.node, &self)?;
        let state = run.node.state();
        if state.is_standby_cluster() {
            return super::standby_cluster::change_leader(run, to).await;
        }
        // The request names the epoch from before this wait, so that it does not end that of a later leader.
        if crate::warming::await_candidate(run, &to).await? {
            candidate(&run.node, &Self { candidate: to.0.clone(), ..self })?;
        }
        let from = state.held().ok_or(OperationError::NoLeader)?.holder.clone();
        let epoch = state.epoch();
        let at = clock::wall();
        run.apply(RequestSwitchover { epoch, from: from.clone(), to: to.clone(), at }).await?;
        run.step(ProgressStep::HandoverRequested { from, to: to.clone() });
        let done =
            leader_change::follow(run, epoch, Some(to), run.node.timings().switchover_result)
                .await?;
        leader_change::await_voters(run, done).await
    }
}
