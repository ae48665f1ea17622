//! Notices that a program hangs. A fixed time limit would also end one that is slow because it has much to do.

use std::fs;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

const MAX_INTERVAL: Duration = Duration::from_secs(3);

/// For how long a program may show no sign of progress.
pub(crate) enum Limit {
    /// The process and its descendants read and write nothing.
    WithoutTransfer(Duration),
    /// The process itself only waits for an answer, or is suspended. This limit can change while it runs.
    Asleep(watch::Receiver<Duration>),
    /// Neither the process nor a descendant runs at all, as on a mount whose server is gone. This also suits a program that
    /// deletes or flushes files for a long time. The limit can change while it runs.
    Motionless(watch::Receiver<Duration>),
}

impl Limit {
    fn duration(&self) -> Duration {
        match self {
            Self::WithoutTransfer(limit) => *limit,
            Self::Asleep(limit) | Self::Motionless(limit) => *limit.borrow(),
        }
    }
}

/// Remembers when a program has last made progress.
pub(super) struct Observer {
    pid: u32,
    limit: Limit,
    counter: Option<u64>,
    changed_at: Instant,
}

impl Observer {
    pub fn new(pid: u32, limit: Limit) -> Self {
        Self { pid, limit, counter: None, changed_at: Instant::now() }
    }

    pub fn has_stalled(&mut self) -> bool {
        let counter = match self.limit {
            Limit::WithoutTransfer(_) => sum_over_tree(self.pid, transferred_bytes),
            Limit::Asleep(_) => sleeps(self.pid),
            Limit::Motionless(_) => sum_over_tree(self.pid, activity),
        };
        // A kernel without these counters proves nothing.
        if counter.is_none() || std::mem::replace(&mut self.counter, counter) != counter {
            self.changed_at = Instant::now();
        }
        self.changed_at.elapsed() >= self.limit.duration()
    }
}

/// Returns the limit when it is exceeded.
pub(crate) async fn until_stalled(pid: Option<u32>, limit: Option<Limit>) -> Duration {
    let Some((pid, limit)) = pid.zip(limit) else { return std::future::pending().await };
    let mut observer = Observer::new(pid, limit);
    while !observer.has_stalled() {
        sleep((observer.limit.duration() / 10).min(MAX_INTERVAL)).await;
    }
    observer.limit.duration()
}

/// How often the process has begun to wait. `None` while it runs or waits for a disk.
fn sleeps(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let field = |name| status.lines().find_map(|line| Some(line.strip_prefix(name)?.trim()));
    field("State:").filter(|state| state.starts_with(['S', 'T']))?;
    field("voluntary_ctxt_switches:")?.parse().ok().filter(|count| *count > 0)
}

fn transferred_bytes(pid: u32) -> Option<u64> {
    sum_of_fields(&format!("/proc/{pid}/io"), ["rchar:", "wchar:"])
}

fn activity(pid: u32) -> Option<u64> {
    let names = ["voluntary_ctxt_switches:", "nonvoluntary_ctxt_switches:"];
    let switches = sum_of_fields(&format!("/proc/{pid}/status"), names).filter(|sum| *sum > 0)?;
    Some(switches.wrapping_add(transferred_bytes(pid).unwrap_or(0)))
}

fn sum_of_fields(file: &str, names: [&str; 2]) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let value =
        |line: &str| names.iter().find_map(|name| line.strip_prefix(name)?.trim().parse().ok());
    Some(text.lines().filter_map(value).fold(0, u64::wrapping_add))
}

/// The sum of a counter over the process and its descendants.
fn sum_over_tree(pid: u32, counter: fn(u32) -> Option<u64>) -> Option<u64> {
    let own = counter(pid)?;
    let children =
        fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let of_children =
        children.split(' ').filter_map(|child| sum_over_tree(child.parse().ok()?, counter));
    Some(of_children.fold(own, u64::wrapping_add))
}
