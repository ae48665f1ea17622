//! Starts the tasks that every member runs.

use std::sync::Arc;

use howdah_core::Problem;
use howdah_core::status::Detector;

use crate::clock;
use crate::handle::NodeHandle;
use crate::observations::{INTERVAL, flapping};

impl NodeHandle {
    /// Why this version must leave PostgreSQL alone, if it must.
    pub fn hindrance(&self) -> Option<Problem> {
        let state = self.state();
        if self.has_old_guard {
            return Some(Problem::GuardTooOld);
        }
        state.is_too_old().then(|| Problem::ClusterTooOld(state.outdated_members()))
    }

    /// Starts a task that uses PostgreSQL, or acts for the cluster. It begins when there is no hindrance.
    pub fn spawn_work<I, F>(
        self: &Arc<Self>,
        name: &str,
        input: I,
        task: impl Fn(I) -> F + Clone + Send + 'static,
    ) where
        I: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.tasks.spawn(name, (self.clone(), input), move |(node, input)| {
            let task = task.clone();
            async move {
                node.until(|_| node.hindrance().is_none().then_some(())).await;
                task(input).await;
            }
        });
    }

    /// Starts Raft, and receives the status of the other members. The gRPC server must be running.
    pub fn start(self: &Arc<Self>) {
        self.log.start_with(|name, task| self.tasks.spawn(name, task, |task| task()));
        self.tasks.spawn("status of the members", self.clone(), crate::peers::run);
        self.tasks.spawn("problems of the group", self.clone(), crate::group::report_problems);
        self.spawn_work("presence of the members", self.clone(), crate::journal::record_presence);
        self.tasks.spawn("observations", self.clone(), observe);
        self.spawn_work("procedures", self.clone(), crate::procedures::run_sequences);
        self.spawn_work("howdah apply", self.clone(), crate::procedures::run_applies);
    }
}

/// Runs until the agent ends.
async fn observe(node: Arc<NodeHandle>) {
    let started = clock::wall();
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        let now = clock::boot();
        *node.observations.proxies.lock() = node.statuses.proxy_reports.known(now, clock::wall());
        node.problems.set(Detector::LongWork, node.observations.waits.problems(now));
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
