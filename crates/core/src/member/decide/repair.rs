//! When a repair may begin, and what follows one that fails (rules B2 and B3 in docs/protocol.md).

use super::follower;
use crate::cluster::LeaderRecord;
use crate::cluster::history::event::ReleaseReason;
use crate::cluster::rules::peer::PeerView;
use crate::member::action::Decision;
use crate::member::reason::Reason;
use crate::member::view::View;
use crate::safety_rules::safety_rules;

/// After this number of failed rewinds, the data is copied.
const REWINDS: u32 = 3;

/// Whether this leader is likely to fail again, and to interrupt a rewind, after which the data would be unusable.
pub(crate) fn is_fragile(leader: &PeerView) -> bool {
    leader.facts.has_just_failed && safety_rules().repair_waits
}

/// The decision to keep the data as it is, until the leader has run for a while without a fault.
pub(super) fn await_stable_leader(view: &View<'_>, record: &LeaderRecord) -> Option<Decision> {
    let wait = Decision::wait(Reason::RepairAwaits(record.holder.clone()));
    if view.peers.get(&record.holder).is_some_and(is_fragile) {
        return Some(wait);
    }
    // The statement that has crashed this server is probably repeated on its successor.
    let has_crashed = view.local.gives_up.as_ref().is_some_and(|(epoch, why)| {
        epoch.next() == record.epoch
            && matches!(why, ReleaseReason::Crashed | ReleaseReason::CrashedWithFailoverQuorum)
    });
    let until = view.lease.election_seen + view.timings.successor_on_trial;
    // In strict mode, a successor that needs this member admits no clients before the rewind has ended.
    let blocks_clients = view.state.is_strict() && follower::is_needed(view, record);
    let waits = has_crashed && view.now < until && !blocks_clients;
    (waits && safety_rules().repair_waits).then(|| wait.until(until))
}

pub(super) fn has_tried_enough_rewinds(view: &View<'_>) -> bool {
    view.local.failed_rewinds >= REWINDS && safety_rules().repair_escalates
}
