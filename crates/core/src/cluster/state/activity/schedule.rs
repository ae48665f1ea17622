//! Switchovers and restarts that an operator has scheduled. A member removes an entry from the replicated state before it
//! carries it out, so that this happens at most once.

use serde::{Deserialize, Serialize};

use crate::cluster::Operation;
use crate::ids::{MemberName, WallTime};

/// An operation is left out if it cannot begin within this many milliseconds: its maintenance window may have ended.
pub const MAX_DELAY_MS: u64 = 60_000;
/// The time that each member of a group has to claim it, in milliseconds.
const TURN_MS: u64 = 3000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scheduled {
    pub at: WallTime,
    /// The member that restarts or hands over. Its clock decides.
    pub member: MemberName,
    pub plan: ScheduledPlan,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduledPlan {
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
        matches!(self.plan, ScheduledPlan::Switchover { .. })
    }

    pub fn operation(&self) -> Operation {
        match &self.plan {
            ScheduledPlan::Switchover { candidate } => {
                Operation::Switchover { candidate: candidate.clone().map(|name| name.0) }
            }
            ScheduledPlan::Restart { .. } => Operation::Restart { member: self.member.0.clone() },
        }
    }

    /// The entries that one member carries out together with this one: the restarts for the same time, by name.
    pub fn group<'a>(&self, schedule: &'a [Self]) -> Vec<&'a Self> {
        let belongs = |scheduled: &&Self| {
            scheduled.at == self.at && scheduled.is_switchover() == self.is_switchover()
        };
        let mut group: Vec<_> = schedule.iter().filter(belongs).collect();
        group.sort_by_key(|scheduled| &scheduled.member);
        group
    }

    /// The time at which `me` tries to remove the entry from the schedule. The members of its group take turns, so that each
    /// acts only if those before it have not. Any other member waits until it is too late to carry out the operation.
    pub fn due_for(&self, me: &MemberName, schedule: &[Self]) -> WallTime {
        let place = self.group(schedule).iter().position(|scheduled| scheduled.member == *me);
        let wait_ms = place.map_or(2 * MAX_DELAY_MS, |place| place as u64 * TURN_MS);
        WallTime(self.at.0.saturating_add(wait_ms))
    }
}
