//! Finds the time of this member's last commit while it has no majority, for the plan of `howdah recover`.

use std::sync::Arc;
use std::time::Duration;

use howdah_node::clock;

use crate::context::Context;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the agent ends.
pub async fn run(context: Arc<Context>) {
    let node = &context.node;
    let mut searched = None;
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        let end = Some(node.statuses.own().position)
            .filter(|position| position.lsn.0 > 0 && !node.log.status().quorum);
        if end == std::mem::replace(&mut searched, end) {
            continue;
        }
        let found = match end {
            Some(end) => context.postgres.data.last_commit(end).await,
            None => Ok(None),
        };
        let found = found.inspect_err(|why| tracing::debug!(%why, "cannot find the last commit"));
        context.last_commit.send_replace(found.ok().flatten());
    }
}
