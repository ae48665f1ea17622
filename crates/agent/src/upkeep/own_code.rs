//! Keeps the agent's code in memory once the machine lacks memory. Otherwise, each step would read it from a disk that
//! PostgreSQL keeps busy, and the agent could stand still for longer than grace lasts.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};

const INTERVAL: Duration = Duration::from_secs(1);
/// The first use of some code needs fewer reads from the disk within `INTERVAL`.
const MAJOR_FAULTS: i64 = 20;

/// The thread does not depend on the agent's runtime, which is what stands still.
pub fn start() {
    if let Err(why) = std::thread::Builder::new().name("own code".to_owned()).spawn(watch) {
        tracing::warn!(%why, "cannot start the thread that keeps the agent's code in memory");
    }
}

fn watch() {
    let major_faults =
        || getrusage(UsageWho::RUSAGE_SELF).map_or(0, |usage| usage.major_page_faults());
    let mut before = major_faults();
    loop {
        std::thread::sleep(INTERVAL);
        let now = major_faults();
        if now - before >= MAJOR_FAULTS
            && let Err(why) = howdah_guard::keep_used_code()
        {
            tracing::debug!(%why, "cannot keep the agent's code in memory");
        }
        before = now;
    }
}
