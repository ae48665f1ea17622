//! Records in the replicated log what has happened to the local PostgreSQL, for `howdah events`.

use std::time::Duration;

use howdah_core::command::RecordIncident;
use howdah_core::incident::Incident;
use howdah_core::reason::Diagnostic;
use howdah_core::view::Job;
use howdah_core::{BootInstant, Command, WallTime};
use howdah_node::{Proposer, clock};

use super::ControlLoop;
use crate::context::Context;

/// A server that ends again and again is recorded only this often, because the log keeps a limited number of events.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
const PROPOSAL_LIMIT: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// Recorded if the running job succeeds.
    of_job: Option<Incident>,
    last_end: Option<BootInstant>,
}

impl ControlLoop {
    /// Called after each decision.
    pub(super) fn note_reason_of_job(&mut self) {
        let (decision, state) = (self.member.decision(), self.context.node.state());
        let leader = state.held().filter(|_| !decision.actions.is_empty());
        if let Some(incident) =
            leader.and_then(|record| Incident::of_job(&decision.reason, &record.holder))
        {
            self.incidents.of_job = Some(incident);
        }
    }

    /// Called when a copy or a rewind has succeeded.
    pub(super) fn record_job(&mut self) {
        if let Some(incident) = self.incidents.of_job.take() {
            let context = self.context.clone();
            tokio::spawn(async move { record(&context, incident, clock::wall()).await });
        }
    }

    /// Called when the guard reports the end of the server, before the state machine knows of it.
    pub(super) fn record_end_of_server(&mut self, status: String) {
        let is_requested =
            self.member.job().is_some_and(|job| !job.is_short() || job == Job::Promise);
        let (now, at) = (clock::boot(), clock::wall());
        let is_repeated =
            self.incidents.last_end.is_some_and(|last| now.since(last) < REPEAT_AFTER);
        if self.member.server().is_none() || is_requested || is_repeated {
            return;
        }
        self.incidents.last_end = Some(now);
        let context = self.context.clone();
        tokio::spawn(async move {
            let cause = context.postgres.cause_of_end().await.map_or(status, |cause| cause.text);
            record(&context, Incident::ServerEnded(Diagnostic(cause)), at).await;
        });
    }
}

async fn record(context: &Context, incident: Incident, at: WallTime) {
    let command = Command::from(RecordIncident {
        member: context.node.me.clone(),
        incident: incident.clipped(),
        at,
    });
    // Members of an older version could not apply it.
    if command.required_level() <= context.node.state().feature_level
        && let Err(why) = context.node.propose(command, Proposer::Member, PROPOSAL_LIMIT).await
    {
        tracing::debug!(%why, "cannot record an event");
    }
}
