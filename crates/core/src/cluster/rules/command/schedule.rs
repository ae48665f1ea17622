//! Scheduled switchovers and restarts.

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::ClusterState;
use crate::cluster::activity::schedule::{Scheduled, ScheduledPlan};
use crate::cluster::rules::apply::Entry;
use crate::ids::{MemberName, WallTime};

/// Schedules an operation. A cluster has at most one scheduled switchover, and a member at most one scheduled restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule(pub Scheduled);

impl Apply for Schedule {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let Self(new) = self;
        let candidate = match &new.plan {
            ScheduledPlan::Switchover { candidate } => candidate.as_ref(),
            ScheduledPlan::Restart { .. } => None,
        };
        let is_unknown = |name: &&MemberName| !state.members.contains_key(name);
        if let Some(unknown) = candidate.into_iter().chain([&new.member]).find(is_unknown) {
            return Err(Rejection::UnknownMember(unknown.clone()));
        }
        let conflicts = |old: &Scheduled| {
            old.is_switchover() == new.is_switchover()
                && (new.is_switchover() || old.member == new.member)
        };
        if state.schedule.iter().any(conflicts) {
            return Err(Rejection::AlreadyScheduled);
        }
        state.schedule.push(new);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

/// Cancels a scheduled operation, or claims it to carry it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unschedule(pub Scheduled);

impl Apply for Unschedule {
    fn apply(self, state: &mut ClusterState, _: Entry) -> Result<(), Rejection> {
        let index = state.schedule.iter().position(|scheduled| *scheduled == self.0);
        state.schedule.remove(index.ok_or(Rejection::NotScheduled)?);
        Ok(())
    }

    fn stamp(&mut self, _: WallTime) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_is_scheduled_once_and_removed_once() {
        let members =
            ["n1", "n2"].map(|name| (name.into(), crate::cluster::MemberRecord::default())).into();
        let mut state = ClusterState { members, ..ClusterState::default() };
        let (role, version_below) = Default::default();
        let restart = ScheduledPlan::Restart { role, pending: false, version_below, timeout_ms: 0 };
        let to = |name: &str| ScheduledPlan::Switchover { candidate: Some(name.into()) };
        let entry = |member: &str, plan| Scheduled { at: WallTime(7), member: member.into(), plan };
        for (new, expected) in [
            (entry("n1", to("n3")), Err(Rejection::UnknownMember("n3".into()))),
            (entry("n1", to("n2")), Ok(())),
            (entry("n2", to("n1")), Err(Rejection::AlreadyScheduled)),
            (entry("n1", restart.clone()), Ok(())),
            (entry("n2", restart.clone()), Ok(())),
            (entry("n2", restart), Err(Rejection::AlreadyScheduled)),
        ] {
            assert_eq!(
                Schedule(new.clone()).apply(&mut state, Entry { index: 1 }),
                expected,
                "{new:?}"
            );
        }
        let mut remove = || Unschedule(entry("n1", to("n2"))).apply(&mut state, Entry { index: 2 });
        assert_eq!(remove(), Ok(()));
        assert_eq!(remove(), Err(Rejection::NotScheduled));
    }
}
