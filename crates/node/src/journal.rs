//! Records events and outages in the replicated log. Nothing waits for this, and a failure affects no decision.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::cluster::command::{RecordIncident, RecordPresence};
use howdah_core::cluster::history::event::EventDetail;
use howdah_core::cluster::history::incident::Incident;
use howdah_core::status::{ClusterView, Detector};
use howdah_core::text::Diagnostic;
use howdah_core::{ClusterState, Command, Problem, WallTime};
use tokio::time::{sleep, timeout};

use crate::clock;
use crate::handle::{NodeHandle, NotApplied, Proposer};
use crate::recorded::REPEAT_AFTER;

const PROPOSAL_LIMIT: Duration = Duration::from_secs(10);
/// A member that has no contact with a majority keeps an entry for this time.
const WAIT_LIMIT: Duration = Duration::from_secs(3600);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl NodeHandle {
    /// Reports the failure of a script as an event, and as a problem until its next success.
    pub fn script_ended(self: &Arc<Self>, script: &str, result: Result<(), String>) {
        let script = script.to_owned();
        let cause = result.err().map(Diagnostic);
        let problem =
            cause.clone().map(|cause| Problem::ScriptFailed { script: script.clone(), cause });
        self.problems.set(Detector::Script(script.clone()), problem);
        if let Some(cause) = cause {
            self.record_incident(Incident::ScriptFailed { script, cause }, clock::wall());
        }
    }

    pub fn record_incident(self: &Arc<Self>, incident: Incident, at: WallTime) {
        if !self.recorded.is_repeated(&incident, clock::boot()) {
            self.record(RecordIncident {
                member: self.me.clone(),
                incident: incident.clipped(),
                at,
            });
        }
    }

    /// Proposes the command as soon as a majority is reachable, unless members of an older version could not decode it.
    pub fn record(self: &Arc<Self>, command: impl Into<Command>) {
        let node = self.clone();
        let command = command.into();
        if command.clone().for_level(self.state().feature_level).is_err() {
            return;
        }
        tokio::spawn(timeout(WAIT_LIMIT, async move {
            loop {
                node.until(|view| view.raft.quorum.then_some(())).await;
                if has_incident(&node.state(), &command) {
                    return;
                }
                match node.propose(command.clone(), Proposer::Member, PROPOSAL_LIMIT).await {
                    Err(NotApplied::Log(_)) => sleep(CHECK_INTERVAL).await,
                    Err(why) => return tracing::debug!(%why, "cannot record an event"),
                    Ok(_) => return,
                }
            }
        }));
    }
}

/// A proposal whose result is unknown is repeated. Unlike the other commands, an incident would then be recorded twice.
fn has_incident(state: &ClusterState, command: &Command) -> bool {
    let Command::RecordIncident(RecordIncident { member, incident, at }) = command else {
        return false;
    };
    let detail = EventDetail::Incident(incident.clone());
    state
        .events
        .iter()
        .any(|event| event.member == *member && event.at == *at && event.detail == detail)
}

/// While this member leads, it keeps the list of absent members in the log equal to what it sees.
pub(crate) async fn record_presence(node: Arc<NodeHandle>) {
    let started = clock::boot();
    loop {
        tokio::time::sleep_until(clock::next_tick(CHECK_INTERVAL)).await;
        let state = node.state();
        let leads = state.held().is_some_and(|record| record.holder == node.me);
        if !leads {
            continue;
        }
        let is_new = clock::boot().since(started) < node.timings().new_agent;
        if let Some(change) = node.with_view(|view| presence_change(view, is_new))
            && let Err(why) = node.propose(change, Proposer::Member, PROPOSAL_LIMIT).await
        {
            tracing::debug!(%why, "cannot record an event");
        }
    }
}

/// Finds a member that has become unreachable or has returned. A missing status does not always prove a failure: this
/// agent may have just started (`is_new`), or the other member may be joining the cluster.
fn presence_change(view: &ClusterView<'_>, is_new: bool) -> Option<RecordPresence> {
    let now = clock::wall();
    let state = view.state;
    state.all_members().filter(|_| view.raft.quorum).find_map(|(name, _)| {
        let is_present = view.recent_status(name).is_some();
        let age = view.status_of(name).map(|(_, age)| age);
        let is_recent = |event: &howdah_core::Event| {
            event.member == *name && now.since(event.at) < REPEAT_AFTER
        };
        let is_unknown = || age.is_none() && (is_new || state.events.iter().any(is_recent));
        let differs = is_present == state.journal.absent.contains(name) && !is_unknown();
        differs.then(|| RecordPresence {
            member: name.clone(),
            is_present,
            at: now - age.unwrap_or_default(),
        })
    })
}

#[cfg(test)]
mod tests {
    use howdah_core::{Epoch, Event};

    use super::*;

    #[test]
    fn an_incident_is_proposed_again_only_if_the_log_lacks_it() {
        let (incident, at) = (Incident::LeaseExpired, WallTime(7));
        let detail = EventDetail::Incident(incident.clone());
        let event = Event { index: 1, at, epoch: Epoch(1), member: "n1".into(), detail };
        let state = ClusterState { events: [event].into(), ..ClusterState::default() };
        for (member, at, is_known) in [("n1", 7, true), ("n1", 8, false), ("n2", 7, false)] {
            let (member, incident, at) = (member.into(), incident.clone(), WallTime(at));
            let command = RecordIncident { member, incident, at }.into();
            assert_eq!(has_incident(&state, &command), is_known);
        }
    }
}
