//! Starts the tasks that every member runs.

use std::sync::Arc;

use howdah_core::status::Detector;

use crate::clock;
use crate::handle::NodeHandle;
use crate::observations::{INTERVAL, flapping};

impl NodeHandle {
    /// Starts Raft, and receives the status of the other members. The gRPC server must be running.
    pub fn start(self: &Arc<Self>) {
        self.log.start_with(|name, task| self.tasks.spawn(name, task, |task| task()));
        self.tasks.spawn("status of the members", self.clone(), crate::peers::run);
        self.tasks.spawn("problems of the group", self.clone(), crate::group::report_problems);
        self.tasks.spawn("presence of the members", self.clone(), crate::journal::record_presence);
        self.tasks.spawn("observations", self.clone(), observe);
        self.tasks.spawn("procedures", self.clone(), crate::procedures::run_sequences);
        self.tasks.spawn("howdah apply", self.clone(), crate::procedures::run_applies);
    }
}

/// Runs until the agent ends.
async fn observe(node: Arc<NodeHandle>) {
    let started = clock::wall();
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        node.with_view(|view| {
            node.observations.clients.lock().observe(
                view.now,
                view.clients(),
                view.largest_lag_bytes(),
            );
            node.problems.set(Detector::Clock, node.observations.clock_problem(view));
            node.problems.set(Detector::Flapping, flapping(view, started));
        });
    }
}
