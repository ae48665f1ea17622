//! Records in the replicated log what has happened to the local PostgreSQL, for `howdah events`.

use howdah_core::Action;
use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::history::incident::Incident;
use howdah_core::text::Diagnostic;
use howdah_node::clock;

use super::ControlLoop;

#[derive(Debug, Default)]
pub(super) struct Incidents {
    /// Recorded if the running job succeeds.
    of_job: Option<Incident>,
}

impl ControlLoop {
    /// Called after each decision.
    pub(super) fn note_reason_of_job(&mut self) {
        let decision = self.member.decision();
        let state = self.context.node.state();
        let leader = state.held().filter(|_| !decision.actions.is_empty());
        if let Some(incident) =
            leader.and_then(|record| Incident::of_job(&decision.reason, &record.holder))
        {
            self.incidents.of_job = Some(incident);
        }
        if decision.actions.contains(&Action::Kill) {
            // The event names the action itself.
            let why = decision.reason.to_string().replacen(&format!("{}: ", Job::Kill), "", 1);
            let incident = Incident::Killed(Diagnostic(why));
            self.context.node.record_incident(incident, clock::wall());
        }
    }

    /// Called when a copy or a rewind has succeeded.
    pub(super) fn record_job(&mut self) {
        if let Some(incident) = self.incidents.of_job.take() {
            self.context.node.record_incident(incident, clock::wall());
        }
    }

    /// Called when the guard reports the end of the server, before the state machine knows of it.
    pub(super) fn record_end_of_server(&mut self, status: String) {
        let is_requested =
            self.member.job().is_some_and(|job| !job.is_short() || job == Job::Promise);
        if self.member.server().is_none() || is_requested {
            return;
        }
        let context = self.context.clone();
        let at = clock::wall();
        if !self.must_fail && self.member.lease().deadline.is_some_and(|time| time <= clock::boot())
        {
            return context.node.record_incident(Incident::LeaseExpired, at);
        }
        tokio::spawn(async move {
            let cause =
                context.postgres.diagnosis.cause_of_end().await.map_or(status, |cause| cause.text);
            context.node.record_incident(Incident::ServerEnded(Diagnostic(cause)), at);
        });
    }
}
