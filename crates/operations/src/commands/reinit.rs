//! Replaces the data of one standby.

use std::time::Duration;

use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::backup::progress::remaining_s;
use howdah_core::cluster::operation::{Operation, OperationError, Success, WaitingFor};
use howdah_core::cluster::rules::activity::ActivityRequest;
use howdah_core::progress::ProgressStep;
use howdah_core::status::{ClusterView, CopyProgress, MemberState, MemberStatus};
use howdah_core::text::Diagnostic;
use howdah_core::{DataId, MemberName, Reason};
use howdah_node::Seen;
use tokio::time::Instant;

use crate::runner::{Outcome, Perform, Run};

/// The operation fails if the member reports no progress for this time.
const SILENCE_LIMIT: Duration = Duration::from_secs(120);

pub struct Reinit {
    pub member: MemberName,
    /// Report the progress until the member streams with new data, or the client disconnects.
    pub wait: bool,
}

impl Perform for Reinit {
    type Done = Success;
    type Error = OperationError;

    fn for_audit(&self) -> Option<Operation> {
        Some(Operation::Reinit { member: self.member.0.clone() })
    }

    fn check(&self, view: &ClusterView<'_>) -> Result<(), OperationError> {
        let member = self.member.clone();
        match view.leader() {
            _ if !view.state.members.contains_key(&member) => {
                Err(OperationError::NoSuchMember { member: member.0 })
            }
            _ if !view.state.permits(ActivityRequest::Reinit) => {
                view.state.admit(ActivityRequest::Reinit)
            }
            None if view.state.is_standby_cluster() => Ok(()),
            None => Err(OperationError::NoLeader),
            Some(leader) if *leader == member => Err(OperationError::IsLeader { member }),
            Some(_) => Ok(()),
        }
    }

    async fn perform(self, run: &Run) -> Outcome {
        let Self { member, wait } = self;
        let old_data =
            run.node.with_view(|view| view.status_of(&member).map(|(status, _)| status.data_id));
        run.node.request_reinit(&member).await?;
        if !wait {
            return Ok(Success::RebuildStarted { member });
        }
        run.step(ProgressStep::RebuildStarted { member: member.clone() });
        let mut copy = Rebuild { old_data: old_data.unwrap_or_default(), ..Rebuild::default() };
        let look = |view: &ClusterView<'_>| match view.status_of(&member) {
            _ if run.client_is_gone() => Seen::Result(Err(OperationError::ClientDisconnected)),
            Some((status, _)) => copy.observe(run, &member, status),
            None => Seen::Nothing,
        };
        run.follow(WaitingFor::Status { member: member.clone() }, SILENCE_LIMIT, look).await
    }
}

/// What has been seen of the copy so far.
#[derive(Default)]
struct Rebuild {
    old_data: DataId,
    last_seen: Option<(MemberState, Option<CopyProgress>)>,
    /// When a percentage was first seen.
    measured_from: Option<(Instant, u64)>,
    has_begun: bool,
    failure: Option<Diagnostic>,
}

impl Rebuild {
    fn observe(&mut self, run: &Run, member: &MemberName, status: &MemberStatus) -> Seen<Outcome> {
        let state = status.state.clone();
        let progress = status.progress;
        let seen = (state.clone(), progress);
        let is_new = self.last_seen.replace(seen.clone()) != Some(seen);
        if is_new {
            let remaining_s = self.remaining_s(progress);
            run.step(ProgressStep::MemberProgress {
                member: member.clone(),
                state,
                progress,
                remaining_s,
            });
        }
        match self.result(member.clone(), status) {
            Some(result) => Seen::Result(result),
            None if is_new => Seen::Progress,
            None => Seen::Nothing,
        }
    }

    fn remaining_s(&mut self, progress: Option<CopyProgress>) -> Option<u64> {
        let percent = u64::from(progress?.percent);
        // Another attempt or phase begins with a lower value.
        self.measured_from.take_if(|(_, first)| *first > percent);
        let (began, first) = *self.measured_from.get_or_insert((Instant::now(), percent));
        remaining_s(began.elapsed(), percent - first, 100_u64.saturating_sub(first))
    }

    fn result(&mut self, member: MemberName, status: &MemberStatus) -> Option<Outcome> {
        let reason = status.reason.known();
        let gets_wal = status.is_streaming() || reason == Some(&Reason::RestoresFromArchive);
        if status.data_id != self.old_data && gets_wal {
            return Some(Ok(Success::Rebuilt { member }));
        }
        if let Some((Job::Clone, _, cause)) = status.failing_job().filter(|_| self.has_begun) {
            self.failure = Some(cause.clone());
        }
        self.has_begun |= status.progress.is_some();
        // The member has given up, and continues with its old data if it has any.
        let gave_up = status.running || matches!(reason, Some(Reason::CopiesDoNotHelp(_)));
        let cause = self.failure.take_if(|_| gave_up && status.data_id == self.old_data)?;
        Some(Err(OperationError::JobFailed { member, job: Job::Clone, cause }))
    }
}
