//! Acts as the service manager: starts a member again when it has ended.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::cluster::Cluster;

/// How often a member is checked. If it has ended, it is started again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for [`wait_until_stable`].
const RESPONSE_LIMIT: Duration = Duration::from_secs(60);

/// Restarts a member whenever it ends, for `length`.
pub async fn keep_running(cluster: &mut Cluster, index: usize, length: Duration) -> Result<()> {
    let end = Instant::now() + length;
    while Instant::now() < end {
        let left = end.saturating_duration_since(Instant::now());
        tokio::time::sleep(CHECK_INTERVAL.min(left)).await;
        start_if_ended(cluster, index)?;
    }
    Ok(())
}

/// Restarts a member until it runs permanently.
pub async fn wait_until_stable(cluster: &mut Cluster, index: usize) -> Result<()> {
    let limit = Instant::now() + RESPONSE_LIMIT;
    // Require three responses at intervals of one second, because a member that is about to end can still
    // respond.
    let mut responses = 0;
    while responses < 3 {
        ensure!(Instant::now() < limit, "{} does not respond", cluster.members[index].name);
        tokio::time::sleep(CHECK_INTERVAL).await;
        let ended = start_if_ended(cluster, index)?;
        let responds = !ended && cluster.status_of(index).await.is_ok();
        responses = if responds { responses + 1 } else { 0 };
    }
    Ok(())
}

fn start_if_ended(cluster: &mut Cluster, index: usize) -> Result<bool> {
    let ended = !cluster.members[index].is_running();
    if ended {
        cluster.start(index)?;
    }
    Ok(ended)
}
