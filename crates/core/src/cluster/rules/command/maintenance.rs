//! Maintenance mode and fencing.
//!
//! While a lease is held, only its holder changes `paused`, by a renewal: only the holder can determine
//! whether its guard has a deadline (docs/protocol.md, "Maintenance mode and fencing").

use serde::{Deserialize, Serialize};

use super::{Apply, Rejection};
use crate::cluster::rules::activity::ActivityRequest;
use crate::cluster::rules::apply::Entry;
use crate::cluster::{ClusterState, EventDetail, LeaseState};
use crate::ids::{MemberName, WallTime};

/// Requests the start or the end of maintenance mode. While the lease is held, the holder's next renewal
/// carries this out. The end also opens a cluster that a restore has kept closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetPause {
    pub paused: bool,
    pub at: WallTime,
}

impl Apply for SetPause {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(if self.paused { ActivityRequest::Pause } else { ActivityRequest::Resume })
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { paused, at } = self;
        if paused && let Some(election) = &state.election {
            return Err(Rejection::ElectionOpen(election.epoch));
        }
        if !paused {
            state.backups.is_closed = false;
        }
        if state.pause_wanted == paused {
            return Ok(());
        }
        state.pause_wanted = paused;
        // While no lease is held, no renewal can carry out the request, so it takes effect at once.
        if let Some(record) =
            state.leader.as_mut().filter(|record| record.state != LeaseState::Held)
        {
            record.paused = paused;
        }
        let event = EventDetail::MaintenanceMode { on: paused };
        entry.record(state, at, &MemberName::default(), event);
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}

/// Fences a member, so that its PostgreSQL stays stopped, or unfences it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetFence {
    pub member: MemberName,
    pub fenced: bool,
    pub at: WallTime,
}

impl Apply for SetFence {
    fn request(&self, _: &ClusterState) -> Option<ActivityRequest> {
        Some(ActivityRequest::Fence)
    }

    fn apply(self, state: &mut ClusterState, entry: Entry) -> Result<(), Rejection> {
        let Self { member, fenced, at } = self;
        if !state.members.contains_key(&member) {
            return Err(Rejection::UnknownMember(member));
        }
        let (changed, event) = if fenced {
            (state.fenced.insert(member.clone()), EventDetail::Fenced)
        } else {
            (state.fenced.remove(&member), EventDetail::Unfenced)
        };
        if changed {
            entry.record(state, at, &member, event);
        }
        Ok(())
    }

    fn stamp(&mut self, now: WallTime) {
        self.at = now;
    }
}
