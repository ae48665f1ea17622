//! The long work that members do. The time limit of a command or a procedure applies only while no member works on its result.

use super::preconditions::check;
use super::{ClusterReport, ClusterView, MemberState};
use crate::MemberName;
use crate::backup::Task;
use crate::operation::{Check, Found, Precondition, WaitingFor};

impl ClusterView<'_> {
    pub fn works_on(&self, awaited: &WaitingFor) -> bool {
        match awaited {
            WaitingFor::Status { member }
            | WaitingFor::Restart { member }
            | WaitingFor::Stop { member }
            | WaitingFor::Start { member }
            | WaitingFor::CatchUp { member }
            | WaitingFor::Step { member }
            | WaitingFor::Join { member } => self.is_working(member),
            WaitingFor::NewLeader
            | WaitingFor::Pause
            | WaitingFor::Resume
            | WaitingFor::Passwords
            | WaitingFor::Removal { .. }
            | WaitingFor::Voters
            | WaitingFor::Promotion => self.works_on_leadership(),
        }
    }

    /// The long work that a change of leader would end.
    pub(super) fn discarded_work(&self) -> Vec<Check> {
        let rebuilds = self.state.members.keys().filter_map(|member| {
            let status = self.recent_status(member)?;
            let (percent, is_rewind) =
                (status.progress.as_ref()?.percent, status.state == MemberState::Rewinding);
            Some(Found::Rebuild { member: member.clone(), is_rewind, percent })
        });
        let backup = self
            .state
            .backups
            .running
            .as_ref()
            .filter(|run| matches!(run.task, Task::Backup { .. }));
        let backup = backup.map(|run| Found::Backup { runner: run.runner.clone() });
        rebuilds.chain(backup).map(|found| check(Precondition::RunningWork, found, None)).collect()
    }

    pub(crate) fn is_working(&self, member: &MemberName) -> bool {
        self.recent_status(member).is_some_and(|status| status.facts.is_working)
    }

    /// An election and the first commits of a new leader can wait for any member, and a switchover waits for its candidate.
    fn works_on_leadership(&self) -> bool {
        let candidate = self.state.switchover.as_ref().map(|pending| &pending.to);
        let lacks_primary = self.why_not_serving().is_some() && !self.state.is_standby_cluster();
        let mut working = self.state.members.keys().filter(|name| self.is_working(name));
        working.any(|name| {
            [self.leader(), self.state.standby_leader(), candidate].contains(&Some(name))
                || lacks_primary
        })
    }
}

impl ClusterReport {
    /// Whether no primary serves clients, but a member makes progress with work that can lead to one.
    pub fn works_on_leadership(&self) -> bool {
        let mut reachable =
            self.members.iter().filter(|member| member.state != MemberState::Unreachable);
        self.not_serving().is_some() && reachable.any(|member| member.facts.is_working)
    }
}
