//! Switchovers and restarts that an operator has scheduled. A member removes an entry from the replicated state before it
//! carries it out, so that this happens at most once.

use serde::{Deserialize, Serialize};

use crate::command::Rejection;
use crate::ids::{MemberName, WallTime};
use crate::operation::Operation;
use crate::state::ClusterState;

/// An operation is left out if it cannot begin within this many milliseconds: its maintenance window may have ended.
pub const MAX_DELAY_MS: u64 = 60_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    pub at: WallTime,
    /// The member that restarts or hands over. Its clock decides.
    pub member: MemberName,
    pub plan: Plan,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Plan {
    Switchover {
        candidate: Option<MemberName>,
    },
    /// The conditions are checked at the scheduled time. An empty one is always met.
    Restart {
        role: String,
        pending: bool,
        version_below: String,
        timeout_ms: u64,
    },
}

impl Scheduled {
    pub fn is_switchover(&self) -> bool {
        matches!(self.plan, Plan::Switchover { .. })
    }

    pub fn operation(&self) -> Operation {
        match &self.plan {
            Plan::Switchover { candidate } => {
                Operation::Switchover { candidate: candidate.clone().map(|name| name.0) }
            }
            Plan::Restart { .. } => Operation::Restart { member: self.member.0.clone() },
        }
    }

    /// When `me` removes the entry. The other members do so only if its member has not.
    pub fn due_for(&self, me: &MemberName) -> WallTime {
        let wait_ms = if self.member == *me { 0 } else { 2 * MAX_DELAY_MS };
        WallTime(self.at.0.saturating_add(wait_ms))
    }
}

impl ClusterState {
    /// A cluster has at most one scheduled switchover, and a member at most one scheduled restart.
    pub(crate) fn add_to_schedule(&mut self, new: Scheduled) -> Result<(), Rejection> {
        let candidate = match &new.plan {
            Plan::Switchover { candidate } => candidate.as_ref(),
            Plan::Restart { .. } => None,
        };
        let is_unknown = |name: &&MemberName| !self.members.contains_key(name);
        if let Some(unknown) = candidate.into_iter().chain([&new.member]).find(is_unknown) {
            return Err(Rejection::UnknownMember(unknown.clone()));
        }
        let conflicts = |old: &Scheduled| {
            old.is_switchover() == new.is_switchover()
                && (new.is_switchover() || old.member == new.member)
        };
        if self.schedule.iter().any(conflicts) {
            return Err(Rejection::AlreadyScheduled);
        }
        self.schedule.push(new);
        Ok(())
    }

    pub(crate) fn remove_from_schedule(&mut self, entry: &Scheduled) -> Result<(), Rejection> {
        let index = self.schedule.iter().position(|it| it == entry);
        self.schedule.remove(index.ok_or(Rejection::NotScheduled)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_scheduled_once_and_removed_once() {
        let members = ["n1", "n2"].map(|name| (name.into(), crate::Member::default())).into();
        let mut state = ClusterState { members, ..ClusterState::default() };
        let (role, version_below) = Default::default();
        let restart = Plan::Restart { role, pending: false, version_below, timeout_ms: 0 };
        let to = |name: &str| Plan::Switchover { candidate: Some(name.into()) };
        let entry = |member: &str, plan| Scheduled { at: WallTime(7), member: member.into(), plan };
        for (new, expected) in [
            (entry("n1", to("n3")), Err(Rejection::UnknownMember("n3".into()))),
            (entry("n1", to("n2")), Ok(())),
            (entry("n2", to("n1")), Err(Rejection::AlreadyScheduled)),
            (entry("n1", restart.clone()), Ok(())),
            (entry("n2", restart.clone()), Ok(())),
            (entry("n2", restart), Err(Rejection::AlreadyScheduled)),
        ] {
            assert_eq!(state.add_to_schedule(new.clone()), expected, "{new:?}");
        }
        let switchover = entry("n1", to("n2"));
        assert_eq!(state.remove_from_schedule(&switchover), Ok(()));
        assert_eq!(state.remove_from_schedule(&switchover), Err(Rejection::NotScheduled));
    }
}
