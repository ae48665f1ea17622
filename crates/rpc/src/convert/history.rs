//! What has happened: changes of leader, outages, drills, events, and the audit log.

use howdah_core::cluster::history::journal::{Drill, Outage};
use howdah_core::{Audit, Change, ClusterState, Event, Verdict};

use super::text_or_empty;
use crate::control;

/// The possible loss of a change depends on the changes before it, which `state` contains.
pub fn change(state: &ClusterState, change: &Change) -> control::Change {
    let (timeline, fork) = change.timeline.unwrap_or_default();
    control::Change {
        epoch: change.epoch.0,
        kind: change.kind.to_string(),
        from: text_or_empty(change.from.as_ref()),
        to: change.to.0.clone(),
        at_ms: change.at.0,
        timeline: timeline.0,
        fork_lsn: fork.0,
        reason: change.reason_text(),
        ballots: change.verdicts.iter().map(ballot).collect(),
        waited_ms: change.waited_ms,
        not_heard: change.missing.iter().map(|name| name.0.clone()).collect(),
        bar: text_or_empty(change.required_position),
        loss: howdah_core::message::explain::loss(state, change).unwrap_or_default(),
    }
}

fn ballot(verdict: &Verdict) -> control::Ballot {
    let eligible = if verdict.chosen { "chosen" } else { "eligible" };
    control::Ballot {
        member: verdict.member.0.clone(),
        timeline: verdict.position.timeline.0,
        lsn: verdict.position.lsn.0,
        eligible: verdict.ineligible.is_none(),
        verdict: verdict.ineligible.as_ref().map_or(eligible.to_owned(), ToString::to_string),
        priority: verdict.priority,
        chosen: verdict.chosen,
    }
}

impl From<&Event> for control::Event {
    fn from(event: &Event) -> Self {
        Self {
            index: event.index,
            at_ms: event.at.0,
            kind: event.detail.kind().to_string(),
            text: event.text(),
            epoch: event.epoch.0,
            member: event.member.0.clone(),
        }
    }
}

impl From<&Outage> for control::Outage {
    fn from(outage: &Outage) -> Self {
        Self {
            began_ms: outage.began.0,
            duration_ms: outage.duration_ms,
            estimate: outage.is_estimate,
            cause: outage.cause_text(),
            from: outage.from.leader.0.clone(),
            from_epoch: outage.from.epoch.0,
            to: outage.to.leader.0.clone(),
            to_epoch: outage.to.epoch.0,
            steps: outage.steps.iter().map(control::Event::from).collect(),
            loss: outage.loss.to_string(),
        }
    }
}

impl From<&Drill> for control::DrillResult {
    fn from(drill: &Drill) -> Self {
        Self {
            kind: drill.kind.name().to_owned(),
            began_ms: drill.began.0,
            from: drill.from.leader.0.clone(),
            to: text_or_empty(drill.to.as_ref().map(|term| &term.leader)),
            epoch: drill.to.as_ref().unwrap_or(&drill.from).epoch.0,
            outage_ms: drill.outage_ms,
            commits: drill.commits,
            lost: drill.lost,
            rejoin_ms: drill.rejoin_ms.unwrap_or(0),
            failure: text_or_empty(drill.failure.as_ref()),
            text: drill.to_string(),
        }
    }
}

impl From<&Audit> for control::AuditEntry {
    fn from(audit: &Audit) -> Self {
        let end = audit.end.as_ref();
        Self {
            at_ms: audit.at.0,
            who: audit.who.clone(),
            from: audit.from.clone(),
            through: audit.through.0.clone(),
            what: audit.operation.to_string(),
            ended: end.is_some(),
            done: end.is_some_and(|end| end.done),
            text: text_or_empty(end.map(|end| &end.result)),
            ended_ms: end.map_or(0, |end| end.at.0),
        }
    }
}
