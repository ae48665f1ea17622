//! Finds out whether this machine is overloaded (rule G4). It reads only counters of the kernel, so it needs no disk.

use std::time::Duration;

use howdah_core::BootInstant;
use howdah_os::clock::boot_now;
use howdah_os::disk::DiskCounters;
use howdah_os::process::{self, Stat};

use crate::grace::Overload;

/// Counters that were read within a shorter time say too little.
const SHORTEST_INTERVAL: Duration = Duration::from_millis(90);
/// Older counters say nothing about the present.
const LONGEST_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, Debug)]
struct AgentCounters {
    pid: i32,
    stat: Stat,
    /// For how long its main thread has waited for a CPU.
    cpu_wait: Duration,
}

#[derive(Debug, Default)]
pub(super) struct OverloadWatch {
    read_at: BootInstant,
    disk: Option<DiskCounters>,
    agent: Option<AgentCounters>,
    found: Overload,
}

impl OverloadWatch {
    /// The overload since the previous call.
    pub fn examine(&mut self, log_device: Option<u64>, agent: Option<i32>) -> Overload {
        let now = boot_now();
        let elapsed = now.since(self.read_at);
        if elapsed < SHORTEST_INTERVAL {
            return self.found;
        }
        let disk = log_device.and_then(DiskCounters::of);
        let agent = agent.and_then(|pid| {
            let cpu_wait = process::cpu_wait(pid).unwrap_or_default();
            Some(AgentCounters { pid, stat: Stat::of(pid)?, cpu_wait })
        });
        let has_busy_disk =
            disk.zip(self.disk).is_some_and(|(now, then)| now.is_busy(then, elapsed));
        let has_starved_agent = agent.zip(self.agent).is_some_and(|(now, then)| {
            now.pid == then.pid
                && (now.stat.major_faults > then.stat.major_faults
                    || now.cpu_wait.saturating_sub(then.cpu_wait) > elapsed / 2
                    || now.stat.state == 'D' && has_busy_disk)
        });
        let found = match elapsed < LONGEST_INTERVAL {
            true => Overload { has_busy_disk, has_starved_agent },
            false => Overload::default(),
        };
        *self = Self { read_at: now, disk, agent, found };
        found
    }
}
