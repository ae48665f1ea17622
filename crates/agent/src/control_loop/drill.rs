//! The leader's part of a failover drill. To the other members, it looks like a failed machine.
//!
//! The state machine is not involved: it sees an agent that has hung, and a server that has crashed in the meantime.

use std::time::Duration;

use howdah_core::cluster::operation::LocalRefusal;
use howdah_core::member::host::HostEvent;
use howdah_node::clock;

use super::{ControlLoop, LoopEvent};

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl ControlLoop {
    pub(super) fn accept_drill(&mut self) -> Result<(), LocalRefusal> {
        let node = &self.context.node;
        self.member.check_no_long_job()?;
        let state = node.state();
        let leads = state.held().is_some_and(|record| record.holder == node.me && !record.paused);
        if !leads || state.pause_wanted || state.switchover.is_some() {
            return Err(LocalRefusal::ChangingLeader);
        }
        self.must_fail = true;
        Ok(())
    }

    /// Returns the events that have arrived in the meantime.
    pub(super) async fn fail_for_drill(&mut self) -> Vec<HostEvent> {
        let node = self.context.node.clone();
        let mut events = Vec::new();
        tracing::warn!(
            "failover drill: killing PostgreSQL, and waiting until another member leads"
        );
        let state = node.state();
        let began = clock::boot();
        let limit = node.timings().drill_silence + state.settings.failover_delay.duration();
        node.statuses.set_silent(true);
        if let Err(why) = self.context.postgres.server.kill().await {
            tracing::warn!(%why, "cannot kill PostgreSQL; the guard kills it at the deadline");
        }
        let mut is_stopping = false;
        while node.state().epoch() == state.epoch()
            && clock::boot().since(began) < limit
            && !is_stopping
        {
            self.send_sign_of_life();
            if let Ok(Some(event)) = tokio::time::timeout(CHECK_INTERVAL, self.inbox.recv()).await {
                is_stopping =
                    matches!(event, LoopEvent::Guard(howdah_guard::wire::Event::Terminate { .. }));
                events.extend(self.receive(event));
                is_stopping |= self.end.is_some();
            }
        }
        events
    }
}
