//! Tells a disk that is slow from one that hangs, by the kernel's counters.

use std::time::Duration;

use nix::sys::stat::{major, minor};

/// What a block device has done since it was attached; Linux describes the fields in `block/stat.rst`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskCounters {
    reads: u64,
    writes: u64,
    /// The time in which it had requests.
    busy: Duration,
}

impl DiskCounters {
    /// `device` is that of a file. `None` if its file system has no block device of its own, like NFS, ZFS and Btrfs.
    pub fn of(device: u64) -> Option<Self> {
        let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
        Self::parse(&std::fs::read_to_string(path).ok()?)
    }

    fn parse(line: &str) -> Option<Self> {
        let field = |index| line.split_ascii_whitespace().nth(index)?.parse::<u64>().ok();
        Some(Self { reads: field(0)?, writes: field(4)?, busy: Duration::from_millis(field(9)?) })
    }

    /// Whether the disk had requests for most of the time since `before`, and has completed some.
    pub fn is_busy(self, before: Self, elapsed: Duration) -> bool {
        self.busy.saturating_sub(before.busy) > elapsed / 2
            && (self.reads > before.reads || self.writes > before.writes)
    }

    /// The same, if it has completed writes. A frozen file system can still read.
    pub fn is_busy_writing(self, before: Self, elapsed: Duration) -> bool {
        self.is_busy(before, elapsed) && self.writes > before.writes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_hangs_or_is_idle_is_not_busy() {
        let counters = |reads, writes, busy_ms| {
            DiskCounters::parse(&format!("  {reads} 1 2 3  {writes} 5 6 7 64 {busy_ms} 9 0 0\n"))
                .unwrap()
        };
        let (before, second) = (counters(10, 10, 5000), Duration::from_secs(1));
        for (what, now, expected) in [
            ("saturated", counters(10, 110, 6000), (true, true)),
            ("only reads", counters(110, 10, 6000), (true, false)),
            ("hangs", counters(10, 10, 6000), (false, false)),
            ("nearly idle", counters(12, 14, 5010), (false, false)),
        ] {
            let found = (now.is_busy(before, second), now.is_busy_writing(before, second));
            assert_eq!(found, expected, "{what}");
        }
    }
}
