//! Follows a switchover or a failover to its end.

use std::time::Duration;

use howdah_core::cluster::activity::job::Job;
use howdah_core::cluster::operation::{Success, WaitingFor};
use howdah_core::progress::Progress;
use howdah_core::status::ClusterView;
use howdah_core::{Epoch, Event, MemberName, Reason};
use howdah_node::Seen;

use crate::runner::{Outcome, Run};

/// Sends the events that occur during an operation to its client.
pub(super) struct EventReporter<'a> {
    run: &'a Run,
    last_index: u64,
}

impl<'a> EventReporter<'a> {
    pub fn new(run: &'a Run) -> Self {
        Self { run, last_index: run.node.state().events.back().map_or(0, |event| event.index) }
    }

    /// Returns whether there was a new event.
    pub fn report(&mut self, view: &ClusterView<'_>) -> bool {
        self.report_if(view, |_| true)
    }

    /// Like [`Self::report`], for some of the events.
    pub fn report_if(&mut self, view: &ClusterView<'_>, is_shown: impl Fn(&Event) -> bool) -> bool {
        let reported = self.last_index;
        for event in
            view.state.events.iter().filter(|event| event.index > reported && is_shown(event))
        {
            self.run.report(Progress::Event(Box::new(event.clone())));
            self.last_index = event.index;
        }
        self.last_index > reported
    }
}

/// Reports events until a member accepts writes in an epoch after `epoch`, or until the change was canceled. Fails if
/// the leader has not worked on the change for `limit`.
pub(super) async fn follow(
    run: &Run,
    epoch: Epoch,
    candidate: Option<MemberName>,
    limit: Duration,
) -> Outcome {
    let mut events = EventReporter::new(run);
    let look = |view: &ClusterView<'_>| {
        events.report(view);
        match view.leader_change(epoch, candidate.as_ref()) {
            Some(result) => Seen::Result(result),
            None if leader_is_busy(view) => Seen::Progress,
            None => Seen::Nothing,
        }
    };
    run.follow(WaitingFor::NewLeader, limit, look).await
}

/// The new leader that a request names, for the audit log.
pub(super) fn target(candidate: &str, site: &str) -> Option<String> {
    match (candidate, site) {
        ("", "") => None,
        ("", site) => Some(format!("site {site}")),
        (name, _) => Some(name.to_owned()),
    }
}

/// Whether a member of this site accepts writes, so that a repeated command has nothing to do.
pub(super) fn leads_already(run: &Run, site: &str) -> bool {
    run.node.with_view(|view| {
        view.why_not_serving().is_none()
            && view.leader().is_some_and(|name| view.state.site_of(name) == Some(site))
    })
}

/// After a move to another site, the old one is needed until it has no votes.
pub(super) async fn await_voters(run: &Run, done: Success) -> Outcome {
    let look = |view: &ClusterView<'_>| match view.state.moves_to_other_site()
        || view.state.awaits_voters()
    {
        true => Seen::Nothing,
        false => Seen::Result(Ok(done.clone())),
    };
    run.follow(WaitingFor::Voters, run.node.timings().switchover_result, look).await
}

/// Whether the leader completes a checkpoint or shuts down, which can take long.
fn leader_is_busy(view: &ClusterView<'_>) -> bool {
    let reason = view.leader().and_then(|leader| view.recent_status(leader)?.reason.known());
    matches!(
        reason,
        Some(
            Reason::Busy(Job::SwitchOver | Job::Stop | Job::Prepare)
                | Reason::PreparesSwitchover(_)
        )
    )
}
