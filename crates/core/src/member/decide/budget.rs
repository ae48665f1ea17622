//! The budget for automatic changes of leader (rule B1 in docs/protocol.md). If the workload is the cause of a fault, the cause
//! follows the leader, and each further failover only costs another member its data.

use super::holder;
use crate::cluster::history::event::ChangeReason;
use crate::cluster::rules::election::RENEWALS_OF_A_RECOVERED_LEADER;
use crate::cluster::{LeaderRecord, OpenReason};
use crate::member::view::View;
use crate::safety_rules::safety_rules;

/// Whether a leader that can continue, or restart PostgreSQL in place, must do that instead of handing over.
pub(super) fn keeps_leader(view: &View<'_>, record: &LeaderRecord) -> bool {
    let is_repaired =
        |name| view.recent_peer(name).is_some_and(|peer| peer.facts.is_being_repaired);
    safety_rules().failover_budget
        && (is_spent(view, record)
            || view.state.members.keys().any(is_repaired)
            || !has_room_elsewhere(view))
}

/// Whether an automatic failover has begun this epoch, and the leader has not been free of faults for long enough since.
pub(crate) fn is_spent(view: &View<'_>, record: &LeaderRecord) -> bool {
    let follows_failover = view.state.changes.back().is_some_and(|change| {
        change.epoch == record.epoch
            && change.from.as_ref() != Some(&record.holder)
            && matches!(change.reason, ChangeReason::Election { opened, .. } if opened != OpenReason::Operator)
    });
    let has_stayed = view.local.stayed.is_some_and(|(epoch, at)| {
        epoch == record.epoch && view.now.since(at) < view.timings.failover_helped
    });
    // The number of renewals measures the time since the failover, also for an agent that has started later.
    follows_failover && (record.renewals < RENEWALS_OF_A_RECOVERED_LEADER || has_stayed)
}

/// False if each member that could take over has a volume that is nearly full.
pub(crate) fn has_room_elsewhere(view: &View<'_>) -> bool {
    let successors = view.state.members.keys().filter(|name| holder::can_replace(view, name, None));
    let mut rooms = successors
        .filter_map(|name| view.recent_peer(name))
        .map(|peer| !peer.facts.lacks_room)
        .peekable();
    rooms.peek().is_none() || rooms.any(|has_room| has_room)
}
