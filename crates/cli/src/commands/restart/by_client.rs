//! Carries out the steps of a restart with one request each. This is for a single step, and for a cluster without a
//! majority. The remaining steps are left out if the client ends.

use std::time::Duration;

use howdah_core::cluster::activity::sequence::{
    Sequence, SequenceKind, SequenceStep, SequenceTask,
};
use howdah_core::report::ClusterReport;
use howdah_core::status::{MemberReport, MemberState};
use howdah_core::{Lsn, OperationError};
use howdah_rpc::control::{MemberRequest, RestartRequest};

use super::RestartArgs;
use crate::args::Format;
use crate::client::{self, Endpoints};
use crate::commands::act::follow;
use crate::commands::procedure;
use crate::failure::{DONE, Failure, REFUSED};
use crate::wait::{Seen, until};

/// Time for a member to catch up, before the next one is restarted. It begins again while a member makes progress.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

/// `first` is the status from which the steps were planned.
pub(super) async fn run(
    format: Format,
    args: &RestartArgs,
    endpoints: &Endpoints,
    first: &ClusterReport,
    sequence: &Sequence,
) -> Result<u8, Failure> {
    let client = Client { format, args, endpoints };
    let mut worst = DONE;
    for (index, step) in sequence.steps.iter().enumerate() {
        let status = if index == 0 { first } else { &client.status().await? };
        let code = client.carry_out(step, status).await?;
        worst = worst.max(code);
        let can_restart =
            status.member(step.member.as_str()).is_some_and(MemberReport::can_restart);
        if code != DONE && (sequence.kind != SequenceKind::Restart || can_restart) {
            procedure::say_what_is_left_out(format, sequence, index)?;
            return Ok(REFUSED);
        }
    }
    Ok(worst)
}

struct Client<'a> {
    format: Format,
    args: &'a RestartArgs,
    endpoints: &'a Endpoints,
}

impl Client<'_> {
    async fn carry_out(&self, step: &SequenceStep, status: &ClusterReport) -> Result<u8, Failure> {
        let name = step.member.as_str();
        let leads = status.is_leader(step.member.as_str());
        let started_at = status.member(name).and_then(|member| member.started_at);
        let no_majority = || Failure::Refused(OperationError::NoMajority.to_string());
        match step.task {
            SequenceTask::HandOver if leads => Err(no_majority()),
            SequenceTask::TakeOver if !leads => Err(no_majority()),

            SequenceTask::CatchUp => self.wait_until_streaming(name, None).await,
            SequenceTask::Replay => {
                let leader = status.members.iter().find(|member| member.leads());
                self.wait_until_streaming(name, leader.and_then(|leader| leader.receive_lsn)).await
            }
            SequenceTask::RestartPostgres { only, .. }
                if only.zip(started_at).is_some_and(|(wanted, running)| wanted != running) =>
            {
                Ok(DONE)
            }
            SequenceTask::RestartPostgres { only, .. } => {
                // `only` is not set for a lower limit, which a standby does not report as pending while it runs with its
                // primary's value.
                let pending = self.args.pending && only.is_some();
                let request = RestartRequest { pending, ..self.args.request(&step.member) };
                let stream = client::reach(self.endpoints).await?.client.restart(request).await?;
                follow(self.format, false, stream.into_inner()).await
            }
            SequenceTask::RestartAgent { was_ready } => {
                self.restart_agent(name, was_ready, status).await
            }
            // The member has the role that a switchover would give it.
            _ => Ok(DONE),
        }
    }

    async fn status(&self) -> Result<ClusterReport, Failure> {
        Ok(client::reach(self.endpoints).await?.status)
    }

    async fn restart_agent(
        &self,
        name: &str,
        was_ready: bool,
        status: &ClusterReport,
    ) -> Result<u8, Failure> {
        let mut reached = client::reach_other(self.endpoints, status, name).await?;
        let request = MemberRequest { member: name.to_owned(), dry_run: false };
        let stream = reached.client.restart_agent(request).await?.into_inner();
        match follow(self.format, false, stream).await {
            Ok(DONE) => {}
            // The connection has ended with the agent.
            Err(Failure::Error(_)) if reached.status.answered_by.0 == name => {}
            other => return other,
        }
        let is_back = |member: &MemberReport| {
            member.is_ready || !was_ready && member.state != MemberState::Unreachable
        };
        self.wait_until(&format!("{name} is not ready"), async || {
            Ok(self.status().await.is_ok_and(|status| status.any_member(name).is_some_and(is_back)))
        })
        .await
    }

    /// Waits until the member streams and has replayed the WAL up to `lsn`. Returns at once if it is the leader.
    async fn wait_until_streaming(&self, name: &str, lsn: Option<Lsn>) -> Result<u8, Failure> {
        self.wait_until(&format!("{name} is not streaming, or lags behind,"), async || {
            let status = self.status().await?;
            let has_caught_up =
                |member: &MemberReport| member.gets_wal() && member.replay_lsn >= lsn;
            Ok(status.is_leader(name) || status.member(name).is_some_and(has_caught_up))
        })
        .await
    }

    /// Returns `DONE`, or fails with the text `otherwise`.
    async fn wait_until(
        &self,
        otherwise: &str,
        reached: impl AsyncFn() -> Result<bool, Failure>,
    ) -> Result<u8, Failure> {
        until(CATCH_UP_TIMEOUT, async || {
            if reached().await? {
                return Ok(Seen::Done(DONE));
            }
            let works = |member: &MemberReport| {
                member.facts.is_working && member.state != MemberState::Unreachable
            };
            if self.status().await.is_ok_and(|status| status.members.iter().any(works)) {
                return Ok(Seen::Working);
            }
            Ok(Seen::Stuck(Failure::Refused(format!(
                "{otherwise} after {} s; the remaining steps were left out; see `howdah list`",
                CATCH_UP_TIMEOUT.as_secs()
            ))))
        })
        .await
    }
}
