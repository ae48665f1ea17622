//! Reports if this member's site is so far from the leader's that calls may soon time out.

use std::sync::Arc;
use std::time::Duration;

use howdah_core::Problem;
use howdah_core::status::Detector;
use howdah_node::{NodeHandle, clock};

const INTERVAL: Duration = Duration::from_secs(5);
/// This many calls in a row must be slow, because a new connection or a burst of WAL can delay a few.
const SLOW_CALLS: u32 = 6;

/// Runs until the agent ends.
pub async fn run(node: Arc<NodeHandle>) {
    let mut slow_calls = 0_u32;
    loop {
        tokio::time::sleep_until(clock::next_tick(INTERVAL)).await;
        let state = node.state();
        let limit = node.timings().long_round_trip();
        let leader = state.leader.as_ref().and_then(|record| state.members.get(&record.holder));
        let Some(leader) = leader.filter(|_| !state.is_at_leaders_site(&node.me)) else {
            slow_calls = 0;
            node.problems.set(Detector::Distance, None);
            continue;
        };
        // Other problems report a leader that does not answer.
        let is_slow =
            node.log.round_trip(&leader.control_address).await.is_some_and(|took| took > limit);
        slow_calls = if is_slow { slow_calls.saturating_add(1) } else { 0 };
        let problem = (slow_calls >= SLOW_CALLS)
            .then(|| Problem::DistantSite { site: leader.tags.site().to_owned(), limit });
        node.problems.set(Detector::Distance, problem);
    }
}
