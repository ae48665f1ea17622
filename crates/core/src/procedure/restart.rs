//! The steps of restarts, and how a member's status shows that a restart has ended.

use crate::cluster::activity::job::Job;
use crate::cluster::activity::sequence::{Sequence, SequenceKind, SequenceStep, SequenceTask};
use crate::cluster::operation::{OperationError, Success};
use crate::ids::{MemberName, WallTime};
use crate::status::{
    ClusterView, MemberReport, MemberState, MemberStatus, Problem, Reported, RestartOrder,
};

/// After this number of failed starts, a restart is reported as failed. The member continues to try.
const FAILED_STARTS: u32 = 3;

impl RestartOrder {
    /// The start time of the member's server, if any later one has the new parameters. This does not apply to a lower limit,
    /// which a standby gets only if it restarts after the leader.
    pub fn outdated_server(&self, members: &[MemberReport], name: &MemberName) -> Option<WallTime> {
        members.iter().find(|member| member.name == *name && self.lowered.is_none())?.started_at
    }

    /// The steps that restart PostgreSQL in this order. `restart` returns the task for one member.
    pub fn steps(
        &self,
        members: &[MemberReport],
        kind: SequenceKind,
        restart: impl Fn(&MemberName) -> SequenceTask,
    ) -> Vec<SequenceStep> {
        let is_rolling = kind == SequenceKind::RollingRestart;
        let switches = is_rolling && self.lowered.is_none() && members.len() > 1;
        let mut steps = Vec::new();
        let mut follows_leader = false;
        for member in &self.members {
            let tasks = [
                // Each member gets this step, because a failover can make any of them the leader.
                switches.then_some(SequenceTask::HandOver),
                // A standby learns a lower limit from the WAL.
                follows_leader.then_some(SequenceTask::Replay),
                Some(restart(member)),
                is_rolling.then_some(SequenceTask::CatchUp),
            ];
            steps.extend(tasks.into_iter().flatten().map(|task| SequenceStep::new(member, task)));
            follows_leader |= members.iter().any(|report| report.name == *member && report.leads());
        }
        steps
    }
}

impl Sequence {
    /// The rolling restart of the servers whose parameters need one; `None` if there is no such server.
    pub fn for_pending_restarts(view: &ClusterView<'_>) -> Option<Self> {
        let members = &view.member_reports();
        let pending = members.iter().filter(|member| !member.pending_restart.is_empty());
        let order = RestartOrder::of(&pending.collect::<Vec<_>>());
        let restart = |name: &MemberName| SequenceTask::RestartPostgres {
            timeout_ms: 0,
            only: order.outdated_server(members, name),
        };
        let steps = order.steps(members, SequenceKind::RollingRestart, restart);
        (!steps.is_empty())
            .then(|| Self::after(view.state.sequence.as_ref(), SequenceKind::RollingRestart, steps))
    }
}

impl MemberStatus {
    /// The number of failures of the job that keeps failing; 0 if there is none.
    pub fn failure_count(&self) -> u32 {
        self.failing_job().map_or(0, |(_, count, _)| count)
    }

    /// The result of a restart; `None` while it is in progress. The arguments are the server's start time and the
    /// [`Self::failure_count`] before the restart.
    pub fn restart_result(
        &self,
        started_at: WallTime,
        failures: u32,
    ) -> Option<Result<Success, OperationError>> {
        let member = self.member.clone();
        let is_new = self.started_at.is_some_and(|time| time != started_at);
        if is_new && self.running && self.admits_clients {
            // The next member would refuse the same parameters.
            let refusal =
                self.problems.iter().filter_map(Reported::known).find_map(
                    |problem| match problem {
                        Problem::EarlierParameters { cause, .. } => Some(cause.clone()),
                        _ => None,
                    },
                );
            return Some(match refusal {
                Some(cause) => Err(OperationError::JobFailed { member, job: Job::Start, cause }),
                None => Ok(Success::Restarted { member }),
            });
        }
        let (job, count, cause) = self.failing_job()?;
        let has_failed = matches!(job, Job::Start | Job::StartInPlace)
            && count >= failures.saturating_add(FAILED_STARTS);
        has_failed.then(|| Err(OperationError::JobFailed { member, job, cause: cause.clone() }))
    }
}

impl ClusterView<'_> {
    /// A member other than `except` that has its data, but whose PostgreSQL is down or starting, for whatever reason.
    pub fn restarting_member(&self, except: &MemberName) -> Option<MemberName> {
        let is_other = |name: &&MemberName| *name != except && !self.state.fenced.contains(*name);
        let others = self.state.members.keys().filter(is_other);
        let found = others.filter_map(|name| self.recent_status(name)).find(|status| {
            let has_data = status.progress.is_none()
                && !matches!(status.failing_job(), Some((Job::Clone | Job::Rewind, ..)));
            let is_stopping =
                matches!(status.state, MemberState::Restarting | MemberState::Stopping);
            has_data && (!status.admits_clients || is_stopping)
        });
        found.map(|status| status.member.clone())
    }
}
