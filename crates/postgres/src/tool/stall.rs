//! Notices that a program hangs. A fixed time limit would also end one that is slow because it has much to do.

use std::fs;
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Returns the limit when the process and its descendants have not read or written anything for that long.
pub(super) async fn until_stalled(pid: Option<u32>, limit: Option<Duration>) -> Duration {
    let Some((pid, limit)) = pid.zip(limit) else { return std::future::pending().await };
    let (mut seen, mut since) = (None, Instant::now());
    while since.elapsed() < limit {
        sleep(limit / 10).await;
        let bytes = transferred_bytes(pid);
        // A kernel without these counters proves nothing.
        if bytes.is_none() || std::mem::replace(&mut seen, bytes) != bytes {
            since = Instant::now();
        }
    }
    limit
}

fn transferred_bytes(pid: u32) -> Option<u64> {
    let counters = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let own = counters.lines().filter_map(|line| {
        line.strip_prefix("rchar: ").or(line.strip_prefix("wchar: "))?.parse::<u64>().ok()
    });
    let children =
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let of_children = children.split(' ').filter_map(|it| transferred_bytes(it.parse().ok()?));
    Some(own.chain(of_children).fold(0, u64::wrapping_add))
}
