//! Maintenance mode and fencing.
//!
//! While a lease is held, only its holder changes `paused`, by a renewal: only the holder can determine
//! whether its guard has a deadline (docs/protocol.md, "Maintenance mode and fencing").

use super::Entry;
use crate::command::{Command, Rejection};
use crate::event::EventDetail;
use crate::ids::MemberName;
use crate::record::LeaseState;
use crate::state::ClusterState;

pub(super) fn apply(
    state: &mut ClusterState,
    entry: Entry,
    command: Command,
) -> Result<(), Rejection> {
    match command {
        Command::SetPause { paused, at } => {
            if let Some(election) = state.election.as_ref().filter(|_| paused) {
                return Err(Rejection::ElectionOpen(election.epoch));
            }
            if state.pause_wanted == paused {
                return Ok(());
            }
            state.pause_wanted = paused;
            if let Some(record) =
                state.leader.as_mut().filter(|record| record.state != LeaseState::Held)
            {
                record.paused = paused;
            }
            let event = EventDetail::MaintenanceMode { on: paused };
            entry.record(state, at, &MemberName::default(), event);
            Ok(())
        }
        Command::SetFence { member, fenced, at } => {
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
        _ => Ok(()),
    }
}
