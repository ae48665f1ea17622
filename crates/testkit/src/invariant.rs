//! Invariants of the replicated state, which are true after any sequence of commands.
//!
//! The golden scripts, the simulation, the model checker and the property tests check them after each command.

use howdah_core::cluster::earlier::Earlier;
use howdah_core::cluster::history::event::CancelReason;
use howdah_core::{ClusterState, EventDetail, LeaseState, Timeline};
use serde_json::Value;

/// Returns the violated invariants, or an empty list.
pub fn violations(before: &ClusterState, after: &ClusterState) -> Vec<String> {
    let mut found = Vec::new();
    if after.epoch() < before.epoch() {
        found.push(format!("the epoch decreased from {} to {}", before.epoch(), after.epoch()));
    }
    if let (Some(old), Some(new)) = (&before.leader, &after.leader)
        && old.epoch == new.epoch
    {
        if (&old.holder, old.incarnation) != (&new.holder, new.incarnation) {
            found.push(format!("epoch {} changed its holder", old.epoch));
        }
        if new.renewals < old.renewals {
            found.push("the number of renewals decreased".into());
        }
        if old.state != LeaseState::Held && new.state == LeaseState::Held {
            found.push("a lease is held again after it had ended".into());
        }
    }
    // A major upgrade begins other timelines.
    let is_same_system = before.system_identifier() == after.system_identifier();
    for (number, record) in before.timelines.recorded.iter().filter(|_| is_same_system) {
        if after.timelines.recorded.get(number) != Some(record) {
            found.push(format!("timeline {number} changed after it was recorded"));
        }
    }
    for (number, record) in &after.timelines.recorded {
        if record.parent.is_some_and(|parent| parent.timeline >= *number) {
            found.push(format!("timeline {number} has a parent whose number is not lower"));
        }
    }
    if let Some(leader) = &after.leader
        && leader.reserved == Timeline(0)
    {
        found.push("the leader record has no reserved timeline".into());
    }
    let revoked = after.leader.as_ref().is_some_and(|l| l.state == LeaseState::Revoked);
    if revoked != after.election.is_some() {
        found.push("an election must be open exactly while the lease is revoked".into());
    }
    if after.feature_level <= Earlier::EventsAreSentences.last_level() {
        return found;
    }
    let mut texts = sentences(before, after);
    // Each release stores exactly these words for a backup that a restore ends.
    texts.retain(|text| text != "a restore has begun");
    found.extend(texts.iter().map(|text| format!("the state contains a sentence: {text:?}")));
    found
}

/// Finds sentences in what the last command added to the state. The state must contain typed facts instead: if a
/// release corrected a sentence, members with this release and with older ones would store different states. Texts
/// that a client, an operator or the proposer chose are allowed.
fn sentences(before: &ClusterState, after: &ClusterState) -> Vec<String> {
    let mut added = Vec::new();
    let last_event = before.events.back().map_or(0, |event| event.index);
    for event in after.events.iter().rev().take_while(|event| event.index > last_event) {
        if !matches!(
            event.detail,
            EventDetail::OperationEnded { .. }
                | EventDetail::Incident(_)
                | EventDetail::Upgrade(_)
                | EventDetail::SettingsChanged { .. }
                | EventDetail::SwitchoverCancelled { reason: CancelReason::HandoverFailed(_), .. }
        ) {
            added.push(serde_json::json!(event));
        }
    }
    let last_change = before.changes.back().map(|change| change.epoch);
    added.extend(
        after
            .changes
            .iter()
            .rev()
            .take_while(|change| Some(change.epoch) > last_change)
            .map(|change| serde_json::json!(change)),
    );
    if before.election != after.election {
        added.push(serde_json::json!(after.election));
    }
    let mut found = Vec::new();
    added.iter().for_each(|value| collect_sentences(value, &mut found));
    found
}

fn collect_sentences(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::String(text) if text.contains(' ') => found.push(text.clone()),
        Value::Array(values) => values.iter().for_each(|one| collect_sentences(one, found)),
        Value::Object(fields) => fields.values().for_each(|one| collect_sentences(one, found)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use howdah_core::cluster::history::Format1Text;
    use howdah_core::cluster::history::event::Event;
    use howdah_core::{Epoch, EventKind, MemberName, WallTime};

    use super::*;

    #[test]
    fn a_sentence_in_the_state_is_detected() {
        let before =
            ClusterState { feature_level: howdah_core::FEATURE_LEVEL, ..ClusterState::default() };
        let mut after = before.clone();
        let text = Format1Text("n1 changed its mind".into());
        after.events.push_back(Event {
            index: 1,
            at: WallTime(0),
            epoch: Epoch(0),
            member: MemberName::from("n1"),
            detail: EventDetail::Format1 { kind: EventKind::Member, text },
        });
        assert_eq!(sentences(&before, &after), ["n1 changed its mind"]);
        assert!(!violations(&before, &after).is_empty());
    }
}
