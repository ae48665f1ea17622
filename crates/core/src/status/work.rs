//! The long work that members do. The time limit of a command or a procedure applies only while no member works on its result.

use super::ClusterView;
use crate::cluster::operation::WaitingFor;
use crate::ids::MemberName;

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
