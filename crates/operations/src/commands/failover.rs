//! Ends the epoch of the current leader, or changes the conditions of an open election.

use howdah_core::MemberName;
use howdah_core::cluster::command::Failover;
use howdah_core::cluster::operation::{Operation, OperationError, Success};
use howdah_core::forecast::{Check, first_unmet};
use howdah_core::progress::ProgressStep;
use howdah_core::status::ClusterView;
use howdah_node::clock;
use howdah_rpc::control::FailoverRequest;
use howdah_rpc::convert::named;

use super::leader_change;
use crate::runner::{Outcome, Perform, Run};

/// The preconditions, and the candidate.
pub(super) fn checks(
    view: &ClusterView<'_>,
    request: &FailoverRequest,
) -> (Vec<Check>, Option<MemberName>) {
    let candidate = named(&request.candidate);
    match request.site.as_str() {
        "" if view.state.is_standby_cluster() => {
            view.standby_leader_checks(None, candidate.as_ref())
        }
        "" => (view.failover_checks(candidate.as_ref(), request.allow_data_loss), candidate),
        site => view.site_failover_checks(site, candidate.as_ref(), request.allow_data_loss),
    }
}

impl Perform for FailoverRequest {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Failover {
            candidate: leader_change::target(&self.candidate, &self.site),
            allow_data_loss: self.allow_data_loss,
            holder_is_stopped: self.holder_is_stopped,
        })
    }

    async fn perform(self, run: &Run) -> Outcome {
        if self.candidate.is_empty() && leader_change::leads_already(run, &self.site) {
            return Ok(Success::SiteLeadsAlready(self.site));
        }
        let (epoch, (checks, candidate)) =
            run.node.with_view(|view| (view.state.epoch(), checks(view, &self)));
        first_unmet(&checks).map_or(Ok(()), Err)?;
        if let Some(to) = candidate.clone().filter(|_| run.node.state().is_standby_cluster()) {
            return super::standby_cluster::change_leader(run, to).await;
        }
        let archived = run.node.state().archived_anywhere();
        run.apply(Failover {
            epoch,
            candidate: candidate.clone(),
            allow_data_loss: self.allow_data_loss,
            holder_is_stopped: self.holder_is_stopped,
            at: clock::wall(),
        })
        .await?;
        run.step(ProgressStep::EpochEndRequested { epoch });
        // A leader that is unreachable cannot release its lease.
        let delay = run.node.state().settings.failover_delay.duration();
        let limit = run.node.timings().failover_result + delay;
        let done = leader_change::follow(run, epoch, candidate, limit).await?;
        if let Some(bytes) = archived.and_then(|next| run.node.state().bytes_left_behind(next)) {
            run.step(ProgressStep::ArchiveLeftBehind { bytes });
        }
        Ok(done)
    }
}
