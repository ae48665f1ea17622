//! Keeps the agent's code in memory once the machine lacks memory. Otherwise, each step would read it from a disk that
//! PostgreSQL keeps busy, and the agent could stand still for longer than grace lasts.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};

const INTERVAL: Duration = Duration::from_secs(1);
/// With this many reads of code from the disk within `INTERVAL`, the agent is noticeably slower.
const MAJOR_FAULTS: i64 = 20;

/// The thread does not depend on the agent's runtime, which is what stands still.
pub fn start() {
    if let Err(why) = std::thread::Builder::new().name("own code".to_owned()).spawn(watch) {
        tracing::warn!(%why, "cannot start the thread that keeps the agent's code in memory");
    }
}

fn watch() {
    let mut evidence = Evidence::default();
    loop {
        std::thread::sleep(INTERVAL);
        if let Some((major_faults, file_pages)) = own_counters()
            && evidence.shows_eviction(major_faults, file_pages)
            && let Err(why) = howdah_guard::keep_used_code()
        {
            tracing::debug!(%why, "cannot keep the agent's code in memory");
        }
    }
}

/// The major faults so far, and the pages of files that are in memory.
fn own_counters() -> Option<(i64, u64)> {
    let sizes = std::fs::read_to_string("/proc/self/statm").ok()?;
    let major_faults = getrusage(UsageWho::RUSAGE_SELF).ok()?.major_page_faults();
    Some((major_faults, sizes.split(' ').nth(2)?.parse().ok()?))
}

#[derive(Default)]
struct Evidence {
    major_faults: i64,
    most_file_pages: u64,
    was_faulting: bool,
}

impl Evidence {
    /// A start causes faults, too, but only adds pages. So does a rare task after the kernel has removed unused ones, but briefly.
    fn shows_eviction(&mut self, major_faults: i64, file_pages: u64) -> bool {
        let is_faulting = major_faults - self.major_faults >= MAJOR_FAULTS;
        let lasts = is_faulting && self.was_faulting;
        *self = Self {
            major_faults,
            most_file_pages: self.most_file_pages.max(file_pages),
            was_faulting: is_faulting,
        };
        lasts && file_pages < self.most_file_pages / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_faults_after_an_eviction_count() {
        let mut evidence = Evidence::default();
        for (what, major_faults, file_pages, expected) in [
            ("a start", 300, 4000, false),
            ("it continues", 500, 8000, false),
            ("unused pages are removed", 500, 2000, false),
            ("a rare task", 600, 3000, false),
            ("it has ended", 600, 3000, false),
            ("memory is short", 700, 1500, false),
            ("it is still short", 900, 1500, true),
        ] {
            assert_eq!(evidence.shows_eviction(major_faults, file_pages), expected, "{what}");
        }
    }
}
